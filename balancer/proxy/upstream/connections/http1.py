"""HTTP/1.1 to a backend: writes requests with their framing, finds the parts of responses, and decides whether the
connection can be reused (RFC 9112 sections 6, 7 and 9.3). Hot path.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from balancer.errors import BAD_RESPONSE, TLS_TRUNCATED, ProtocolError
from balancer.protocols.http1.body import ResponseBody
from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk, last_chunk
from balancer.protocols.http1.message import CHUNKED, WEBSOCKET, ResponseHead
from balancer.protocols.http1.partial import PartialResponse
from balancer.protocols.http1.plain_heads import head_end
from balancer.protocols.http1.response import HEAD_BYTES, answered_status, parse_response_head
from balancer.proxy.upstream.connections.upstream import ANSWERED, FULL_READ, IN_BODY, IN_TUNNEL, Upstream
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import ResponseReceiver
from balancer.transport.tls.contexts import requires_close_notify

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.pool import BackendConnections

LOOPBACK_BYTES: Final = 1024 * 1024  # on loopback, Linux gives each TCP socket a send buffer of more than twice this


def hop_fields(request: BackendRequest) -> bytes:
    """Return the field lines for the framing and the options of the connection."""
    lines = b""
    if request.length == CHUNKED:
        lines = b"\r\nTransfer-Encoding: chunked"
    elif request.lacks_length:
        lines = b"\r\nContent-Length: %d" % request.length
    if request.upgrade is not None:
        lines += b"\r\nConnection: upgrade\r\nUpgrade: " + request.upgrade
        if request.length:
            # Without `close`, uvicorn refuses the upgrade and then reads the body as a further request. The option has
            # its own line, because Podman compares the whole value of the first one.
            lines += b"\r\nConnection: close"
    elif request.wants_trailers:
        lines += b"\r\nTE: trailers\r\nConnection: TE"
    return lines


def request_head(request: BackendRequest) -> bytes:
    return b"%b %b HTTP/1.1%b%b%b\r\n\r\n" % (
        request.method,
        request.target,
        request.fields,
        hop_fields(request),
        request.proxy_fields,
    )


def _chunks(content: bytes, last: bool, trailers: bytes) -> bytes:
    out = encode_chunk([content])
    if last:
        out += last_chunk(trailers) if trailers else LAST_CHUNK
    return out


class Http1Upstream(Upstream):
    __slots__ = ("_body", "_length", "_method", "_partial", "_upgrade")

    def __init__(self, connections: BackendConnections, age_limit: float) -> None:
        super().__init__(connections, age_limit)
        self._method = b""
        self._length = 0  # of the request
        self._upgrade: bytes | None = None
        self._partial: PartialResponse | None = None
        self._body: ResponseBody | None = None

    # The request.

    def send_head(self, request: BackendRequest, receiver: ResponseReceiver, now: float, deadline: float) -> None:
        self._open(receiver, request.ended, now, deadline)
        self._method = request.method
        self._length = length = request.length
        self._upgrade = upgrade = request.upgrade
        if upgrade is not None and upgrade != WEBSOCKET:
            self.age_limit = -1.0  # a backend may leave HTTP without a 101, so no other request may follow
        out = request_head(request)
        if length:
            out += _chunks(request.body, request.ended, request.trailers) if length == CHUNKED else request.body
        self._write(out)

    def send_data(self, content: bytes) -> None:
        self._write(encode_chunk([content]) if self._length == CHUNKED else content)

    def splice_from(self, source: asyncio.Transport, most: int) -> int:
        return 0 if self._length == CHUNKED else self._splice_request(source, most)

    def send_end(self, content: bytes, trailers: bytes) -> None:
        if self.state == IN_TUNNEL:
            self._send_fin(content)
            return
        self._request_ended = True
        out = _chunks(content, True, trailers) if self._length == CHUNKED else content
        if out:
            self._write(out)

    # The response.

    def data_received(self, data: bytes) -> None:
        receiver = self.receiver
        if receiver is None:
            self.close()
            return
        self.connections.bytes_out += len(data)
        state = self.state
        if state == IN_BODY:
            self._more_body(receiver, data)
        elif state == IN_TUNNEL:
            receiver.on_data(data)
        elif state == ANSWERED:
            self._persists = False
        else:
            self._may_be_stale = False
            self._find_head(receiver, data)

    def splice_input(self) -> bool:
        body = self._body
        if body is None:
            return super().splice_input()
        size = self._splice_response(body.spliceable())
        body.skip(size)
        return size > 0 and body.spliceable() > 0

    def _find_head(self, receiver: ResponseReceiver, data: bytes) -> None:
        while True:
            end = head_end(data, 0) if self._partial is None else -1
            try:
                if end < 0:
                    whole = self._more_head(data)
                    if whole is None:
                        return
                    data = whole
                    end = head_end(data, 0)
                head = parse_response_head(data if end == len(data) else data[:end], self._method)
            except ProtocolError as error:
                begun = data if self._partial is None else self._partial.begun
                self.fail(error.outcome, error.detail, answered_status(begun))
                return
            if head.status >= 200:
                self._begin_response(receiver, head, data, end)
                return
            data = data[end:]
            if head.status == 101:
                self._switch(receiver, head, data)
                return
            if not head.keep_alive:
                self.age_limit = -1.0
            receiver.on_interim(head)
            if not data or self.receiver is None:
                return

    def _more_head(self, data: bytes) -> bytes | None:
        partial = self._partial
        if partial is None:
            partial = self._partial = PartialResponse(HEAD_BYTES)
        whole = partial.add(data)
        if whole is not None:
            self._partial = None
        return whole

    def _switch(self, receiver: ResponseReceiver, head: ResponseHead, content: bytes) -> None:
        if self._upgrade is None:
            self.fail(BAD_RESPONSE, "a 101 response without an upgrade request", head.status)
        elif head.upgrade != self._upgrade.lower():
            self.fail(BAD_RESPONSE, "a 101 response whose Upgrade is not the requested protocol", head.status)
        elif not self._request_ended:
            self.fail(BAD_RESPONSE, "a 101 response before the end of the request's body", head.status)
        else:
            self._length = 0  # a tunnel has no chunks
            self._enter_tunnel()
            receiver.on_tunnel(head, content)

    def _begin_response(self, receiver: ResponseReceiver, head: ResponseHead, data: bytes, start: int) -> None:
        self._note_head(head, self._length != 0)
        if self.requests <= 2:
            self._note_kind(head)
        length = head.length
        if len(data) - start == length:  # the usual case; the general code would take 38 % more Python time
            self.state = ANSWERED
            receiver.on_head(head, data[start:] if length else b"", True, b"")
            return
        self.state = IN_BODY
        body = ResponseBody(head)
        try:
            content, end = body.feed(data, start)
        except ProtocolError as error:
            self.failure = str(error)
            receiver.on_head(head, body.before_error, False, b"")
            self.fail(error.outcome, error.detail)
            return
        if end < 0:
            self._body = body
            receiver.on_head(head, content, False, b"")
        else:
            self._answered(clean=end == len(data))
            receiver.on_head(head, content, True, body.trailers)

    def _note_kind(self, head: ResponseHead) -> None:
        cell = self.connections.kind_cell
        if self.requests == 2:
            self._note_kept()
            if cell is not None:
                cell.note_second_response()
        elif cell is not None:
            could_keep = self._request_ended and self._upgrade is None
            self._promises = could_keep and head.keep_alive and head.status < 400
            cell.note_first_response(head, self.connections.answered, could_keep=could_keep)
            self.connections.follow_kind()

    def is_rest_in_kernel(self) -> bool:
        """A backend that closes the connection may wait for our FIN."""
        body = self._body
        host = self.connections.backend.address.host
        is_local = host.startswith("127.") or host == "::1"
        return is_local and self._persists and body is not None and 0 < body.spliceable() < LOOPBACK_BYTES

    def _more_body(self, receiver: ResponseReceiver, data: bytes) -> None:
        body = self._body
        assert body is not None
        try:
            content, end = body.feed(data, 0)
        except ProtocolError as error:
            receiver.on_data(body.before_error)
            self.fail(error.outcome, error.detail)
            return
        if end >= 0:
            self._answered(clean=end == len(data))
            receiver.on_end(content, body.trailers)
            return
        receiver.on_data(content)
        if len(data) >= FULL_READ and body.chunked:  # one read can contain 40,000 small chunks
            self._yield_to_others()

    def _end_at_fin(self, receiver: ResponseReceiver) -> None:
        if self._body is not None and self._body.until_close:
            self._answered(clean=False)
            receiver.on_end(b"", b"")
        else:
            super()._end_at_fin(receiver)

    def connection_lost(self, exc: Exception | None) -> None:
        tls, receiver, body = self.connections.tls, self.receiver, self._body
        is_bare_fin = exc is None and not self.closed
        if is_bare_fin and tls is not None and receiver is not None and body is not None and body.until_close:
            self.closed = True
            if requires_close_notify(tls):
                self.fail(TLS_TRUNCATED, "the body ends without a close_notify (tls.require_close_notify of the pool)")
            else:
                self._end_at_fin(receiver)
        super().connection_lost(exc)

    def _answered(self, *, clean: bool) -> None:
        """`clean` means that nothing follows the response."""
        self.state = ANSWERED
        self._body = None
        self._persists = self._persists and clean
