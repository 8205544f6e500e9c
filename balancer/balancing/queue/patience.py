"""Learns after which time the clients of an overloaded pool give up. Decisions only, no I/O.

A queue serves its oldest request first. Under lasting overload, each request then starts just before its client gives
up, so the backends work in vain. To prevent this, a request counts as late when it nears the age at which clients give
up, and other requests go first. If a request survives well beyond that age, its client is patient, and the request is
no longer late.

Before backends with a backlog, fresh requests go first at once. That would make patient clients wait for the end of a
burst. So until clients are seen to give up, a request that has waited for PATIENT seconds has its priority back.
A queue that still grows after BURST seconds is no burst. Fresh requests then go first until it is empty. Otherwise each
visitor would wait as long as the most patient one, also after the overload.

Invariant: without a known backlog, only wasted turns make requests late. A "turn" is the start of a request from the
queue. It is wasted if the client gives up while a backend works on the request. A client that gives up in the queue
costs the backends nothing, so it must not change the order for other clients.
"""

import math
from collections import deque
from statistics import median_low
from typing import Final

TURNS: Final = 16  # the number of recent starts from the queue ("turns") that are remembered
WASTED_MIN: Final = 4  # fewer abandoned requests may be chance, because some users always close their browser
# If a request spent less than this share of its time in the queue, the queue is not to blame.
WAITED_SHARE: Final = 0.25
# These four values are multiples of the time after which clients give up.
LATE_FROM_MIN: Final = 0.1
LATE_FROM_MAX: Final = 0.5
LATE_UNTIL: Final = 1.5
KEPT: Final = 5.0  # the overload is over if no client has given up for this time
FRESH: Final = 1.0  # seconds
PATIENT: Final = 11.0  # seconds; many programs give up after 10
BURST: Final = 60.0  # seconds; a request waits no longer by default
NONE_LATE: Final = (0.0, 0.0)


class Patience:
    """How long the clients of one pool wait before they give up, as one worker sees it."""

    __slots__ = ("_is_lasting", "_kept_until", "_longest_queue", "_queue_began", "_seconds", "_turns")

    def __init__(self) -> None:
        self._turns: deque[float] = deque(maxlen=TURNS)  # for each turn: seconds until the client gave up, or 0
        self._seconds = 0.0
        self._kept_until = 0.0
        self._queue_began = 0.0
        self._longest_queue = 0
        self._is_lasting = False

    def joined(self, here: int, elsewhere: int, now: float) -> None:
        """Report a new request, and how many wait already. Those of other workers count, so that all decide alike."""
        if not here:
            self._queue_began = now
        waiting = here + elsewhere
        if not here or waiting > self._longest_queue:
            self._longest_queue = waiting
            self._is_lasting = now >= self._queue_began + BURST

    def answered(self) -> None:
        """Report that a request from the queue got a response."""
        self._turns.append(0.0)

    def wasted(self, waited: float, seconds: float, now: float) -> None:
        """Report that a client gave up while a backend had its request. The client had waited for `seconds` in total.
        `waited` is the part of this time in the queue.
        """
        if waited >= seconds * WAITED_SHARE:
            self._note_loss(seconds, now)

    def left(self, seconds: float, now: float, *, was_late: bool, fresh_first: bool) -> None:
        """Report that a request has left the queue without a turn. A late one shows that the overload continues."""
        if fresh_first:
            self._note_loss(seconds, now)
        if was_late:
            self._kept_until = now + KEPT * self._seconds

    def _note_loss(self, seconds: float, now: float) -> None:
        self._turns.append(seconds)
        wasted = [each for each in self._turns if each]
        if len(wasted) >= WASTED_MIN:
            self._seconds = median_low(wasted)
            self._kept_until = now + KEPT * self._seconds

    def late(self, duration: float, now: float, *, fresh_first: bool = False) -> tuple[float, float]:
        """Return the range of arrival times for which requests count as late. `duration` is the usual time of a request
        at a backend. A request is late if its client will give up in less than 2 * `duration`.

        `fresh_first` is for backends with a backlog. There, each request is late after FRESH seconds.
        """
        if fresh_first and self._is_lasting_without_losses(now):
            return -math.inf, now - FRESH
        if now >= self._kept_until:
            return (now - PATIENT, now - FRESH) if fresh_first else NONE_LATE
        seconds = self._seconds
        age = min(max(seconds - 2 * duration, seconds * LATE_FROM_MIN), seconds * LATE_FROM_MAX)
        if fresh_first:
            return -math.inf, now - min(age, FRESH)
        return now - seconds * LATE_UNTIL, now - age

    def stale_before(self, timeout: float, now: float) -> float:
        """Late requests that arrived before this time go newest first. Patient clients are served in order."""
        return -math.inf if self._is_lasting_without_losses(now) else now - timeout

    def _is_lasting_without_losses(self, now: float) -> bool:
        return self._is_lasting and now >= self._kept_until
