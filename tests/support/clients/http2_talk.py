"""A blocking HTTP/2 client. The state machine of `h2` judges every frame of the daemon, and raises if one is wrong.

Everything that waits has a deadline. `Http2Client.ask` makes one exchange; `begin`, `send` and `answer` are its steps,
so that a test can have several streams under way.
"""

import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from types import TracebackType

import h2.config
import h2.connection
import h2.events
import h2.settings

from tests.support.daemons.scripted import PATIENCE

_READ = 256 * 1024


@dataclass
class Answer:
    """What came on a stream so far. `reset` is the error code if the daemon reset the stream, otherwise -1. If the
    response was complete before, the client should only not send the rest of its request.
    """

    status: int = 0
    fields: list[tuple[str, str]] = field(default_factory=list)
    body: bytes = b""
    trailers: list[tuple[str, str]] = field(default_factory=list)
    interim: list[tuple[int, list[tuple[str, str]]]] = field(default_factory=list)
    complete: bool = False
    reset: int = -1

    def field(self, name: str) -> str:
        """The values of a field, joined; "" when it is not there."""
        return ", ".join(value for key, value in self.fields if key == name)


class Http2Client:
    """One connection. `held` are streams that the client does not read: it gives no credit for their content."""

    def __init__(self, sock: socket.socket, *, window: int = 65_535, patience: float = PATIENCE) -> None:
        """`window` is the content that the daemon may send on a stream before the client gives credit."""
        self.sock = sock
        self.patience = patience
        self.answers: dict[int, Answer] = {}
        self.held: set[int] = set()
        self.ended = False
        self.last_stream = -1  # of a GOAWAY
        sock.settimeout(patience)
        self.state = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=True, header_encoding="latin-1", validate_outbound_headers=False)
        )
        self.state.initiate_connection()
        if window != 65_535:
            self.state.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: window})
        self.flush()

    @classmethod
    def connect(cls, address: tuple[str, int], tls: ssl.SSLContext | None = None, name: str = "a") -> Http2Client:
        """A new connection, in clear text or with TLS for the server `name`."""
        sock = socket.create_connection(address, PATIENCE)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            tls.set_alpn_protocols(["h2", "http/1.1"])
            sock = tls.wrap_socket(sock, server_hostname=name)
            assert isinstance(sock, ssl.SSLSocket)
            assert sock.selected_alpn_protocol() == "h2"
        return cls(sock)

    # ---- requests

    def begin(
        self, target: str = "/", *fields: tuple[str, str], method: str = "GET", host: str = "a", end: bool = True
    ) -> int:
        """Send a request's head, and return the number of its stream. With `end`, no content follows."""
        stream = self.state.get_next_available_stream_id()
        scheme = "https" if isinstance(self.sock, ssl.SSLSocket) else "http"
        pseudo = [(":method", method), (":scheme", scheme), (":authority", host), (":path", target)]
        self.state.send_headers(stream, [*pseudo, *fields], end_stream=end)
        self.answers[stream] = Answer()
        self.flush()
        return stream

    def send(self, stream: int, content: bytes = b"", *, end: bool = False) -> bool:
        """Send content as fast as the daemon gives credit. Returns False if the stream ended before all of it."""
        answer = self.answers[stream]
        while content:
            if answer.reset >= 0 or self.ended:
                return False
            room = min(self.state.local_flow_control_window(stream), self.state.max_outbound_frame_size)
            if room <= 0:
                self.more()
                continue
            self.state.send_data(stream, content[:room])
            content = content[room:]
            self.flush()
        if answer.reset >= 0 or self.ended:
            return False
        if end:
            self.state.end_stream(stream)
            self.flush()
        return True

    def send_trailers(self, stream: int, *fields: tuple[str, str]) -> None:
        """End a request with trailer fields."""
        self.state.send_headers(stream, list(fields), end_stream=True)
        self.flush()

    def reset(self, stream: int, code: int = 8) -> None:
        """Give up a request."""
        self.state.reset_stream(stream, code)
        self.flush()

    def ask(
        self, target: str = "/", *fields: tuple[str, str], method: str = "GET", body: bytes = b"", host: str = "a"
    ) -> Answer:
        """One exchange."""
        stream = self.begin(target, *fields, method=method, host=host, end=not body)
        if body:
            self.send(stream, body, end=True)
        return self.answer(stream)

    # ---- responses

    def answer(self, stream: int) -> Answer:
        """Wait until a response is complete or its stream was reset."""
        answer = self.answers[stream]
        self.wait(lambda: answer.complete or answer.reset >= 0)
        return answer

    def head(self, stream: int) -> Answer:
        """Wait for the head of a response."""
        answer = self.answers[stream]
        self.wait(lambda: answer.status > 0 or answer.reset >= 0)
        return answer

    def wait(self, condition: Callable[[], bool]) -> None:
        """Read until `condition()` holds, or the connection ends."""
        until = time.monotonic() + self.patience
        while not condition() and not self.ended:
            assert time.monotonic() < until, f"nothing after {self.patience:g} s: {self.answers}"
            self.more()

    def release(self, stream: int) -> None:
        """Read a stream of `held` again."""
        self.held.discard(stream)
        size = len(self.answers[stream].body)
        if size:
            self.state.increment_flow_control_window(size, stream)
        self.flush()

    def more(self) -> None:
        """Read once, and do what the frames say."""
        try:
            data = self.sock.recv(_READ)
        except ConnectionError:
            data = b""
        if not data:
            self.ended = True
            return
        for event in self.state.receive_data(data):
            self._handle(event)
        self.flush()

    def _handle(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.ConnectionTerminated):
            self.last_stream = event.last_stream_id if event.last_stream_id is not None else -1
            return
        answer = self.answers.get(getattr(event, "stream_id", None) or 0)
        if answer is None:
            return
        if isinstance(event, h2.events.InformationalResponseReceived):
            answer.interim.append(_split(event.headers))
        elif isinstance(event, h2.events.ResponseReceived):
            answer.status, answer.fields = _split(event.headers)
        elif isinstance(event, h2.events.TrailersReceived):
            answer.trailers = _pairs(event.headers)
        elif isinstance(event, h2.events.DataReceived):
            answer.body += event.data or b""
            if event.flow_controlled_length and event.stream_id in self.held:
                self.state.increment_flow_control_window(event.flow_controlled_length)
            elif event.flow_controlled_length:
                self.state.acknowledge_received_data(event.flow_controlled_length, event.stream_id or 0)
        elif isinstance(event, h2.events.StreamEnded):
            answer.complete = True
        elif isinstance(event, h2.events.StreamReset):
            answer.reset = int(event.error_code or 0)

    def flush(self) -> None:
        """Write what `h2` has to send."""
        data = self.state.data_to_send()
        if data:
            try:
                self.sock.sendall(data)
            except ConnectionError:
                self.ended = True

    def close(self) -> None:
        """Close the connection without a GOAWAY."""
        self.sock.close()

    def __enter__(self) -> Http2Client:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()


def _pairs(fields: object) -> list[tuple[str, str]]:
    assert isinstance(fields, list)
    return [(_text(name), _text(value)) for name, value in fields]


def _split(fields: object) -> tuple[int, list[tuple[str, str]]]:
    """The status, and all other fields."""
    (name, status), *others = _pairs(fields)
    assert name == ":status"
    return int(status), others


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode("latin-1")
