"""Writes the responses of an HTTP/1.1 client connection. `Downstream` inherits this part.

Invariant: no other code writes to a client's transport.
"""

from typing import TYPE_CHECKING, Final

from balancer.errors import Outcome
from balancer.protocols.http1.forwarding import Edit, response_head
from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk, last_chunk
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.downstream.client_connection import ClientConnection
from balancer.proxy.downstream.handshake_failures import PROXY_HEADER
from balancer.proxy.downstream.refused_requests import refuse
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.transport.sockets.proxy_protocol import SIGNATURE

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.proxy.plans.snapshot import ListenerPlan
    from balancer.proxy.worker_context import WorkerContext
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
# The beginnings of PROXY headers of versions 1 and 2. The signature of version 2 begins with empty lines. We strip them
# here, because the parser has already skipped empty lines before a request.
_PROXY_HEADERS: Final = (b"PROXY ", SIGNATURE.lstrip(b"\r\n"))


class ResponseWriter(ClientConnection):
    """The part of a client connection that sends the responses of its exchanges.

    - `closes` means that the connection closes after the current response.
    - `must_close` asks for a close after the current response. If the head of that response is already sent, the
      connection closes after the next response.
    - `bytes_out` is the number of bytes written for the current or last exchange.
    - `head_out` is the number of these bytes that belong to the head of the final response.
    """

    __slots__ = ("_chunked", "bytes_out", "closes", "exchange", "head_out", "must_close")

    may_log_in = True
    behind = False  # the client gets only one response at a time

    def __init__(self, server: "WorkerContext", listener: "ListenerPlan", reported: "ConnectionEnds | None") -> None:
        super().__init__(server, listener, reported)
        self.exchange: Exchange | None = None
        self.must_close = listener.outdated  # the listener was removed, or changed between TLS and plain text
        self.closes = False
        self.bytes_out = self.head_out = 0
        self._chunked = False  # whether the current response is sent in chunks

    def send_continue(self) -> None:
        self._write(CONTINUE)

    def send_interim(self, head: ResponseHead) -> None:
        """Send a 1xx response of a backend. Clients of HTTP/1.0 do not know such responses, and do not get them."""
        assert self.exchange is not None
        if self.exchange.head.minor:
            self._write(response_head(head, 1, False, b"", None))

    def send_head(
        self, head: ResponseHead, edit: Edit | None, content: bytes, last: bool, trailers: bytes = b""
    ) -> None:
        """Send a response's head, changed by `edit`, and the first part of its content.

        If the length of the body is unknown, an HTTP/1.1 client gets chunks. An HTTP/1.0 client gets the plain body,
        which ends when the connection closes.
        """
        exchange = self.exchange
        assert exchange is not None
        minor = exchange.head.minor
        length = head.length
        if exchange.uploading or self.must_close or self.context.closing or (length < 0 and not minor):
            self.closes = True
        out = response_head(head, minor, self.closes, b"" if head.has_date else self.context.date.refresh(), edit)
        if exchange.route.chosen_log is not None:  # type: ignore[union-attr]  # only exchanges with a route get here
            self.head_out = len(out)
        if last and length >= 0:
            out += content
        else:
            self._chunked = length < 0 and minor == 1
            out += self._framed(content, last, trailers)
        self._count_out(len(out))
        self.transport.write(out)

    def send_body(self, content: bytes) -> None:
        """Send more content of the response. In a tunnel, send any bytes."""
        self._write(encode_chunk([content]) if self._chunked else content)

    def end_body(self, content: bytes, trailers: bytes) -> None:
        out = self._framed(content, True, trailers)
        if out:
            self._write(out)

    def _framed(self, content: bytes, last: bool, trailers: bytes) -> bytes:
        """Return `content` with the framing for this client. Trailer fields go only to a client that sent `TE:
        trailers`.
        """
        if not self._chunked:
            return content
        assert self.exchange is not None
        out = encode_chunk([content])
        if last:
            out += last_chunk(trailers) if trailers and self.exchange.head.rare.te_trailers else LAST_CHUNK
        return out

    def send_reply(self, reply: "LocalReply | ReadyFile") -> None:
        exchange = self.exchange
        assert exchange is not None
        if exchange.uploading or self.must_close or self.context.closing:
            self.closes = True
        head = exchange.head.method == b"HEAD"
        out = reply.text(self.context.date.refresh(), close=self.closes, head=head)
        if (exchange.route or self.listener).chosen_log is not None:
            self.head_out = out.find(b"\r\n\r\n") + 4
        self._write(out)
        if reply.rest and not head:
            self._write(reply.rest)

    def require_http1(self) -> None:
        """Reset the connection. This should never be called: see `may_log_in`."""
        self._abort(whole=False)

    def write_refusal(self, outcome: Outcome, detail: str, begun: bytes | bytearray, seconds: float) -> None:
        """Refuse a client or an invalid request. `begun` is the part of a request that has arrived."""
        if begun.startswith(_PROXY_HEADERS):
            detail = PROXY_HEADER
        self.transport.write(refuse(self, outcome, detail, begun, seconds, close=True))

    def _write(self, out: bytes) -> None:
        self._count_out(len(out))
        if not self.closed:
            self.transport.write(out)

    def _count_out(self, size: int) -> None:
        self.bytes_out += size
        self.listener.bytes_out[0] += size
