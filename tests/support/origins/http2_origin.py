"""A backend that speaks HTTP/2 in clear text, and does on each stream exactly what a test says.

A test takes calls with `next_call` and answers them step by step. Or it gives a script, which runs in a thread for each
call. Everything that waits has a deadline.
"""

import queue
import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes, Settings

from tests.support.clients.frames import GOAWAY, frame
from tests.support.daemons.scripted import PATIENCE

type Field = tuple[str, str]
GRPC: Field = ("content-type", "application/grpc")
ALL_STREAMS = 2**31 - 1  # the last stream of a GOAWAY that only announces the end


def message(content: bytes) -> bytes:
    """A message of gRPC, not compressed."""
    return struct.pack(">BI", 0, len(content)) + content


class Call:
    """One request, as far as it has arrived. `reset_code` is None until the balancer resets the stream."""

    def __init__(self, connection: Connection, number: int, fields: dict[str, str]) -> None:
        self.connection = connection
        self.number = number
        self.fields = fields
        self.body = b""
        self.trailers: dict[str, str] = {}
        self.ended = False
        self.reset_code: int | None = None
        self.sent = 0  # bytes of content

    def wait(self, condition: Callable[[], object]) -> None:
        self.connection.wait(condition)

    def read(self) -> bytes:
        """The whole body."""
        self.wait(lambda: self.ended)
        return self.body

    def head(self, *fields: Field, status: int = 200, end: bool = False) -> Call:
        """Send a head. Without `fields`, it has the content type of gRPC."""
        head = [(":status", str(status)), *(fields or [GRPC])]
        self.connection.do(lambda h2: h2.send_headers(self.number, head, end_stream=end))
        return self

    def send(self, content: bytes) -> Call:
        """Send content, and wait for credit where necessary."""
        while content:
            self.wait(self.credit)
            content = content[self.send_allowed(content) :]
        return self

    def credit(self) -> int:
        with self.connection.changed:
            return self.connection.h2.local_flow_control_window(self.number)

    def send_allowed(self, content: bytes) -> int:
        """Send one frame, with as much of `content` as the credit allows. Return its size."""
        with self.connection.changed:
            part = content[: min(self.credit(), self.connection.h2.max_outbound_frame_size)]
            self.connection.do(lambda h2: h2.send_data(self.number, part))
        self.sent += len(part)
        return len(part)

    def end(self, *trailers: Field) -> None:
        """End the response, with trailers if there are any."""
        if trailers:
            self.connection.do(lambda h2: h2.send_headers(self.number, trailers, end_stream=True))
        else:
            self.connection.do(lambda h2: h2.end_stream(self.number))

    def answer(self, content: bytes = b"") -> None:
        """A successful response with one message."""
        self.head().send(message(content)).end(("grpc-status", "0"))

    def trailers_only(self, status: int, *fields: Field) -> None:
        self.head(GRPC, ("grpc-status", str(status)), *fields, end=True)

    def reset(self, code: int) -> None:
        self.connection.do(lambda h2: h2.reset_stream(self.number, code))


class Connection:
    """One connection from the balancer. `changed` guards `h2` and the calls. `error` is a mistake of the balancer."""

    def __init__(self, origin: Http2Origin, sock: socket.socket) -> None:
        self._origin = origin
        self._sock = sock
        self.changed = threading.Condition()
        self.h2 = H2Connection(H2Configuration(client_side=False, header_encoding="latin-1"))
        self.h2.local_settings = Settings(False, {SettingCodes.MAX_CONCURRENT_STREAMS: origin.max_streams})
        self.calls: dict[int, Call] = {}
        self.pings_sent_back = self.pings = 0
        self.closed = False
        self.error: ProtocolError | None = None

    def wait(self, condition: Callable[[], object]) -> None:
        with self.changed:
            assert self.changed.wait_for(condition, PATIENCE), "the backend waited in vain"

    def do(self, action: Callable[[H2Connection], object]) -> None:
        """Send the frames that `action` makes."""
        with self.changed:
            action(self.h2)
            self._sock.sendall(self.h2.data_to_send())

    def send_raw(self, frames: bytes) -> None:
        """Send frames behind the back of h2, which would refuse them or stop working."""
        with self.changed:
            self._sock.sendall(frames)

    def goaway(self, last: int = ALL_STREAMS, code: int = 0) -> None:
        self.send_raw(frame(GOAWAY, payload=struct.pack(">II", last, code)))

    def ping(self) -> None:
        """Wait for the answer to a PING. After it, the balancer has read all earlier frames."""
        before = self.pings_sent_back
        self.do(lambda h2: h2.ping(bytes(8)))
        self.wait(lambda: self.pings_sent_back > before)

    def close(self) -> None:
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)

    def serve(self) -> None:
        self._origin.may_greet.wait(PATIENCE)
        try:
            self.do(lambda h2: h2.initiate_connection())
            while data := self._sock.recv(256 * 1024):
                with self.changed:
                    for event in self.h2.receive_data(data):
                        self._note(event)
                    self.changed.notify_all()
                    self._sock.sendall(self.h2.data_to_send())
        except ProtocolError as error:
            self.error = error
        except ConnectionError:
            pass  # the balancer aborts the connections that it no longer needs
        finally:
            with self.changed:
                self.closed = True
                self._sock.close()
                self.changed.notify_all()

    def _note(self, event: events.Event) -> None:
        if isinstance(event, events.RequestReceived):
            self.calls[event.stream_id] = call = Call(self, event.stream_id, _texts(event))
            self._origin.arrived(call)
        elif isinstance(event, events.DataReceived):
            self.calls[event.stream_id].body += event.data
            if self._origin.gives_credit:
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, events.TrailersReceived):
            self.calls[event.stream_id].trailers = _texts(event)
        elif isinstance(event, events.StreamEnded):
            self.calls[event.stream_id].ended = True
        elif isinstance(event, events.StreamReset) and event.stream_id in self.calls:
            self.calls[event.stream_id].reset_code = int(event.error_code)
        elif isinstance(event, events.PingAckReceived):
            self.pings_sent_back += 1
        elif isinstance(event, events.PingReceived):
            self.pings += 1


def _texts(event: events.RequestReceived | events.TrailersReceived) -> dict[str, str]:
    return {str(name): str(value) for name, value in event.headers}


def echo(call: Call) -> None:
    """A script that answers with the messages of the request."""
    body = call.read()
    call.head().send(body).end(("grpc-status", "0"))


class Http2Origin:
    """Listens on a free port of the loopback address.

    While `may_greet` is cleared, new connections get no SETTINGS. Without `gives_credit`, uploads stall.
    """

    def __init__(self, script: Callable[[Call], object] | None = None, *, max_streams: int = 1000) -> None:
        self.script = script
        self.max_streams = max_streams
        self.gives_credit = True
        self.may_greet = threading.Event()
        self.may_greet.set()
        self.connections: list[Connection] = []
        self.calls: list[Call] = []
        self._untaken: queue.SimpleQueue[Call] = queue.SimpleQueue()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def next_call(self) -> Call:
        """The oldest call that neither a script nor the test has taken, as soon as its head is there."""
        return self._untaken.get(timeout=PATIENCE)

    def arrived(self, call: Call) -> None:
        self.calls.append(call)
        if self.script is None:
            self._untaken.put(call)
        else:
            threading.Thread(target=self._run, args=(self.script, call), daemon=True).start()

    @staticmethod
    def _run(script: Callable[[Call], object], call: Call) -> None:
        try:
            script(call)
        except OSError, ProtocolError:
            if call.reset_code is None and not call.connection.closed:
                raise

    def _accept(self) -> None:
        with suppress(OSError):  # `close` ends the wait
            while True:
                sock, _ = self._listener.accept()
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                connection = Connection(self, sock)
                self.connections.append(connection)
                threading.Thread(target=connection.serve, daemon=True).start()

    def close(self) -> None:
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for connection in self.connections:
            connection.close()

    def __enter__(self) -> Http2Origin:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()
