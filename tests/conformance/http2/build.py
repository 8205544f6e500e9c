"""Functions that build cases of HTTP/2: requests, what the origin must get of them, and how they end."""

from collections.abc import Iterable
from typing import TypedDict, Unpack

from tests.conformance.build import DEFAULT_SCRIPT, sent_on
from tests.conformance.http2.frames import PROTOCOL_ERROR, settings
from tests.conformance.http2.model import (
    ConnectionFault,
    Http2Case,
    Refusal,
    Response,
    Result,
    Step,
    StreamError,
)
from tests.conformance.model import Forwarded, Framing, Partial, Send, Upstream
from tests.support.clients.frames import PREFACE
from tests.support.origins.raw_origin import Reply

START = PREFACE + settings()
"""What each client sends first."""

SPLIT_MOST = 1500
"""Cases with at least this number of bytes are not sent in pieces, unless they ask for it, because each piece takes
time.
"""

OK = Response()


class Options(TypedDict, total=False):
    """The optional settings of a case. `Http2Case` describes most of them.

    - `bare`: whether to leave out START
    - `begun`: what the origin may get of a request that is refused later
    """

    script: bytes | tuple[Reply, ...]
    upstream: Upstream
    variant: str
    tls: bool
    splits: bool
    probed: bool
    compared: frozenset[bytes]
    note: str
    raced: bool
    bare: bool
    begun: Partial


def forwarded(
    line: str = "GET / HTTP/1.1",
    *fields: str,
    host: str = "a",
    body: bytes = b"",
    framing: Framing = "none",
    trailers: bytes = b"",
    before: Iterable[str] = (),
    made_id: bool = True,
) -> Forwarded:
    """Return the request that the origin must get. Names are in lower case, except in the balancer's own fields."""
    return sent_on(
        line,
        f"host: {host}",
        *fields,
        host=None,
        xhost=host,
        body=body,
        framing=framing,
        trailers=trailers,
        before=before,
        via="2.0 edge",
        made_id=made_id,
    )


def case(
    name: str,
    rows: str,
    steps: bytes | Iterable[Step],
    arrived: Iterable[Forwarded | Partial] | Forwarded | Partial = (),
    results: Iterable[Result] | Result = OK,
    **options: Unpack[Options],
) -> Http2Case:
    """Return a case. `rows` has the ids of its rules, separated by spaces. Without a script, the origin answers each
    request with 200.
    """
    steps = (Send(steps),) if isinstance(steps, bytes) else tuple(steps)
    if not options.get("bare"):
        first = steps[0]
        steps = (Send(START + first.data), *steps[1:]) if isinstance(first, Send) else (Send(START), *steps)
    arrived = options.get("begun", arrived)
    expected = (arrived,) if isinstance(arrived, Forwarded | Partial) else tuple(arrived)
    script = options.get("script", DEFAULT_SCRIPT * max(1, len(expected)))
    return Http2Case(
        name=f"http2-{name}",
        rows=tuple(rows.split()),
        steps=steps,
        forwarded=expected,
        results=tuple(results) if isinstance(results, Iterable) else (results,),
        script=(Reply((script,)),) if isinstance(script, bytes) else script,
        upstream=options.get("upstream", "any"),
        variant=options.get("variant", "http2"),
        tls=options.get("tls", True),
        splits=options.get("splits", sum(len(step.data) for step in steps if isinstance(step, Send)) < SPLIT_MOST),
        probed=options.get("probed", True),
        raced=options.get("raced", False),
        compared=options.get("compared", frozenset()),
        note=options.get("note", ""),
    )


def malformed(
    name: str, rows: str, frames: bytes | Iterable[Step], *codes: int, stream: int = 1, **options: Unpack[Options]
) -> Http2Case:
    """Return a case in which the proxy refuses a request with 400, or with RST_STREAM and one of the `codes` (by
    default PROTOCOL_ERROR). The proxy forwards nothing, and the connection continues.
    """
    begun = options.get("begun")
    if begun is not None and begun.whole:
        # The origin may get a complete request, and its response could reach the client before the client's error.
        options["script"] = (Reply((), then="hold"),)
    return case(name, rows, frames, (), StreamError(codes or (PROTOCOL_ERROR,), stream, (400,)), **options)


def refused(
    name: str, rows: str, frames: bytes | Iterable[Step], *statuses: int, **options: Unpack[Options]
) -> Http2Case:
    """Return a case in which the proxy answers a request with one of the `statuses`, and forwards nothing. Without
    `statuses`, the case is the same as that of `malformed`.
    """
    if not statuses:
        return malformed(name, rows, frames, **options)
    return case(name, rows, frames, (), Refusal(statuses), **options)


def fault(name: str, rows: str, frames: bytes | Iterable[Step], *codes: int, **options: Unpack[Options]) -> Http2Case:
    """Return a case in which the proxy ends the connection with one of the `codes` (by default PROTOCOL_ERROR)."""
    return case(name, rows, frames, (), ConnectionFault(codes or (PROTOCOL_ERROR,)), **options)
