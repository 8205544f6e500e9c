"""A backend for HTTP/2 in the event loop of a test, made with `h2`. It answers only when the test says so."""

import asyncio
import socket
import ssl
from collections.abc import Sequence
from typing import cast

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes, Settings

from balancer.transport.sockets.socket_state import RESET

type Fields = Sequence[tuple[bytes, bytes]]


class Http2Call:
    """One stream. `trailers` is None until the request is complete. `reset` is the code of the balancer's reset."""

    def __init__(self, peer: Http2Peer, number: int, fields: Fields) -> None:
        self.peer, self.number = peer, number
        self.fields = dict(fields)
        self.body = bytearray()
        self.trailers: bytes | None = None
        self.reset: int | None = None
        self.reads = True
        self._unread = 0
        self.unsent = b""
        self._ending: Fields | None = None

    @property
    def target(self) -> bytes:
        return self.fields[b":path"]

    def head(self, status: int = 200, fields: Fields = (), *, last: bool = False) -> None:
        self.peer.h2.send_headers(self.number, [(b":status", b"%d" % status), *fields], end_stream=last)
        self.peer.flush_soon()

    def send(self, content: bytes) -> None:
        self.unsent += content
        self.send_more()

    def end(self, content: bytes = b"", trailers: Fields = ()) -> None:
        self._ending = trailers
        self.send(content)

    def answer(self, content: bytes = b"") -> None:
        self.head()
        self.end(content)

    def abort(self, code: int) -> None:
        self.peer.h2.reset_stream(self.number, code)
        self.peer.flush_soon()

    def send_more(self) -> None:
        """Send what the windows allow."""
        h2 = self.peer.h2
        if self.reset is not None:
            return
        while self.unsent and (size := min(h2.local_flow_control_window(self.number), h2.max_outbound_frame_size)):
            h2.send_data(self.number, self.unsent[:size])
            self.unsent = self.unsent[size:]
        if not self.unsent and self._ending is not None:
            if self._ending:
                h2.send_headers(self.number, self._ending, end_stream=True)
            else:
                h2.end_stream(self.number)
            self._ending = None
        self.peer.flush_soon()

    def received(self, content: bytes) -> None:
        self.body += content
        self._unread += len(content)
        if self.reads:
            self.read_on()

    def read_on(self) -> None:
        self.reads = True
        self.peer.h2.acknowledge_received_data(self._unread, self.number)
        self._unread = 0
        self.peer.flush_soon()


class Http2Peer(asyncio.Protocol):
    """One connection. Frames that a test sends in one turn of the event loop leave together."""

    transport: asyncio.Transport

    def __init__(self, origin: Http2Origin) -> None:
        self._origin = origin
        self.h2 = H2Connection(
            H2Configuration(client_side=False, validate_outbound_headers=False, normalize_outbound_headers=False)
        )
        self.h2.local_settings = Settings(False, {SettingCodes.MAX_CONCURRENT_STREAMS: origin.limit, **origin.settings})
        self.calls: dict[int, Http2Call] = {}
        self.is_closed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._origin.peers.append(self)
        self.h2.initiate_connection()
        self.flush()

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_closed = True

    def data_received(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            if isinstance(event, events.RequestReceived):
                call = self.calls[event.stream_id] = Http2Call(self, event.stream_id, event.headers)
                self._origin.calls.append(call)
            elif isinstance(event, events.DataReceived):
                self.calls[event.stream_id].received(event.data)
            elif isinstance(event, events.TrailersReceived):
                self.calls[event.stream_id].trailers = b"".join(b"%b: %b\r\n" % field for field in event.headers)
            elif isinstance(event, events.StreamEnded):
                self.calls[event.stream_id].trailers = self.calls[event.stream_id].trailers or b""
            elif isinstance(event, events.StreamReset):
                self.calls[event.stream_id].reset = event.error_code
        for call in self.calls.values():
            if call.number in self.h2.streams and not self.h2.streams[call.number].closed:
                call.send_more()
        self.flush()

    def flush_soon(self) -> None:
        asyncio.get_running_loop().call_soon(self.flush)

    def flush(self) -> None:
        data = self.h2.data_to_send()
        if data and not self.transport.is_closing():
            self.transport.write(data)

    def write(self, frames: bytes) -> None:
        """Send frames of which `h2` knows nothing."""
        self.flush()
        self.transport.write(frames)

    def cut(self) -> None:
        self.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        self.transport.abort()


class Http2Origin:
    """`limit` is the number of streams that new connections announce."""

    def __init__(self, limit: int = 100) -> None:
        self.limit = limit
        self.settings: dict[SettingCodes, int] = {}  # further ones
        self.peers: list[Http2Peer] = []
        self.calls: list[Http2Call] = []

    def new_protocol(self) -> asyncio.Protocol:
        return Http2Peer(self)

    async def start(self, tls: ssl.SSLContext | None = None) -> None:
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(self.new_protocol, "127.0.0.1", 0, ssl=tls)
        self.port: int = self._server.sockets[0].getsockname()[1]

    def close(self) -> None:
        self._server.close()
        for peer in self.peers:
            peer.transport.abort()
