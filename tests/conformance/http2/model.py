"""The parts of an HTTP/2 case: the frames of the client, the script of the origin, and what the client and the origin
must get.

The origin speaks HTTP/1.1. So `Forwarded` and `Partial` are the same classes as in cases of HTTP/1.1.
"""

from dataclasses import dataclass

from tests.conformance.model import AwaitOrigin, Finish, Forwarded, Partial, Reset, Send, Upstream
from tests.support.origins.raw_origin import Reply


@dataclass(frozen=True, slots=True)
class AwaitSettings:
    """The client waits for the server's SETTINGS frame."""


@dataclass(frozen=True, slots=True)
class AwaitContent:
    """The client waits until it has the head of a response and `size` bytes of the content."""

    stream: int = 1
    size: int = 0


@dataclass(frozen=True, slots=True)
class AwaitEnd:
    """The client waits until the server has ended a stream."""

    stream: int = 1


type Step = Send | AwaitOrigin | AwaitSettings | AwaitContent | AwaitEnd | Finish | Reset


@dataclass(frozen=True, slots=True)
class Response:
    """A response of the origin that the client must get completely."""

    stream: int = 1
    status: int = 200
    fields: tuple[tuple[bytes, bytes], ...] = ()  # it must have these fields, and may have others
    absent: frozenset[bytes] = frozenset()
    body: bytes = b"ok"
    trailers: tuple[tuple[bytes, bytes], ...] = ()
    interim: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Refusal:
    """A response of the proxy itself, with one of these statuses."""

    statuses: tuple[int, ...]
    stream: int = 1


@dataclass(frozen=True, slots=True)
class CutResponse:
    """A response of the origin that was not complete. The proxy resets the stream with one of these codes, or answers
    502 if it has sent nothing yet.
    """

    codes: tuple[int, ...]
    stream: int = 1


@dataclass(frozen=True, slots=True)
class StreamError:
    """The proxy resets the stream with one of these codes, and the connection continues.

    RFC 9113 section 8.1.1 also allows a response with one of `statuses`. `or_fault`: the proxy may end the connection.
    Both depend on the version of libnghttp2.
    """

    codes: tuple[int, ...]
    stream: int = 1
    statuses: tuple[int, ...] = ()
    or_fault: bool = False


@dataclass(frozen=True, slots=True)
class ConnectionFault:
    """The proxy ends the connection after a GOAWAY frame with one of these codes."""

    codes: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Sent:
    """The proxy sends exactly this frame."""

    frame: bytes


type Result = Response | CutResponse | Refusal | StreamError | ConnectionFault | Sent


@dataclass(frozen=True, slots=True)
class Http2Case:
    """One case. Attributes that `Case` also has mean the same here.

    - `probed`: whether the client sends one more request at the end. False if it has closed or limited the connection.
    - `raced`: True if an error follows directly after a valid request, so that the request may reach the origin or not
    """

    name: str
    rows: tuple[str, ...]
    steps: tuple[Step, ...]
    forwarded: tuple[Forwarded | Partial, ...]
    results: tuple[Result, ...]
    script: tuple[Reply, ...] = ()
    upstream: Upstream = "any"
    variant: str = "http2"
    tls: bool = True
    splits: bool = True
    probed: bool = True
    raced: bool = False
    compared: frozenset[bytes] = frozenset()
    note: str = ""

    @property
    def request_bytes(self) -> int:
        """The number of bytes that the client sends."""
        return sum(len(step.data) for step in self.steps if isinstance(step, Send))

    @property
    def reply_bytes(self) -> int:
        """The number of bytes that the origin sends."""
        return sum(len(reply.data) for reply in self.script)

    @property
    def ends(self) -> bool:
        """Whether the connection must end."""
        return any(isinstance(result, ConnectionFault) for result in self.results)
