"""Judges the answer to a health check by `grpc.health.v1`. Only the status 0 with the state SERVING passes."""

from typing import Final
from urllib.parse import unquote

from balancer.protocols import grpc_health
from balancer.protocols.grpc import NAMES
from balancer.transport.probes.question import FailedError, cut

_NOT_FOUND: Final = 5
_UNIMPLEMENTED: Final = 12
_REFUSED: Final = (7, 16)  # PERMISSION_DENIED and UNAUTHENTICATED


class GrpcAnswer:
    __slots__ = ("_body", "_head", "_service")

    def __init__(self, service: str) -> None:
        self._service = service
        self._head = b""
        self._body = b""

    def begin(self, status: int, head: bytes) -> None:
        """Raise FailedError if this is not the head of a gRPC response."""
        self._head = head
        kind = _field(head, b"content-type")
        is_grpc = kind.lower().partition(";")[0].partition("+")[0].strip() == "application/grpc"
        if not (status == 200 and is_grpc) and _field(head, b"grpc-status") in ("", "0"):
            got = f"status {status}" + (f" with {cut(ascii(kind))}" if kind else "")
            raise FailedError(f"not gRPC: {got}; check the port, or write health_check.type: http")

    def add(self, content: bytes) -> None:
        self._body += content
        if len(self._body) > grpc_health.RESPONSE_BYTES:
            raise FailedError(f"not a valid gRPC answer: it has more than {grpc_health.RESPONSE_BYTES} bytes")

    def judge(self, trailers: bytes) -> str:
        """Return the evidence of a complete response that passes, or raise FailedError."""
        # A response without messages may have its status in the head.
        fields = b"\r\n" + trailers if trailers or self._body else self._head
        code = _field(fields, b"grpc-status")
        if not (code.isascii() and code.isdecimal() and len(code) < 10):
            what = f"its grpc-status is {cut(ascii(code))}" if code else "it ends without grpc-status"
            raise FailedError(f"not a valid gRPC answer: {what}")
        if int(code):
            raise FailedError(self._of_error(int(code), unquote(_field(fields, b"grpc-message"))))
        try:
            state = grpc_health.serving_status(self._body)
        except ValueError as error:
            raise FailedError(f"not a valid gRPC answer: {error}") from None
        if state != grpc_health.SERVING:
            raise FailedError(self._of_state(state))
        return "SERVING"

    def _of_error(self, code: int, message: str) -> str:
        status = f"gRPC status {code}" + (f" ({NAMES[code]})" if code < len(NAMES) else "")
        if code == _NOT_FOUND:
            return f"{status}: {self._unknown()}"
        if code == _UNIMPLEMENTED:
            return f"{status}: the server has no health service; add grpc.health.v1 to it, or write health_check: tcp"
        remedy = "; if it needs credentials, write them in health_check.headers" if code in _REFUSED else ""
        return status + (f": {cut(repr(message))}" if message else "") + remedy

    def _of_state(self, state: int) -> str:
        if state == grpc_health.SERVICE_UNKNOWN:
            return f"SERVICE_UNKNOWN: {self._unknown()}"
        subject = f"the service {cut(repr(self._service))}" if self._service else "the server"
        if state == grpc_health.NOT_SERVING:
            return f"NOT_SERVING: {subject} reports that it cannot take calls; look for the cause in its log"
        name = "UNKNOWN" if state == grpc_health.UNKNOWN else f"state {state}"
        return f"{name}: {subject} does not report SERVING; let the application set this state when it is ready"

    def _unknown(self) -> str:
        if not self._service:
            return "the server reports no health for itself; write one of its services in health_check.service"
        return (
            f"the server reports no health for the service {cut(repr(self._service))}; correct health_check.service, "
            "or remove it to ask about the whole server"
        )


def _field(lines: bytes, name: bytes) -> str:
    """Return the first value of a field, or "". A CRLF precedes each line, and HTTP/2 has names in lower case."""
    return lines.partition(b"\r\n%b: " % name)[2].partition(b"\r\n")[0].decode("utf-8", "replace")
