"""The values of one request that lines of the access log can contain. docs/reference/access-log.md lists them.

A line pays only for the values that its format names. So a `LoggedRequest` holds only the few that are at hand, and
reads all others when a format asks for them.
"""

from collections.abc import Callable
from functools import partial
from time import localtime, strftime
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.errors import OUTCOMES, Outcome, ProtocolError
from balancer.protocols.http1.field_lines import joined_values
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.trace_context import parent_of
from balancer.routing.values import Getter, RequestValues, claimed_user, getter
from balancer.telemetry.request_record import Trace


class LoggedRequest:
    """A request that has ended. Times are in seconds. A negative time means that this step was never reached.

    Subclasses read from an exchange or a session, so make the line before the connection's next request begins. The
    methods of this class describe a request that reached no route.

    The client, and the names of the listener, route, pool and backend, need no escapes in any format.
    """

    now: float  # seconds of the wall clock
    request_id: bytes
    listener: bytes
    route: bytes
    method: bytes
    target: bytes
    protocol: bytes
    status: int
    outcome: Outcome
    total: float
    head: RequestHead | None  # None if the request could not be read
    grpc_status: int  # -1 unless the request is a call of gRPC

    def client(self) -> bytes:
        raise NotImplementedError

    def bytes_in(self) -> int:
        return 0

    def bytes_out(self) -> int:
        raise NotImplementedError

    def body_bytes_out(self) -> int:
        """The number of bytes after the head of the response."""
        raise NotImplementedError

    def pool(self) -> bytes:
        return b"-"

    def backend(self) -> BackendState | None:
        """The backend of the last attempt."""
        return None

    def attempts(self) -> int:
        return 0

    def connect(self) -> float:
        return -1.0

    def first_byte(self) -> float:
        return -1.0

    def last_attempt(self) -> float:
        return -1.0

    def queued(self) -> float:
        """The time in the queues of pools."""
        return 0.0

    def cache(self) -> bytes:
        """What the cache of the route did."""
        return b"-"

    def user(self) -> bytes | None:
        """The logged-in user, or None if no login was checked."""
        return None

    def trace(self) -> Trace | None:
        """None if the balancer does not trace the request."""
        return None

    def values(self) -> RequestValues | None:
        """None if the request could not be read."""
        return None


# The keys for `value_of`. Compiled code compares a number in one instruction, but needs a hundred to look up a name.
CLIENT: Final = 0
METHOD: Final = 1
TARGET: Final = 2
PROTOCOL: Final = 3
STATUS: Final = 4
BODY_BYTES_OUT: Final = 5
NOW: Final = 6
TOTAL: Final = 7
REQUEST_ID: Final = 8
LISTENER: Final = 9
ROUTE: Final = 10
POOL: Final = 11
BACKEND: Final = 12
ATTEMPTS: Final = 13
BYTES_IN: Final = 14
BYTES_OUT: Final = 15
CONNECT: Final = 16
FIRST_BYTE: Final = 17
LAST_ATTEMPT: Final = 18
QUEUED: Final = 19
CACHE: Final = 20
ENDED_BY: Final = 21
PHASE: Final = 22
REASON: Final = 23


def value_of(logged: LoggedRequest, key: int) -> object:
    if key == CLIENT:
        return logged.client()
    if key == METHOD:
        return logged.method
    if key == TARGET:
        return logged.target
    if key == PROTOCOL:
        return logged.protocol
    if key == STATUS:
        return logged.status
    if key == BODY_BYTES_OUT:
        return logged.body_bytes_out()
    if key == NOW:
        return logged.now
    if key == TOTAL:
        return logged.total
    if key == REQUEST_ID:
        return logged.request_id
    if key == LISTENER:
        return logged.listener
    if key == ROUTE:
        return logged.route
    if key == POOL:
        return logged.pool()
    if key == BACKEND:
        backend = logged.backend()
        return b"-" if backend is None else backend.log_name
    if key == ATTEMPTS:
        return logged.attempts()
    if key == BYTES_IN:
        return logged.bytes_in()
    if key == BYTES_OUT:
        return logged.bytes_out()
    if key == CONNECT:
        return logged.connect()
    if key == FIRST_BYTE:
        return logged.first_byte()
    if key == LAST_ATTEMPT:
        return logged.last_attempt()
    if key == QUEUED:
        return logged.queued()
    if key == CACHE:
        return logged.cache()
    return _WORDS[logged.outcome.reason][key - ENDED_BY]


class Further:
    """A value that has no key. Those of `combined` have classes, which compiled code calls directly."""

    def of(self, logged: LoggedRequest) -> bytes:
        raise NotImplementedError


class Computed(Further):
    def __init__(self, function: Callable[[LoggedRequest], bytes]) -> None:
        self._function = function

    def of(self, logged: LoggedRequest) -> bytes:
        return self._function(logged)


class _Header(Further):
    def __init__(self, name: bytes) -> None:
        self._name = name

    def of(self, logged: LoggedRequest) -> bytes:
        return b"" if logged.head is None else joined_values(logged.head.raw, self._name)


class _User(Further):
    """The user who has logged in. If no login was checked, the name that the client sent."""

    def of(self, logged: LoggedRequest) -> bytes:
        user = logged.user()
        if user is not None:
            return user
        return b"" if logged.head is None else claimed_user(logged.head)


class LocalTime(Further):
    """The time at which the request ended, in the form of the Common Log Format. It is formatted once per second."""

    def __init__(self) -> None:
        self._second = -1.0
        self._text = b""

    def of(self, logged: LoggedRequest) -> bytes:
        if not self._second <= logged.now < self._second + 1.0:
            second = int(logged.now)
            self._second = float(second)
            self._text = strftime("%d/%b/%Y:%H:%M:%S %z", localtime(second)).encode("ascii")
        return self._text


def further(name: str) -> Further:
    """Return a value such as `header.User-Agent`. It is b"" for requests that lack it."""
    family, _, member = name.partition(".")
    if family == "header" and member:
        return _Header(member.encode().lower())
    return _User() if name == "user" else Computed(partial(_value, getter(name)))


def _value(value: Getter, logged: LoggedRequest) -> bytes:
    try:
        values = logged.values()
        return b"" if values is None else value(values)
    except ProtocolError:  # such as a path that cannot be normalised, for which the request was refused
        return b""


def address(logged: LoggedRequest) -> bytes:
    """Return the address of the last backend in the form that nginx uses in its log."""
    backend = logged.backend()
    return b"-" if backend is None else str(backend.address).encode("utf-8")


def trace_id(logged: LoggedRequest) -> bytes:
    """Return the id of the trace that the backend got: our own, or else that of the client's traceparent."""
    found = logged.trace() or (None if logged.head is None else parent_of(logged.head.raw))
    return b"-" if found is None else found.trace_id.encode("ascii")


def span_id(logged: LoggedRequest) -> bytes:
    trace = logged.trace()
    return b"-" if trace is None else trace.span_id.encode("ascii")


def grpc_status(logged: LoggedRequest) -> bytes:
    return b"-" if logged.grpc_status < 0 else b"%d" % logged.grpc_status


HTTP2: Final = b"HTTP/2.0"  # the form that nginx uses in its log
HTTP3: Final = b"HTTP/3.0"
PROTOCOLS: Final[tuple[bytes, ...]] = (b"HTTP/1.0", b"HTTP/1.1", HTTP2, HTTP3, b"TCP")
"""The `protocol` for each `RequestHead.minor`. For a TCP connection, `minor` is -1, which selects the last item."""
_WORDS: Final = {
    reason: [outcome.source.value.encode("ascii"), outcome.phase.value.encode("ascii"), reason.encode("ascii")]
    for reason, outcome in OUTCOMES.items()
}
"""The values of ENDED_BY, PHASE and REASON for each Outcome.reason."""
