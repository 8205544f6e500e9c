"""Decides whether a client misuses its HTTP/2 connection: with useless frames, and with streams that are reset.

Such frames cost a client almost nothing. So each kind is limited by an allowance, which is a token bucket with a burst
size and a rate. Useful requests and responses increase the allowance. In this way, busy clients and proxies with many
users keep their connections.

A session counts the frames. `Misuse` gets these counts from time to time, and remembers the used part of each
allowance.

A valid head may arrive in thousands of small parts. So its parts are no flood, and only `timeouts.head` limits them.
"""

from typing import Final, NamedTuple

from balancer.errors import ERROR_FLOOD, FRAME_FLOOD, RESET_FLOOD, Outcome

CHECK_EVERY: Final = 100  # call `Misuse.judge` when a session has counted this number of frames without content
# For each request and each part of a response, the client may send this many more frames without content. Clients
# usually send two such frames per part: flow-control credit for the stream and for the connection. Some also send a
# PING. Envoy allows 10.
FRAMES_PAID: Final = 10
# A reset of a request that has run this many seconds is free, and an earlier one counts in part. A client whose
# deadlines expire at a hanging backend does no wrong, and `max_streams` bounds the rate of such resets.
PATIENT: Final = 0.02


class Counts(NamedTuple):
    """What happened on a connection since the last call of `Session.counts`.

    - `idle`: frames without content, and header fields over a limit
    - `resets`: streams that the client reset before their response began
    - `provoked`: streams that had to be reset because of an error of the client
    - `requests`: heads of requests
    - `responses`: complete responses
    - `parts`: response frames that have at least 1 KiB, or that carry all data that was waiting
    - `head_parts`: the reads among `idle` that only continued a head of HTTP/2
    """

    idle: int
    resets: int
    provoked: int
    requests: int
    responses: int
    parts: int
    head_parts: int = 0


class Allowance(NamedTuple):
    """`burst` events are allowed at once, and `rate` per second after them. `outcome` and `detail` describe the end of
    a connection that exceeds the allowance.
    """

    burst: int
    rate: int
    outcome: Outcome
    detail: str


# These frames cost only processor time. A client that sends 100 of them per second uses about 0.2 % of a core.
FRAMES: Final = Allowance(1000, 100, FRAME_FLOOD, "too many frames without a request or content")
# With such resets, a client starts more work at backends than `max_streams` allows (CVE-2023-44487). A flood has tens
# of thousands per second. A browser that scrolls through a grid of 30 images cancels up to 1,800, for some seconds.
# After a stall of the network or the worker, even patient resets arrive together with their requests.
RESETS: Final = Allowance(5000, 1000, RESET_FLOOD, "the client resets too many of its requests")
# These errors cost as much as resets by the client (CVE-2025-8671). Correct clients cause no such errors, but a proxy
# may pass on errors of its clients. So each complete response allows one more.
PROVOKED: Final = Allowance(100, 10, ERROR_FLOOD, "too many requests have errors that force us to reset them")


class Misuse:
    """Remembers how much of its allowances the client of one connection has used."""

    __slots__ = ("_at", "_spent")

    def __init__(self, now: float) -> None:
        self._at = now
        self._spent = [0.0, 0.0, 0.0]  # of FRAMES, RESETS and PROVOKED

    def judge(self, counts: Counts, now: float, free_resets: float = 0.0) -> Allowance | None:
        """Add `counts`. Return the allowance that the client has exceeded, or None."""
        seconds = now - self._at
        self._at = now
        # Over HTTP/3, a reset can arrive without the request that would pay for its frame.
        other_frames = counts.idle - counts.resets
        unpaid_frames = other_frames - FRAMES_PAID * (counts.requests + counts.parts)
        new = (
            (FRAMES, unpaid_frames - counts.head_parts),
            (RESETS, counts.resets - counts.responses - free_resets),
            (PROVOKED, counts.provoked - counts.responses),
        )
        exceeded = None
        for place, (allowance, count) in enumerate(new):
            self._spent[place] = spent = _spend(allowance, self._spent[place], seconds, count)
            if spent > allowance.burst and exceeded is None:
                exceeded = allowance
        return exceeded


def _spend(allowance: Allowance, spent: float, seconds: float, count: float) -> float:
    """Return the used part of `allowance` after `seconds` with `count` more events."""
    left = max(0.0, spent - seconds * allowance.rate)
    return max(0.0, left + count)
