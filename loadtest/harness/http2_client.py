"""A client of HTTP/2 that sends GET requests or calls of gRPC, several at a time, and waits for all responses."""

import socket
from collections.abc import Sequence

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, ResponseReceived, StreamEnded, StreamReset, TrailersReceived

from loadtest.harness.processes import RunError

_CREDIT = 2**30  # bytes; no load has so many, so this client sends no WINDOW_UPDATE
_READ = 65536

type Fields = Sequence[tuple[str, str]]


class Http2Client:
    """One connection. `fields` are those of each request, in lower case and without `:method` and `:path`."""

    def __init__(self, connected: socket.socket, fields: Fields) -> None:
        self.socket = connected
        self.trailers: list[tuple[bytes, bytes]] = []  # of the last response that had some
        self._fields = fields
        self._state = H2Connection(H2Configuration(client_side=True))
        self._state.initiate_connection()
        self._state.update_settings({4: _CREDIT})  # SETTINGS_INITIAL_WINDOW_SIZE, for the content of each stream
        self._state.increment_flow_control_window(_CREDIT)

    def send(self, target: str, requests: int = 1) -> None:
        """Send so many requests in one write."""
        self.send_heads([[(":method", "GET"), (":path", target), *self._fields]] * requests)

    def send_heads(self, heads: Sequence[Fields]) -> None:
        """Send requests with exactly these fields in one write."""
        for head in heads:
            self._state.send_headers(self._state.get_next_available_stream_id(), head, end_stream=True)
        self.socket.sendall(self._state.data_to_send())

    def call(self, target: str, message: bytes, *, end: bool = True) -> None:
        stream = self._state.get_next_available_stream_id()
        self._state.send_headers(stream, [(":method", "POST"), (":path", target), *self._fields])
        self._state.send_data(stream, message, end_stream=end)
        self.socket.sendall(self._state.data_to_send())

    def receive(self, responses: int = 1) -> bytes:
        """Return the content of so many responses, joined. Raises RunError when one is not a 200."""
        pieces: list[bytes] = []
        while responses:
            data = self.socket.recv(_READ)
            if not data:
                raise RunError("a connection of HTTP/2 was closed inside an answer")
            for event in self._state.receive_data(data):
                if isinstance(event, ResponseReceived) and dict(event.headers).get(b":status") != b"200":
                    raise RunError(f"a request over HTTP/2 was answered with {event.headers}")
                if isinstance(event, StreamReset):
                    raise RunError(f"a stream was reset with code {event.error_code}")
                if isinstance(event, DataReceived):
                    pieces.append(event.data)
                elif isinstance(event, TrailersReceived):
                    self.trailers = [(bytes(name), bytes(value)) for name, value in event.headers]
                elif isinstance(event, StreamEnded):
                    responses -= 1
        return b"".join(pieces)
