"""One connection of the small HTTP server: a protocol object reads requests, and a task answers them."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from typing import Any, Final, Protocol, cast

from balancer.clock import DateField
from balancer.credentials.rights import credential_of
from balancer.transport.api.connection_names import address_text, peer_uid
from balancer.transport.api.grpc_refusal import FIRST_BYTES
from balancer.transport.api.http_message import (
    HEAD_MAX,
    UNKNOWN_CLIENT,
    BodyReader,
    BodyStream,
    Client,
    RefusedError,
    Request,
    Response,
    parse_head,
    response_head,
)
from balancer.transport.api.http_rules import QUIET, SMALL, Http2Protocol, OpenHttp2, Rules
from balancer.transport.tls.client_certificate import common_name_of
from balancer.transport.tls.contexts import hold_unread

# The stages of a connection. In the stages up to _BODY, the connection reads a request. In _ENDING, it has sent its
# last answer, and ignores further input.
_IDLE: Final = 0
_HEAD: Final = 1
_BODY: Final = 2
_ANSWERING: Final = 3
_ENDING: Final = 4

FIRST_REQUEST: Final = 0.2
"""Seconds for which a closing server waits for the first request of a new connection.

This request is probably on its way, and its client does not expect that the connection ends without an answer.
"""
_TLS_HANDSHAKE: Final = b"\x16\x03"
_ENCRYPTED_AT_ONCE: Final = 256 * 1024  # bytes; the event loop can encrypt this amount in less than a millisecond


class Owner(Protocol):
    """The part of the server that its connections use."""

    rules: Rules
    date: DateField
    tasks: set[asyncio.Task[Any]]
    """The tasks that answer requests."""

    def admit(self, connection: Connection) -> None:
        """Called when a connection was opened."""

    def forget(self, connection: Connection) -> None:
        """Called when a connection was closed."""


class Connection(asyncio.Protocol):
    """The connection of one client, which sends one request after the other."""

    def __init__(self, owner: Owner, loop: asyncio.AbstractEventLoop) -> None:
        self._owner = owner
        self._rules = owner.rules
        self._loop = loop
        self._transport: asyncio.Transport | None = None
        self._client = UNKNOWN_CLIENT
        self._encrypted = False
        self._opened = 0.0  # when the connection was opened; 0 after its first data
        self.used_at = loop.time()  # when the last answer began or ended
        self._answering: Request | None = None
        self._input = bytearray()
        self._stage = _IDLE
        self._request: Request | None = None  # the request whose body is being read
        self._body: BodyReader | None = None
        self._received = bytearray()  # the received part of the request's body
        # The bytes that are reserved in the budget for the body, until the request is answered.
        self._counted = 0
        self._stream: BodyStream | None = None
        self._task: asyncio.Task[bool] | None = None
        self._eof = False  # whether the client has closed its side
        self._closing = False  # whether the connection ends after the present answer
        self._reading = True
        self._writable = asyncio.Event()
        self._writable.set()
        self._deadline = 0.0  # the time limit of the present stage; 0 means that there is none
        self._timer: asyncio.TimerHandle | None = None
        self._http2: Http2Protocol | None = None  # set if the client speaks HTTP/2

    # ---- called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not inherit from asyncio.Transport
        self._transport = cast(asyncio.Transport, transport)
        self._encrypted = transport.get_extra_info("ssl_object") is not None
        self._client = _client_of(transport)
        self._opened = self._loop.time()
        hold_unread(transport)
        # With these limits, `_drain` waits until the last byte is sent. So the answer counts in the memory budget for
        # that long. The high limit is 1 and not 0, because with TLS, a limit of 0 would pause writing even if the
        # buffer is empty.
        self._transport.set_write_buffer_limits(high=1, low=0)
        self._expect_within(self._rules.keepalive_timeout)
        self._owner.admit(self)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self._writable.set()  # wake up `_drain`, which then notices that the connection is closed
        if self._timer is not None:
            self._timer.cancel()
        if self._task is None:
            self._drop_body()
        if self._http2 is not None:
            self._http2.connection_lost(error)
        self._gone()
        self._owner.forget(self)

    def data_received(self, data: bytes) -> None:
        if self._stage == _ENDING:
            return
        if self._http2 is not None:
            self._http2.data_received(data)
            return
        self._input += data
        self._opened = 0.0
        if self._stage != _ANSWERING:
            self._advance()
        elif self._stream is not None and self._body is not None:
            self._feed_stream()
        elif len(self._input) > HEAD_MAX:
            self._read_no_more()

    def eof_received(self) -> bool:
        self._eof = True
        if self._stage != _ANSWERING:
            # Close the connection now. Either no complete request has arrived, or the request was already refused.
            return False
        if self._rules.cancel_when_gone:
            self._gone()
            return False
        if self._stream is not None:
            self._stream.end()
        return True

    def pause_writing(self) -> None:
        self._writable.clear()
        if self._http2 is not None:
            self._http2.pause_writing()

    def resume_writing(self) -> None:
        self._writable.set()
        if self._http2 is not None:
            self._http2.resume_writing()

    # ---- called by the server

    @property
    def address(self) -> str:
        return self._client.address

    def cancel_answer(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def refuse(self, refused: RefusedError) -> None:
        response = self._rules.refusal(refused.status, str(refused))
        if self._transport is not None and isinstance(response.body, bytes):
            self._transport.write(self._head_of(response, len(response.body), keep=False) + response.body)
        self._finish()

    def drain(self, open_ended: Callable[[Request], bool]) -> bool:
        """Make the next answer the last one. Returns whether the server should still wait for this connection."""
        self._closing = True
        if self._http2 is not None:
            return self._http2.drain()
        if self._stage in (_HEAD, _BODY) or self._loop.time() < self.used_at + QUIET:
            return True
        return self._answering is not None and not open_ended(self._answering)

    def end_soon(self) -> None:
        """Close the connection: at once if it is idle, and otherwise after the present answer.

        A new connection has FIRST_REQUEST seconds to begin a request.
        """
        self._closing = True
        if self._http2 is not None:
            self._http2.end_soon()
        elif self._opened:
            self._loop.call_later(self._opened + FIRST_REQUEST - self._loop.time(), self._end_if_idle)
        else:
            self._end_if_idle()

    def _end_if_idle(self) -> None:
        if self._http2 is not None:
            self._http2.end_soon()
        elif self._stage == _IDLE:
            self.abort()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    # ---- reading

    def _advance(self) -> None:
        """Process the received data as far as possible. If the request is complete, start the handler."""
        if self._stage <= _HEAD and self._rules.http2 is not None and self._input.startswith(FIRST_BYTES):
            self._hand_over(self._rules.http2)
            return
        try:
            if self._stage <= _HEAD and not self._read_head():
                return
            if self._stage == _BODY and not self._read_body():
                return
        except RefusedError as refused:
            self.refuse(refused)
            return
        self._expect_within(0)
        request, self._request = self._request, None
        assert request is not None
        self._stage = _ANSWERING
        self._answering, self.used_at = request, self._loop.time()
        self._task = self._loop.create_task(self._answer(request))
        self._owner.tasks.add(self._task)
        self._task.add_done_callback(self._answered)

    def _hand_over(self, open_http2: OpenHttp2) -> None:
        """Let another protocol serve this connection. It has its own time limits, but counts as before."""
        assert self._transport is not None
        data = bytes(self._input)
        self._input.clear()
        self._expect_within(0)
        self._http2 = open_http2(self._transport, self._client, self._owner.tasks)
        self._http2.data_received(data)

    def _read_head(self) -> bool:
        data = self._input
        end = data.find(b"\r\n\r\n") + 4
        if end > HEAD_MAX or (end < 4 and len(data) > HEAD_MAX):
            raise RefusedError(431, f"a request head may have at most {HEAD_MAX} bytes")
        if end < 4:
            # The client speaks TLS, so the end of a request head would never arrive. Refuse the client now.
            if data.startswith(_TLS_HANDSHAKE):
                raise RefusedError(400, "this address does not use TLS; write http://")
            if data and self._stage == _IDLE:
                self._stage = _HEAD
                self._expect_within(self._rules.head_timeout)
            return False
        head = bytes(data[:end])
        del data[:end]
        self._request, length = parse_head(head, self._client)
        if length == 0:
            self._stage = _ANSWERING
            return True
        streamed = self._rules.streamed(self._request)
        self._body = BodyReader(length, None if streamed else self._rules.body_max)
        if self._request.headers.get("expect", "").lower() == "100-continue" and self._transport is not None:
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        if streamed:
            self._begin_stream()
            return True
        self._stage = _BODY
        self._expect_within(self._rules.body_timeout)
        return True

    def _read_body(self) -> bool:
        assert self._body is not None
        assert self._request is not None
        while piece := self._body.take(self._input):
            self._received += piece
        self._counted = self._rules.budget.receive(len(self._received), self._counted)
        if not self._body.ended:
            return False
        one = self._request
        self._request = Request(
            one.method, one.target, one.version, one.headers, bytes(self._received), None, one.client
        )
        self._received = bytearray()
        self._body = None
        return True

    def _begin_stream(self) -> None:
        assert self._request is not None
        one = self._request
        self._stream = BodyStream(self._stream_taken)
        self._request = Request(one.method, one.target, one.version, one.headers, b"", self._stream, one.client)
        self._stage = _ANSWERING
        self._feed_stream()

    def _feed_stream(self) -> None:
        assert self._stream is not None
        assert self._body is not None
        try:
            while piece := self._body.take(self._input):
                self._stream.feed(piece)
        # The handler already runs, so it is too late to refuse the request. End the body here, and close the connection
        # later.
        except RefusedError:
            self._closing = True
            self._body = None
            self._stream.end()
            self._read_no_more()
            return
        if self._body.ended:
            self._body = None
            self._stream.end()
        elif self._stream.full:
            self._read_no_more()

    def _stream_taken(self) -> None:
        if not self._reading and self._body is not None and self._stream is not None and not self._stream.full:
            self._read_again()

    def _read_no_more(self) -> None:
        if self._reading and self._transport is not None:
            self._reading = False
            self._transport.pause_reading()

    def _read_again(self) -> None:
        if not self._reading and self._transport is not None:
            self._reading = True
            self._transport.resume_reading()

    # ---- answering

    async def _answer(self, request: Request) -> bool:
        """Call the handler and send its answer. Returns whether the connection can be used for another request."""
        try:
            response = await self._rules.handler(request)
        except asyncio.CancelledError:
            raise  # the client has closed the connection, or the server is closing and does not wait any longer
        except BaseException:
            self.refuse(RefusedError(500, "the request could not be answered"))
            raise
        body = response.body
        keep = request.persistent and not self._closing and self._body is None
        try:
            if not isinstance(body, bytes | tuple):
                return await self._send_pieces(request, response, body, keep)
            response, whole = self._rules.fitting(request, response, (body,) if isinstance(body, bytes) else body)
            head = self._head_of(response, sum(map(len, whole)), keep)
            await self._send(head, () if request.method == "HEAD" else whole)
        except ConnectionError, TimeoutError:
            self.abort()  # the client closed the connection, or did not read in time
        return keep

    async def _send_pieces(self, request: Request, response: Response, body: AsyncIterator[bytes], keep: bool) -> bool:
        """Send `body` in pieces, each as one chunk. Returns whether the connection can be used for another request.

        HTTP/1.0 has no chunks, so for such clients, closing the connection ends the body.
        """
        chunked = request.version == "1.1"
        keep = keep and chunked
        try:
            head = self._head_of(response, -1 if chunked else None, keep)
            if request.method != "HEAD":
                async for piece in body:
                    if piece:  # an empty chunk would end the body
                        if chunked:
                            await self._send(b"%b%x\r\n" % (head, len(piece)), (piece,), b"\r\n")
                        else:
                            await self._send(head, (piece,))
                        head = b""
                if chunked:
                    head += b"0\r\n\r\n"
            await self._send(head)
        finally:
            aclose = getattr(body, "aclose", None)
            if aclose is not None:
                await aclose()
        return keep

    def _answered(self, task: asyncio.Task[bool]) -> None:
        """Called when a request was answered. Continue with the next request, or close the connection."""
        self._owner.tasks.discard(task)
        self._task = self._answering = None
        self.used_at = self._loop.time()
        self._stream = None
        self._drop_body()
        if task.cancelled():
            self.abort()
            return
        error = task.exception()
        if error is not None:
            # There was an error in the middle of a body; close the connection, so that the body does not look complete.
            if self._stage != _ENDING:
                self.abort()
            self._loop.call_exception_handler(
                {"message": "a request to one of our own servers failed", "exception": error, "task": task}
            )
            return
        if self._transport is None:
            return
        if not task.result() or self._closing:
            self._finish()
            return
        self._stage = _IDLE
        self._read_again()
        self._expect_within(self._rules.keepalive_timeout)
        if self._input:
            self._advance()
        if self._eof and self._stage <= _BODY and self._transport is not None:
            self._transport.close()

    def _gone(self) -> None:
        """Called when the client has closed the connection, so that no more data arrives."""
        if self._stream is not None:
            self._stream.end()
        if self._rules.cancel_when_gone:
            self.cancel_answer()

    def _drop_body(self) -> None:
        self._received = bytearray()
        self._rules.budget.give_back(self._counted)
        self._counted = 0

    async def _send(self, head: bytes, body: tuple[bytes, ...] = (), tail: bytes = b"") -> None:
        """Send data and wait until the kernel has taken it.

        Raises ConnectionError if the connection is closed, or if the budget has no room for the data, and TimeoutError
        if the client does not read.
        """
        if self._transport is None:
            raise ConnectionResetError
        size = sum(map(len, body))
        if size <= SMALL:
            self._transport.write(b"".join((head, *body, tail)))
            await self._drain()
            return
        if not self._rules.budget.take(size):
            raise ConnectionResetError
        try:
            if self._encrypted:
                await self._encrypt((head, *body, tail))
            else:
                self._transport.writelines((head, *body, tail))  # `writelines` does not copy the large body
                await self._drain()
        finally:
            self._rules.budget.give_back(size)

    async def _encrypt(self, pieces: tuple[bytes, ...]) -> None:
        """Send a large answer in slices, because encrypting all data in one turn would block the event loop."""
        for piece in pieces:
            whole = memoryview(piece)
            for at in range(0, len(piece), _ENCRYPTED_AT_ONCE):
                if self._transport is None:
                    raise ConnectionResetError
                self._transport.write(whole[at : at + _ENCRYPTED_AT_ONCE])
                await self._drain()
                await asyncio.sleep(0)

    async def _drain(self) -> None:
        if not self._writable.is_set():
            async with asyncio.timeout(self._rules.send_timeout):
                await self._writable.wait()
        if self._transport is None:
            raise ConnectionResetError

    def _head_of(self, response: Response, length: int | None, keep: bool) -> bytes:
        return response_head(response, self._owner.date.refresh(), length, keep)

    def _finish(self) -> None:
        """Close our side, and continue to read for up to `linger` seconds.

        If we closed the connection at once, a reset could destroy the answer before the client reads it (RFC 9112
        section 9.6).
        """
        self._stage = _ENDING
        self._input.clear()
        self._stream = self._body = None
        if self._task is None:
            self._drop_body()
        if self._transport is None:
            return
        if self._eof or not self._transport.can_write_eof():
            self._transport.close()
            return
        try:
            self._transport.write_eof()
        except OSError:  # if the client has reset the connection, asyncio raises this error, but uvloop does not
            self.abort()
            return
        self._read_again()
        self._expect_within(self._rules.linger)

    # ---- time limits

    def _expect_within(self, seconds: float) -> None:
        """Set the time limit of this stage in seconds. 0 means no limit."""
        if not seconds:
            self._deadline = 0.0
            return
        self._deadline = self._loop.time() + seconds
        # Keep the present timer if it fires before the new deadline. When that timer fires, it is restarted for the
        # remaining time. So most new deadlines need no new timer.
        if self._timer is not None:
            if self._timer.when() <= self._deadline:
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(self._deadline, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if not self._deadline or self._transport is None:
            return
        if self._loop.time() < self._deadline:
            self._timer = self._loop.call_at(self._deadline, self._on_timer)
        elif self._stage == _IDLE:
            self._finish()
        elif self._stage == _HEAD:
            self.refuse(RefusedError(408, f"no complete request head within {self._rules.head_timeout:.0f} s"))
        elif self._stage == _BODY:
            self.refuse(RefusedError(408, f"no complete request body within {self._rules.body_timeout:.0f} s"))
        else:
            self.abort()


def _client_of(transport: asyncio.BaseTransport) -> Client:
    address = transport.get_extra_info("peername")
    certificate = transport.get_extra_info("peercert")
    common_name = common_name_of(certificate)
    host = str(address[0]) if isinstance(address, tuple) else ""
    sock = transport.get_extra_info("socket")
    return Client(
        host,
        common_name,
        credential_of(common_name, certificate),
        called=address_text(transport.get_extra_info("sockname")),
        has_tls=transport.get_extra_info("ssl_object") is not None,
        uid=peer_uid(sock) if sock is not None and sock.family == socket.AF_UNIX else None,
    )
