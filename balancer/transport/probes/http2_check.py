"""A health check over HTTP/2, of the type http or grpc, without I/O: one request on a connection of its own.

Importing this module loads the extension for HTTP/2 to backends.

The GOAWAY follows the end of the response, even if the head has decided the check. Some servers abort a running
request at a GOAWAY, and log that.
"""

from typing import Final

from balancer.config.model import HealthCheck
from balancer.protocols import grpc_health
from balancer.protocols.http1.response import HEAD_BYTES, parse_response_head
from balancer.protocols.http2.client_session import (
    COMPLETE,
    MALFORMED,
    OPEN,
    STREAM_WINDOW,
    TOO_LARGE,
    error_name,
    new_session,
)
from balancer.protocols.http2.session import CANCEL, REFUSED_STREAM
from balancer.transport.probes.grpc_answer import GrpcAnswer
from balancer.transport.probes.question import FailedError, TextSearch, body_of, fields_of, host_of, judge_status

_PULLED: Final = 64 * 1024
_SETTINGS: Final = 4  # the type of the first frame, in its fourth byte
_GRPC_FIELDS: Final = ("content-type: application/grpc", "te: trailers", "grpc-accept-encoding: identity")


class Http2Check:
    """`is_open` says whether more of the response is to come."""

    __slots__ = ("_check", "_first", "_grpc", "_host", "_left", "_search", "_session", "_stream", "is_open")

    def __init__(self, check: HealthCheck, backend_host: str, *, secure: bool) -> None:
        self._check = check
        self._host = backend_host
        self._grpc = GrpcAnswer(check.service) if check.type == "grpc" else None
        self._search = None if check.expect_text is None else TextSearch(check.expect_text)
        self._first = b""  # the beginning of what the backend has sent
        self._left = False  # the GOAWAY is sent
        self.is_open = True
        fields = [f"Host: {host_of(check, backend_host)}", *fields_of(check)]
        method, path, body = check.method, check.path, body_of(check)
        if self._grpc is not None:
            method, path, body = "POST", grpc_health.PATH, grpc_health.request_body(check.service)
            fields += _GRPC_FIELDS
        lines = "\r\n".join(("", *fields, "")).encode("utf-8", "replace")
        scheme = b"https" if secure else b"http"
        self._session = new_session()
        self._stream = self._session.request(method.encode(), scheme, path.encode(), lines, body, True, b"")

    def start(self) -> bytes:
        """Return the first bytes for the backend."""
        return self._session.pull(_PULLED)

    def receive(self, data: bytes) -> tuple[bytes, str]:
        """Return bytes for the backend, and the evidence if the check has passed. Raises FailedError and ProtocolError.

        After a result, call only `skip` and `leave`.
        """
        session = self._session
        self._first += data[: 20 - len(self._first)]
        if len(self._first) > 3 and self._first[3] != _SETTINGS:
            self.is_open, self._left = False, True
            remedy = "check the port and `tls`" if self._grpc else "for HTTP/1.1, write health_check.protocol: http1"
            raise FailedError(f"not HTTP/2: it begins with {ascii(self._first)[1:]}; {remedy}")
        session.feed(data)
        for _, head, content, trailers, state in self._events():
            passed = self._judge(head, content, trailers, state)
            if passed:
                return b"", passed
        out = session.pull(_PULLED)
        # libnghttp2 ends a malformed stream or connection only when it has sent the frame that says so.
        for *_, state in self._events():
            raise FailedError(self._why_ended(state))
        if session.over:
            self.is_open = False
            raise FailedError(f"not valid HTTP/2: {error_name(session.fault)}")
        return out, ""

    def skip(self, data: bytes) -> bytes:
        """Drop more of the response. Return bytes for the backend, with the GOAWAY after the end of the response."""
        self._session.feed(data)
        self._events()
        return self._session.pull(_PULLED) if self.is_open else self.leave()

    def leave(self) -> bytes:
        """Return the last bytes for the backend."""
        if self._left:
            return b""
        self._left = True
        self._session.reset(self._stream, CANCEL)
        out = self._session.pull(_PULLED)
        self._session.end()
        return out + self._session.pull(_PULLED)

    def _events(self) -> list[tuple[int, bytes, bytes, bytes, int]]:
        events = self._session.events()
        for stream, *_, state in events:
            if state == OPEN:
                self._session.refill(stream, STREAM_WINDOW)
            else:
                self.is_open = False
        return events

    def _judge(self, head: bytes, content: bytes, trailers: bytes, state: int) -> str:
        grpc, search = self._grpc, self._search
        status = parse_response_head(head, self._check.method.encode()).status if head else 0
        if status >= 200 and grpc is not None:
            grpc.begin(status, head)
        elif status >= 200 and state != MALFORMED:
            judge_status(self._check, status, self._host)
            if search is None:
                return str(status)
        if search is not None and search.finds(content):
            return "text found"
        if state not in (OPEN, COMPLETE):
            raise FailedError(self._why_ended(state))
        if search is not None and (state == COMPLETE or search.is_full):
            raise search.failure()
        if grpc is None:
            return ""
        grpc.add(content)
        return grpc.judge(trailers) if state == COMPLETE else ""

    def _why_ended(self, state: int) -> str:
        goaway = self._session.goaway
        if state == TOO_LARGE:
            return f"not valid HTTP/2: the fields of the answer have more than {HEAD_BYTES // 1024} KiB"
        if state == MALFORMED:
            return "not valid HTTP/2: the answer is malformed"
        if state == REFUSED_STREAM and goaway >= 0:
            return f"the backend takes no more requests: GOAWAY with {error_name(goaway)}"
        return f"the backend reset the stream: {error_name(state)}"
