"""A client of HTTP/2 in memory, for tests of `balancer.protocols.http2.session`.

`h2` is the client's state machine. It accepts only what a client may accept, so each test also checks the frames that
the session sends.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    InformationalResponseReceived,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from hyperframe.frame import Frame

from balancer.protocols.http2.session import CONNECTION_CREDIT, STREAM_CREDIT, Session

type Events = list[tuple[int, int, bytes | int | None]]
type Fields = list[tuple[bytes, bytes]]

GET: Fields = [(b":method", b"GET"), (b":scheme", b"https"), (b":authority", b"a.example"), (b":path", b"/")]
POST: Fields = [(b":method", b"POST"), *GET[1:]]
MORE_CREDIT = (
    8 * 1024 * 1024
)  # what an upload gets in addition: MORE / SHARE in balancer/protocols/http2/_upload_credit.h


@dataclass(slots=True)
class Response:
    """What a client received on one stream."""

    interim: list[Fields] = field(default_factory=list)
    head: Fields = field(default_factory=list)
    content: bytes = b""
    trailers: Fields = field(default_factory=list)
    ended: bool = False
    reset: int | None = None


def frames_of(data: bytes) -> Iterator[Frame]:
    """Return the frames in `data`."""
    at = 0
    while at < len(data):
        frame, size = Frame.parse_frame_header(memoryview(data)[at : at + 9])
        frame.parse_body(memoryview(data)[at + 9 : at + 9 + size])
        yield frame
        at += 9 + size


class Client:
    """A connection to a session. `events` are the session's events that no call has returned yet."""

    def __init__(
        self,
        streams: int = 100,
        stream_credit: int = STREAM_CREDIT,
        connection_credit: int = CONNECTION_CREDIT,
        head_bytes: int = 65536,
        header_count: int = 100,
    ) -> None:
        self.session = Session(streams, stream_credit, connection_credit, head_bytes, header_count)
        self.h2 = H2Connection(
            H2Configuration(header_encoding=None, validate_outbound_headers=False, normalize_outbound_headers=False)
        )
        self.responses: dict[int, Response] = {}
        self.order: list[int] = []  # the streams of the DATA frames that arrived
        self.end: ConnectionTerminated | None = None
        self.h2.initiate_connection()
        self.talk()

    def send(self) -> Events:
        """Give the session what the client wants to send, in one read. Returns the session's events."""
        return self.session.feed(self.h2.data_to_send())

    def receive(self, most: int = 1 << 20) -> None:
        """Give the client what the session wants to send."""
        while data := self.session.pull(most):
            for event in self.h2.receive_data(data):
                self._note(event)

    def talk(self) -> Events:
        """Let both sides send until they have nothing more to send. Returns the session's events."""
        events: Events = []
        while True:
            data = self.h2.data_to_send()
            events += self.session.feed(data)
            self.receive()
            events += self.session.take_late()
            if not data:
                return events

    def request(self, fields: Fields, end: bool = True) -> int:
        """Open a stream. The session gets the request with the next `send` or `talk`."""
        number = self.h2.get_next_available_stream_id()
        self.h2.send_headers(number, fields, end_stream=end)
        return number

    def _note(self, event: Event) -> None:
        if isinstance(event, ConnectionTerminated):
            self.end = event
            return
        response = self.responses.setdefault(getattr(event, "stream_id", None) or 0, Response())
        if isinstance(event, InformationalResponseReceived):
            response.interim.append(list(event.headers))
        elif isinstance(event, ResponseReceived):
            response.head = list(event.headers)
        elif isinstance(event, DataReceived):
            response.content += event.data
            self.order.append(event.stream_id)
            if event.flow_controlled_length:
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, TrailersReceived):
            response.trailers = list(event.headers)
        elif isinstance(event, StreamEnded):
            response.ended = True
        elif isinstance(event, StreamReset):
            response.reset = event.error_code
