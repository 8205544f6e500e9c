"""A blocking client for HTTP/3 on loopback. It is built on aioquic, which shares no code with the server.

The client sends and acknowledges packets only while one of its methods runs.
"""

import contextlib
import select
import socket
import ssl
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Self

import pylsqpack
from aioquic.buffer import Buffer, BufferReadError
from aioquic.h3.connection import FrameType, encode_frame
from aioquic.quic import events
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection

type Fields = Iterable[tuple[bytes, bytes]]
CONTROL = 2  # the client's control stream
_SERVER_CONTROL = 3
NO_ERROR, INTERNAL_ERROR, EXCESSIVE_LOAD, REJECTED, CANCELLED, MESSAGE_ERROR = 0x100, 0x102, 0x107, 0x10B, 0x10C, 0x10E


def _prefixed(flags: int, bits: int, text: bytes) -> bytes:
    """A string with its length (RFC 7541 section 5.1)."""
    most = 2**bits - 1
    if len(text) < most:
        return bytes([flags | len(text)]) + text
    length, rest = [flags | most], len(text) - most
    while rest >= 128:
        rest, low = divmod(rest, 128)
        length.append(128 | low)
    return bytes([*length, rest]) + text


def fields_frame(fields: Fields) -> bytes:
    """A HEADERS frame with any names and values, also forbidden ones."""
    lines = (_prefixed(0x20, 3, name) + _prefixed(0, 7, value) for name, value in fields)
    return encode_frame(FrameType.HEADERS, b"\0\0" + b"".join(lines))


@dataclass
class Response:
    """`reset` is the code of the server's RESET_STREAM, and `stopped` that of its STOP_SENDING."""

    status: int = 0
    fields: list[tuple[bytes, bytes]] = field(default_factory=list)
    body: bytearray = field(default_factory=bytearray)
    trailers: list[tuple[bytes, bytes]] = field(default_factory=list)
    interim: list[tuple[int, list[tuple[bytes, bytes]]]] = field(default_factory=list)
    complete: bool = False
    reset: int | None = None
    stopped: int | None = None

    @property
    def has_ended(self) -> bool:
        return self.complete or self.reset is not None

    def add_fields(self, fields: list[tuple[bytes, bytes]]) -> None:
        if self.status:
            self.trailers = fields
        elif (status := int(fields[0][1])) < 200:
            self.interim.append((status, fields[1:]))
        else:
            self.status, self.fields = status, fields[1:]


class Http3Client:
    """`with` completes the handshake, and closes the connection afterwards.

    `pump` runs a server of the same thread. `options` are those of aioquic's QuicConfiguration. With `cafile`, the
    client verifies the certificate.
    """

    def __init__(
        self,
        port: int,
        name: str = "localhost",
        *,
        host: str = "127.0.0.1",
        source: str = "",
        pump: Callable[[], object] = lambda: None,
        **options: Any,
    ) -> None:
        verify = ssl.CERT_REQUIRED if "cafile" in options else ssl.CERT_NONE
        options = {"alpn_protocols": ["h3"], "server_name": name, "verify_mode": verify, **options}
        self.tickets: list[Any] = []
        self.quic = QuicConnection(
            configuration=QuicConfiguration(**options), session_ticket_handler=self.tickets.append
        )
        self.responses: defaultdict[int, Response] = defaultdict(Response)
        self.goaways: list[int] = []
        self.connected = False
        self._name, self._server, self._pump = name, (host, port), pump
        self._unread: defaultdict[int, bytearray] = defaultdict(bytearray)
        self.socket = self._new_socket(source)
        self.quic.connect(self._server, time.monotonic())
        self.quic.send_stream_data(CONTROL, b"\0" + encode_frame(FrameType.SETTINGS, b""))

    def __enter__(self) -> Self:
        self.wait(lambda: self.connected or self.closed is not None)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def closed(self) -> int | None:
        """The code with which the connection was closed."""
        event = self.quic._closing_event  # the public event comes only after the draining period
        return None if event is None else event.error_code

    @property
    def certificate(self) -> Any:
        """The server's certificate, as an object of `cryptography`."""
        return self.quic.tls._peer_certificate

    def request(self, path: str = "/", method: str = "GET", fields: Fields = (), body: bytes = b"") -> Response:
        stream = self.begin(path, method, fields, last=not body)
        if body:
            self.send(stream, body)
        return self.response(stream)

    def begin(self, path: str = "/", method: str = "GET", fields: Fields = (), *, last: bool = True) -> int:
        pseudo = {":method": method, ":scheme": "https", ":authority": self._name, ":path": path}
        head = [(name.encode(), value.encode()) for name, value in pseudo.items()]
        stream = self.quic.get_next_available_stream_id()
        self.quic.send_stream_data(stream, fields_frame([*head, *fields]), last)
        return stream

    def send(self, stream: int, content: bytes, *, last: bool = True, trailers: Fields = ()) -> None:
        frames = encode_frame(FrameType.DATA, content) if content else b""
        self.quic.send_stream_data(stream, frames + (fields_frame(trailers) if trailers else b""), last)

    def cancel(self, stream: int) -> None:
        self.quic.reset_stream(stream, CANCELLED)
        self.quic.stop_stream(stream, CANCELLED)

    def response(self, stream: int) -> Response:
        """Wait for the end of the response, its reset, or the end of the connection."""
        response = self.responses[stream]
        self.wait(lambda: response.has_ended or self.closed is not None)
        return response

    def rebind(self, source: str = "") -> None:
        """Continue from another port, as after a change in a NAT."""
        with self.socket:
            self.socket = self._new_socket(source)

    def close(self) -> None:
        self.quic.close(NO_ERROR)
        self.flush()
        self.socket.close()

    def wait(self, done: Callable[[], object], seconds: float = 30.0) -> None:
        deadline = time.monotonic() + seconds
        while not done():
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited {seconds} s; the code of the connection's close is {self.closed}")
            self.step(0.002)

    def step(self, seconds: float = 0.0) -> None:
        """Send what is ready, and read what arrives within `seconds`."""
        self.flush()
        self._pump()
        poll = select.poll()
        poll.register(self.socket, select.POLLIN)
        poll.poll(seconds * 1000)
        for packet in self.arrived():
            self.quic.receive_datagram(packet, self._server, time.monotonic())
        if (due := self.quic.get_timer()) is not None and due <= time.monotonic():
            self.quic.handle_timer(time.monotonic())
        while (event := self.quic.next_event()) is not None:
            self._handle(event)
        self.flush()

    def flush(self) -> None:
        for packet, _ in self.quic.datagrams_to_send(time.monotonic()):
            self.transmit(packet)

    def transmit(self, packet: bytes) -> None:
        with contextlib.suppress(ConnectionRefusedError):  # QUIC takes this for a loss
            self.socket.send(packet)

    def arrived(self) -> list[bytes]:
        packets = []
        with contextlib.suppress(BlockingIOError, ConnectionRefusedError):
            while True:
                packets.append(self.socket.recv(2048, socket.MSG_DONTWAIT))
        return packets

    def _new_socket(self, source: str) -> socket.socket:
        ipv6 = ":" in self._server[0]
        made = socket.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, socket.SOCK_DGRAM)
        made.bind((source or ("::1" if ipv6 else "127.0.0.1"), 0))
        made.connect(self._server)
        return made

    def _handle(self, event: events.QuicEvent) -> None:
        if isinstance(event, events.HandshakeCompleted):
            self.connected = True
        elif isinstance(event, events.StreamReset):
            self.responses[event.stream_id].reset = event.error_code
        elif isinstance(event, events.StopSendingReceived):
            self.responses[event.stream_id].stopped = event.error_code
        elif isinstance(event, events.StreamDataReceived):
            stream = event.stream_id
            has_type = stream == _SERVER_CONTROL and stream not in self._unread
            self._unread[stream] += event.data[has_type:]
            while self._read_frame(stream):
                pass
            if event.end_stream:
                self.responses[stream].complete = True

    def _read_frame(self, stream: int) -> bool:
        """aioquic's own HTTP/3 knows neither interim responses nor GOAWAY."""
        unread = self._unread[stream]
        header = Buffer(data=bytes(unread[:16]))
        try:
            kind, end = header.pull_uint_var(), header.pull_uint_var() + header.tell()
        except BufferReadError:
            return False
        if end > len(unread):
            return False
        content = bytes(unread[header.tell() : end])
        del unread[:end]
        if kind == FrameType.DATA:
            self.responses[stream].body += content
        elif kind == FrameType.HEADERS:
            self.responses[stream].add_fields(pylsqpack.Decoder(0, 0).feed_header(stream, content)[1])
        elif kind == FrameType.GOAWAY:
            self.goaways.append(Buffer(data=content).pull_uint_var())
        return True
