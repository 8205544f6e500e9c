"""Backends and clients of HTTP/2 for a virtual daemon, made with `h2`."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from tests.support.clients.frames import frame
from tests.support.origins.manual_http2 import Fields, Http2Call, Http2Origin, Http2Peer
from tests.support.virtual.backends import Backend
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.network import MemorySocket

GRPC: Fields = [(b"content-type", b"application/grpc"), (b"te", b"trailers")]
MESSAGE = b"\0\0\0\0\2hi"
OK: Fields = [(b"grpc-status", b"0")]
GOAWAY = 7


class Link(Http2Peer):
    """A backend's end of a connection. If it `is_lost`, it drops what arrives. `controls` counts SETTINGS and PINGs."""

    def __init__(self, backend: Http2Backend) -> None:
        super().__init__(backend.origin)
        self.is_lost = False
        self.controls = 0
        self._backend = backend
        self._arriving: deque[bytes] = deque()
        self.h2.receive_data = self._counting(self.h2.receive_data)  # type: ignore[method-assign, assignment]

    def _counting(self, receive: Callable[[bytes], list[events.Event]]) -> Callable[[bytes], list[events.Event]]:
        def counted(data: bytes) -> list[events.Event]:
            found = receive(data)
            self.controls += sum(isinstance(each, events.RemoteSettingsChanged | events.PingReceived) for each in found)
            return found

        return counted

    def data_received(self, data: bytes) -> None:
        self._arriving.append(data)
        asyncio.get_running_loop().call_later(self._backend.round_trip, self._process)

    def _process(self) -> None:
        data, known = self._arriving.popleft(), len(self.calls)
        if not self.is_lost and not self._backend.is_frozen and not self.is_closed:
            super().data_received(data)
            for call in list(self.calls.values())[known:]:
                self._backend.on_call(call)

    def flush(self) -> None:
        if not self._backend.is_frozen:
            super().flush()

    def go_away(self, last: int, code: int) -> None:
        self.write(frame(GOAWAY, 0, 0, last.to_bytes(4, "big") + code.to_bytes(4, "big")))
        self.transport.close()


class Http2Backend:
    """Speaks HTTP/2 at `address`. `on_call` gets each new stream. Health checks must have the type tcp."""

    def __init__(self, virtual: VirtualDaemon, address: str = "10.0.0.1:80") -> None:
        self.origin = Http2Origin()
        self.on_call: Callable[[Http2Call], None] = lambda _: None
        self.round_trip = 0.0
        self.is_frozen = False
        self.links: list[Link] = []
        self.port: Backend = virtual.backend(address)
        self._loop = virtual.loop
        self._opening: set[asyncio.Task[object]] = set()
        self.port.accept = self._accept  # type: ignore[method-assign]

    def _accept(self, sock: MemorySocket, is_check: bool) -> None:
        if not is_check:
            link = Link(self)
            self.links.append(link)
            self._opening.add(self._loop.create_task(self._loop.connect_accepted_socket(lambda: link, sock)))

    @property
    def calls(self) -> list[Http2Call]:
        return self.origin.calls

    @property
    def open_links(self) -> list[Link]:
        return [link for link in self.links if not link.is_closed]

    def close(self) -> None:
        for link in self.links:
            link.transport.abort()


def succeed(call: Http2Call) -> None:
    call.head(200, GRPC[:1])
    call.end(MESSAGE, OK)


def subscribe(call: Http2Call) -> None:
    call.head(200, GRPC[:1])
    call.send(MESSAGE)


@dataclass
class Sent:
    """A client's stream. `fields` has those of the head and the trailers."""

    number: int
    fields: dict[bytes, bytes] = field(default_factory=dict)
    body: bytes = b""
    unsent: bytes = b""
    reset: int | None = None
    done: bool = False

    @property
    def status(self) -> int | None:
        """That of gRPC."""
        return int(self.fields[b"grpc-status"]) if b"grpc-status" in self.fields else None


class Channel:
    """A client's connection, which reads everything at once."""

    def __init__(self, virtual: VirtualDaemon) -> None:
        self._h2 = H2Connection(H2Configuration(client_side=True))
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 2**30})
        self._h2.increment_flow_control_window(2**30)
        self._sent: dict[int, Sent] = {}
        self.peer = virtual.connect()
        self.peer.watch(self._arrived)
        self._flush()

    def call(self, *fields: tuple[bytes, bytes], path: bytes = b"/shop.Orders/Get", body: bytes = MESSAGE) -> Sent:
        number = self._h2.get_next_available_stream_id()
        sent = self._sent[number] = Sent(number, unsent=body)
        pseudo = [(b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"a"), (b":path", path)]
        self._h2.send_headers(number, [*pseudo, *GRPC, *fields])
        self._flush()
        return sent

    def cancel(self, sent: Sent) -> None:
        sent.done = True
        self._h2.reset_stream(sent.number, ErrorCodes.CANCEL)
        self._flush()

    def _flush(self) -> None:
        h2 = self._h2
        for sent in self._sent.values():
            while sent.unsent and not sent.done and (size := min(h2.local_flow_control_window(sent.number), 16384)):
                h2.send_data(sent.number, sent.unsent[:size], end_stream=len(sent.unsent) <= size)
                sent.unsent = sent.unsent[size:]
        self.peer.send(h2.data_to_send())

    def _arrived(self) -> None:
        data, self.peer.buffer = self.peer.buffer, b""
        for event in self._h2.receive_data(data):
            sent = self._sent.get(getattr(event, "stream_id", 0))
            if sent is None:
                continue
            if isinstance(event, events.ResponseReceived | events.TrailersReceived):
                sent.fields.update(event.headers)
            elif isinstance(event, events.DataReceived):
                sent.body += event.data
            elif isinstance(event, events.StreamReset) and not sent.done:
                sent.reset = event.error_code
            sent.done |= isinstance(event, events.StreamEnded | events.StreamReset)
        self._flush()
