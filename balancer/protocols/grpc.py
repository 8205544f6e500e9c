"""What a proxy must know about gRPC: calls, their deadlines and their statuses. Messages pass unread. No I/O.

Sources: PROTOCOL-HTTP2.md and http-grpc-status-mapping.md in grpc/grpc, and google/rpc/code.proto.
"""

import math
import re
from typing import Final
from urllib.parse import quote

from balancer.errors import AUTH_REFUSED, DEADLINE_EXCEEDED, DEADLINE_IN_RESPONSE, Outcome
from balancer.protocols.http1.framing import forwardable_trailers
from balancer.protocols.http1.message import RequestHead, ResponseHead

STATUSES: Final = (
    ("OK", 200),
    ("CANCELLED", 499),
    ("UNKNOWN", 500),
    ("INVALID_ARGUMENT", 400),
    ("DEADLINE_EXCEEDED", 504),
    ("NOT_FOUND", 404),
    ("ALREADY_EXISTS", 409),
    ("PERMISSION_DENIED", 403),
    ("RESOURCE_EXHAUSTED", 429),
    ("FAILED_PRECONDITION", 400),
    ("ABORTED", 409),
    ("OUT_OF_RANGE", 400),
    ("UNIMPLEMENTED", 501),
    ("INTERNAL", 500),
    ("UNAVAILABLE", 503),
    ("DATA_LOSS", 500),
    ("UNAUTHENTICATED", 401),
)
"""For each status of gRPC: its name, and the status of HTTP as which it counts for retries, ejection and metrics."""
NAMES: Final = tuple(name for name, _ in STATUSES)
AS_HTTP: Final = tuple(status for _, status in STATUSES)
OK: Final = 0
CANCELLED: Final = 1
UNKNOWN: Final = 2
LATE: Final = 4
INTERNAL: Final = 13
UNAVAILABLE: Final = 14
UNAUTHENTICATED: Final = 16

# How clients read a response without `grpc-status`, and an error code of HTTP/2.
_OF_HTTP: Final = {400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 502: 14, 503: 14, 504: 14}
_OF_RESET: Final = {0x8: CANCELLED, 0xB: 8, 0xC: 7}
# We know more about our own errors. 0 stands for a response that broke off.
_OF_OWN: Final = _OF_HTTP | {0: UNAVAILABLE, 405: 12, 413: 8, 429: 8, 431: 8, 499: CANCELLED, 500: INTERNAL}

# A client that cancels in this last share of its timeout has reached its deadline. Its clock began earlier than ours.
NEAR: Final = 0.1
TIMEOUT_LINE: Final = re.compile(rb"\r\ngrpc-timeout:[^\r]*", re.IGNORECASE)
_TYPE: Final = re.compile(rb"\r\ncontent-type:[ \t]*application/grpc(-web(?:-text)?)?[+; \t\r]", re.IGNORECASE)
_CONNECT_STREAM: Final = re.compile(rb"\r\ncontent-type:[ \t]*application/connect\+", re.IGNORECASE)
_TIMEOUT: Final = re.compile(rb"\r\n(?i:grpc-timeout):[ \t]*([0-9]{1,9})([HMSmun])[ \t]*\r")  # Go allows only 8 digits
_UNITS: Final = {b"n": 1e-9, b"u": 1e-6, b"m": 1e-3, b"S": 1.0, b"M": 60.0, b"H": 3600.0}
_STATUS: Final = re.compile(rb"^grpc-status:[ \t]*([^\r]*?)[ \t]*\r", re.IGNORECASE | re.MULTILINE)
_SUCCESS: Final = b"grpc-status: 0\r\n"
_SUCCESS_OF_GO: Final = b"grpc-status: 0\r\ngrpc-message: \r\n"
_PUSHBACK: Final = re.compile(rb"\r\ngrpc-retry-pushback-ms:(?![ \t]*0[ \t]*\r)", re.IGNORECASE)
_FRAMING: Final = re.compile(rb"^(?:content-length|host|te|trailer):[^\r]*\r\n", re.MULTILINE)
_SOCKET_PATH: Final = re.compile(rb"\r\nhost: [^\r]*%2F[^\r]*")
_PRINTABLE: Final = bytes(range(0x20, 0x7F)).replace(b"%", b"")


class Call:
    """A request of gRPC or gRPC-Web.

    - `timeout` is the client's `grpc-timeout` in seconds. `deadline` is its end. Both are math.inf if there is none.
    - `status` is the status of gRPC, or -1 while it is unknown.
    """

    __slots__ = ("deadline", "is_web", "status", "timeout")

    def __init__(self, is_web: bool, timeout: float, now: float) -> None:
        self.is_web = is_web
        self.timeout = timeout
        self.deadline = now + timeout
        self.status = -1

    def is_due(self, now: float) -> bool:
        return self.deadline - now <= NEAR * self.timeout < math.inf

    def timeout_line(self, now: float) -> bytes:
        """Return the time that is left as a field line. It is rounded up, so that no backend gives up too early."""
        left = max(self.deadline - now, 1e-6)
        for unit, seconds in _UNITS.items():
            if left < 99_999_999 * seconds:
                return b"\r\ngrpc-timeout: %d%b" % (math.ceil(left / seconds), unit)
        return b"\r\ngrpc-timeout: 99999999H"

    def read_head(self, head: ResponseHead, last: bool, trailers: bytes) -> None:
        """If the status is already known, `head` counts with it from now on. The client still gets the same head."""
        self.status = status_in(trailers or head.raw) if last else -1
        if self.status < 0 and (last or head.status != 200):
            self.status = _OF_HTTP.get(head.status, UNKNOWN)
        if self.status > OK and head.status == 200:
            head.count_as(AS_HTTP[self.status])

    def read_trailers(self, trailers: bytes) -> None:
        if self.status < 0:
            status = status_in(trailers)
            self.status = UNKNOWN if status < 0 else status

    def end_with(self, status: int) -> None:
        self.status = status


def call_of(head: RequestHead, now: float) -> Call | None:
    """Return None for any other request. The backend decides about a timeout that we cannot read. O(head)."""
    kind = _TYPE.search(head.raw) if head.method == b"POST" else None
    if kind is None:
        return None
    found = _TIMEOUT.search(head.raw)
    return Call(kind[1] is not None, math.inf if found is None else int(found[1]) * _UNITS[found[2]], now)


def is_connect_stream(head: RequestHead) -> bool:
    """Whether this is a streaming call of the Connect protocol (connectrpc.com/docs/protocol). It may be as quiet and
    as long as a call of gRPC. In all other ways it is ordinary HTTP, with its status in the body. O(head).
    """
    return head.method == b"POST" and _CONNECT_STREAM.search(head.raw) is not None


def without_socket_path(raw: bytes) -> bytes:
    """On a Unix socket, gRPC for C++, Python and Ruby sends the escaped path as the host, which is invalid. Return
    the head of such a call with `localhost`, as gRPC for Go sends it.
    """
    return _SOCKET_PATH.sub(b"\r\nhost: localhost", raw) if _TYPE.search(raw) else raw


def status_in(lines: bytes) -> int:
    """Return -1 if `lines` have no status."""
    if lines.startswith(_SUCCESS):
        return OK
    found = _STATUS.search(lines)
    if found is None:
        return -1
    digits = found[1]
    return int(digits) if digits.isdigit() and len(digits) <= 2 and int(digits) < len(NAMES) else UNKNOWN


def response_trailers(trailers: bytes) -> bytes:
    """Return the trailer lines of an HTTP/2 response that may be passed on. Beside a status of gRPC they are metadata
    of the application, so names such as `retry-after` or `x-request-id` contradict no head.
    """
    if trailers in (_SUCCESS, _SUCCESS_OF_GO):
        return trailers
    return forwardable_trailers(trailers) if status_in(trailers) < 0 else _FRAMING.sub(b"", trailers)


def may_repeat(head: ResponseHead, trailers: bytes) -> bool:
    """Whether an error leaves room for a retry (gRPC's proposal A6). It does not if the backend has begun a response
    before the error. If the backend asks for a pause, the client must get that request.
    """
    return not trailers and _PUSHBACK.search(head.raw) is None


def own_status(outcome: Outcome, status: int, reset_code: int = -1) -> int:
    """Return the status for an error of the balancer. `status` is what a client of HTTP would get. `reset_code` is that
    of a backend that has reset the stream: the client reads it as it would without us.
    """
    if outcome is DEADLINE_EXCEEDED or outcome is DEADLINE_IN_RESPONSE:
        return LATE
    if reset_code >= 0:
        return _OF_RESET.get(reset_code, INTERNAL)
    if outcome is AUTH_REFUSED and 300 <= status < 400:  # a redirect to a login page
        return UNAUTHENTICATED
    return _OF_OWN.get(status, UNKNOWN)


def status_lines(status: int, message: str) -> bytes:
    """Return the fields that end a call, each ended by CRLF."""
    return b"grpc-status: %d\r\ngrpc-message: %b\r\n" % (status, quote(message, _PRINTABLE).encode("ascii"))
