"""The values of one request that lines of the access log can contain. docs/how-to/logs.md lists them.

A `LoggedRequest` holds what every request has. Other values, such as header fields, are computed only for formats that
contain them.
"""

from collections.abc import Callable
from functools import lru_cache, partial
from time import localtime, strftime
from typing import Final, NamedTuple

from balancer.balancing.backend import Address
from balancer.errors import OUTCOMES, ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.trace_context import parent_of
from balancer.routing.values import Getter, RequestValues, claimed_user, getter
from balancer.telemetry.request_record import Trace


class LoggedRequest(NamedTuple):
    """A request that has ended. Times are in seconds. A negative time means that this step was never reached.

    `_access_line.c` uses the positions of the values. `client`, the names (such as `route`) and the words (such as
    `reason`) need no escapes in any format. If the request could not be read, `head` and `values` are None.
    """

    now: float  # seconds of the wall clock
    id: bytes
    client: bytes
    listener: bytes
    route: bytes
    pool: bytes
    backend: bytes
    attempts: int
    method: bytes
    target: bytes
    protocol: bytes
    status: int
    ended_by: bytes
    phase: bytes
    reason: bytes
    bytes_in: int
    bytes_out: int
    body_bytes_out: int  # the number of bytes after the head of the response
    connect: float
    first_byte: float
    last_attempt: float
    total: float
    address: Address | None = None  # the address of the backend
    head: RequestHead | None = None
    values: Callable[[], RequestValues] | None = None
    user: bytes | None = None  # the logged-in user, or None if no login was checked
    cache: bytes = b"-"  # what the cache of the route did
    queued: float = 0.0  # the time in the queues of pools
    trace: Trace | None = None  # None if the balancer does not trace the request
    grpc_status: int = -1  # -1 unless the request is a call of gRPC


Further = Callable[[LoggedRequest], bytes]
"""A function that returns a value which is not in LoggedRequest."""


def further(name: str) -> Further:
    """Return a function for a value such as `header.User-Agent`. It returns b"" for requests without this value."""
    family, _, member = name.partition(".")
    if family == "header" and member:
        return partial(_header, member.encode().lower())
    return _user if name == "user" else partial(_value, getter(name))


def _header(name: bytes, logged: LoggedRequest) -> bytes:
    head = logged.head
    return b"" if head is None else b", ".join(head.field(name))


def _user(logged: LoggedRequest) -> bytes:
    """Return the user who has logged in. If no login was checked, return the name that the client sent."""
    if logged.user is not None:
        return logged.user
    return b"" if logged.head is None else claimed_user(logged.head)


def _value(value: Getter, logged: LoggedRequest) -> bytes:
    values = logged.values
    if values is None:
        return b""
    try:
        return value(values())
    except ProtocolError:  # such as a path that cannot be normalised, for which the request was refused
        return b""


def address(logged: LoggedRequest) -> bytes:
    """Return the address of the last backend in the form that nginx uses in its log."""
    return b"-" if logged.address is None else str(logged.address).encode("utf-8")


def trace_id(logged: LoggedRequest) -> bytes:
    """Return the id of the trace that the backend got: our own, or else that of the client's traceparent."""
    found = logged.trace or (None if logged.head is None else parent_of(logged.head.raw))
    return b"-" if found is None else found.trace_id.encode("ascii")


def span_id(logged: LoggedRequest) -> bytes:
    return b"-" if logged.trace is None else logged.trace.span_id.encode("ascii")


def grpc_status(logged: LoggedRequest) -> bytes:
    return b"-" if logged.grpc_status < 0 else b"%d" % logged.grpc_status


def local_time(logged: LoggedRequest) -> bytes:
    """Return the time at which the request ended, in the form of the Common Log Format."""
    return _local_time(int(logged.now))


@lru_cache(maxsize=1)  # a busy worker writes many lines in the same second
def _local_time(second: int) -> bytes:
    return strftime("%d/%b/%Y:%H:%M:%S %z", localtime(second)).encode("ascii")


HTTP2: Final = b"HTTP/2.0"  # the form that nginx uses in its log
HTTP3: Final = b"HTTP/3.0"
PROTOCOLS: Final = (b"HTTP/1.0", b"HTTP/1.1", HTTP2, HTTP3, b"TCP")
"""The `protocol` for each `RequestHead.minor`. For a TCP connection, `minor` is -1, which selects the last item."""
WORDS: Final = {
    reason: (outcome.source.value.encode("ascii"), outcome.phase.value.encode("ascii"), reason.encode("ascii"))
    for reason, outcome in OUTCOMES.items()
}
"""The fields `ended_by`, `phase` and `reason` for each Outcome.reason."""
POSITIONS: Final = {name: index for index, name in enumerate(LoggedRequest._fields)}
