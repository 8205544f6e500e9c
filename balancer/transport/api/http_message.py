"""Requests and responses of the small HTTP server, and the parser for requests.

The parser is strict. If the end of a message is ambiguous, the request is refused with 400 and the connection is closed
(RFC 9112 section 6.3).
"""

import asyncio
import re
from collections import deque
from collections.abc import AsyncIterator, Callable
from http import HTTPStatus

import httptools
import msgspec

from balancer.credentials.rights import NamedCredential
from balancer.errors import BalancerError, ProtocolError
from balancer.protocols.http1.framing import ChunkedDecoder

HEAD_MAX = 16 * 1024  # bytes; the head of a normal API request is much smaller
STREAM_BUFFER_MAX = 64 * 1024  # the server stops reading when more bytes than this wait for the handler

_REASONS = {status.value: status.phrase for status in HTTPStatus}
_DIGITS = re.compile(r"[0-9]{1,10}")
_NOT_ASCII = re.compile(rb"[\x80-\xff]")


class RefusedError(BalancerError):
    """The request cannot be served. The client gets `status`, and the connection is closed."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class BodyStream:
    """The pieces of a request's body, in the order of their arrival, until the body or the connection ends."""

    __slots__ = ("_ended", "_on_taken", "_pieces", "_size", "_wakeup")

    def __init__(self, on_taken: Callable[[], None]) -> None:
        self._pieces: deque[bytes] = deque()
        self._size = 0
        self._ended = False
        self._wakeup: asyncio.Future[None] | None = None
        self._on_taken = on_taken

    @property
    def full(self) -> bool:
        """Whether more than STREAM_BUFFER_MAX bytes are waiting for the handler."""
        return self._size > STREAM_BUFFER_MAX

    def feed(self, piece: bytes) -> None:
        self._pieces.append(piece)
        self._size += len(piece)
        self._wake()

    def end(self) -> None:
        """Mark the end of the body."""
        self._ended = True
        self._wake()

    def __aiter__(self) -> BodyStream:
        return self

    async def __anext__(self) -> bytes:
        while not self._pieces:
            if self._ended:
                raise StopAsyncIteration
            self._wakeup = asyncio.get_running_loop().create_future()
            try:
                await self._wakeup
            finally:
                self._wakeup = None
        piece = self._pieces.popleft()
        self._size -= len(piece)
        self._on_taken()
        return piece

    def _wake(self) -> None:
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)


class Client(msgspec.Struct, frozen=True):
    """The client of a connection. `common_name` comes from its verified certificate, and is "" if there is none.

    `credential` is set with `common_name`, and may have been revoked.
    """

    address: str = ""
    common_name: str = ""
    credential: NamedCredential | None = None
    called: str = ""  # the HOST:PORT to which it has connected
    has_tls: bool = False
    uid: int | None = None  # the account at the other end of a Unix socket


UNKNOWN_CLIENT = Client()


class Request(msgspec.Struct, frozen=True):
    """A request. `target` is exactly as the client sent it.

    The names of header fields are in lower case. Repeated fields are joined by ", ".
    """

    method: str
    target: str
    version: str  # "1.0" or "1.1"
    headers: dict[str, str]
    body: bytes = b""
    # If the server streams this request, the handler reads the body here, and `body` is empty.
    stream: BodyStream | None = None
    client: Client = UNKNOWN_CLIENT

    @property
    def persistent(self) -> bool:
        """Whether the client may send another request on this connection (RFC 9112 section 9.3)."""
        tokens = {token.strip().lower() for token in self.headers.get("connection", "").split(",")}
        return "close" not in tokens if self.version == "1.1" else "keep-alive" in tokens

    @property
    def path(self) -> str:
        """The target without its query, still percent-encoded."""
        return self.target.partition("?")[0]

    @property
    def query(self) -> str:
        """The part after the first question mark, still percent-encoded."""
        return self.target.partition("?")[2]


class Response(msgspec.Struct, frozen=True):
    """A response. Its body is bytes, a tuple of pieces, or an iterator.

    A tuple is a complete body in several pieces. It may be long, so the pieces are not joined. If the body is an
    iterator, each piece is sent at once as one chunk. The iterator's `aclose` method, if it has one, is always called,
    even for a HEAD request or after the client has closed the connection.
    """

    status: int = 200
    body: bytes | tuple[bytes, ...] | AsyncIterator[bytes] = b""
    content_type: str = "text/plain; charset=utf-8"
    headers: tuple[tuple[str, str], ...] = ()
    # True if the request changed nothing, so that the client can repeat it. If memory is short, the server may replace
    # such a response by a refusal.
    repeatable: bool = False


def error_response(status: int, code: str, message: str, headers: tuple[tuple[str, str], ...] = ()) -> Response:
    """Return an error in the form that all our APIs use: {"error": {"code": ..., "message": ...}}."""
    body = msgspec.json.encode({"error": {"code": code, "message": message}}) + b"\n"
    return Response(status, body, "application/json", headers)


def refusal_response(status: int, message: str) -> Response:
    """Return the response to a request that was refused before its handler was called."""
    code = "internal" if status == 500 else HTTPStatus(status).phrase.lower().replace(" ", "_")
    return error_response(status, code, message)


def response_head(response: Response, date: bytes, length: int | None, keep: bool) -> bytes:
    """Return the head of a response. `length` is the length of the body.

    `length` is -1 if the body is sent in chunks, and None if the body ends when the connection is closed.
    """
    lines = [
        f"HTTP/1.1 {response.status} {_REASONS.get(response.status, '')}",
        f"date: {date.decode()}",
        f"content-type: {response.content_type}",
        *[f"{name}: {value}" for name, value in response.headers],
    ]
    if length is not None:
        lines.append("transfer-encoding: chunked" if length < 0 else f"content-length: {length}")
    lines.append("connection: keep-alive" if keep else "connection: close")
    head = "\r\n".join(lines)
    if head.count("\n") != len(lines) - 1 or head.count("\r") != len(lines) - 1:
        raise ValueError("line end in a response field")
    return head.encode("latin-1") + b"\r\n\r\n"


class _Collected(msgspec.Struct):
    """Collects what llhttp reports about a request head."""

    url: bytes = b""
    fields: list[tuple[str, str]] = msgspec.field(default_factory=list)
    complete: bool = False

    def on_url(self, url: bytes) -> None:
        self.url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self.fields.append((name.decode("latin-1").lower(), value.decode("latin-1").strip()))

    def on_headers_complete(self) -> None:
        self.complete = True


def parse_head(head: bytes, client: Client = UNKNOWN_CLIENT) -> tuple[Request, int | None]:
    """Parse a request head. Returns the request and the length of its body, which is None for chunks."""
    collected = _Collected()
    parser = httptools.HttpRequestParser(collected)
    line, end, fields = head.partition(b"\r\n")
    if not line.isascii():  # curl does not encode letters such as umlauts in a query
        line = _NOT_ASCII.sub(lambda found: b"%%%02X" % ord(found[0]), line)
    try:
        parser.feed_data(line + end + fields)
    except httptools.HttpParserUpgrade:
        pass  # do nothing: a server may ignore an upgrade (RFC 9110 section 7.8), and no handler accepts CONNECT
    except httptools.HttpParserError as error:
        raise RefusedError(400, f"not an HTTP/1.1 request: {error}") from None
    version = parser.get_http_version()
    if not collected.complete or version not in ("1.0", "1.1"):
        raise RefusedError(400, "not an HTTP/1.1 request")
    headers: dict[str, str] = {}
    for name, value in collected.fields:
        if name in headers:
            if name in ("host", "content-length", "transfer-encoding"):
                raise RefusedError(400, f"two fields {name}")
            headers[name] = f"{headers[name]}, {value}"
        else:
            headers[name] = value
    if version == "1.1" and "host" not in headers:
        raise RefusedError(400, "no Host field")
    request = Request(
        parser.get_method().decode("ascii"), collected.url.decode("latin-1"), version, headers, client=client
    )
    return request, _body_length(version, headers)


def _body_length(version: str, headers: dict[str, str]) -> int | None:
    """Return the length of the body according to RFC 9112 section 6.3. All ambiguous cases are refused."""
    coding = headers.get("transfer-encoding")
    length = headers.get("content-length")
    if coding is not None:
        if coding.lower() != "chunked" or length is not None or version != "1.1":
            raise RefusedError(400, "a body needs either Transfer-Encoding: chunked (HTTP/1.1) or Content-Length")
        return None
    if length is None:
        return 0
    if not _DIGITS.fullmatch(length):
        raise RefusedError(400, "bad Content-Length")
    return int(length)


class BodyReader:
    """Reads the body of a request from the received data. `length` is None if the body is sent in chunks.

    Chunk extensions are refused, and trailers are ignored. `size_max` is the maximum size of the body in bytes.
    """

    __slots__ = ("_decoder", "_fault", "_left", "_size", "_size_max", "ended")

    def __init__(self, length: int | None, size_max: int | None) -> None:
        self._decoder = ChunkedDecoder(extension_bytes_max=0) if length is None else None
        # The error in the chunks, if there is one. `take` first returns the valid data. The next call raises the error.
        self._fault: RefusedError | None = None
        self._left = length or 0  # the number of remaining bytes; not used for chunks, whose decoder counts them itself
        self._size = 0  # the number of bytes in all chunks so far
        self._size_max = size_max
        self.ended = length == 0
        self._check_size(self._left)

    def take(self, data: bytearray) -> bytes:
        """Remove the next part of the body from `data` and return it. Returns b"" if more data is needed."""
        if self._decoder is not None:
            return self._take_chunks(self._decoder, data)
        payload = bytes(data[: self._left])
        del data[: self._left]
        self._left -= len(payload)
        self.ended = not self._left
        return payload

    def _take_chunks(self, decoder: ChunkedDecoder, data: bytearray) -> bytes:
        if self._fault is not None:
            raise self._fault
        if self.ended:
            return b""
        pieces: list[bytes] = []
        try:
            end = decoder.feed(bytes(data), 0, pieces)
        except ProtocolError as error:
            self._fault = RefusedError(431 if decoder.trailers_too_large else 400, str(error))
            if not pieces:
                raise self._fault from None
        else:
            self.ended = end >= 0
            del data[: end if self.ended else len(data)]
        payload = b"".join(pieces)
        self._size += len(payload)
        self._check_size(self._size + decoder.chunk_left)
        return payload

    def _check_size(self, size: int) -> None:
        if self._size_max is not None and size > self._size_max:
            raise RefusedError(413, f"a request body may have at most {self._size_max} bytes")
