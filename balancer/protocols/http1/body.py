"""The bodies of HTTP/1.1 messages that we receive: where a body ends, and its content without framing.

Hot path for large bodies. Framing is never passed on. The decoders here remove it, and the sending code adds new
framing (RFC 9112 sections 6 and 7). The decoders collect no content, because the caller sends it immediately.
"""

from balancer.errors import BAD_BODY, BAD_RESPONSE_BODY, ProtocolError
from balancer.protocols.http1.framing import ChunkedDecoder, forwardable_trailers
from balancer.protocols.http1.message import CHUNKED, UNTIL_CLOSE, ResponseHead


class Body:
    __slots__ = ("_decoder", "_left")

    def __init__(self, length: int) -> None:
        """`length` is a number of bytes, or negative: CHUNKED or UNTIL_CLOSE."""
        self._left = length
        self._decoder = ChunkedDecoder() if length == CHUNKED else None

    @property
    def chunked(self) -> bool:
        return self._decoder is not None

    def spliceable(self) -> int:
        """Return how many of the next bytes need no decoding and do not end the body."""
        return max(self._left - 1, 0)

    def skip(self, size: int) -> None:
        self._left -= size


class RequestBody(Body):
    """The body of a client's request.

    `first` holds the bytes that arrived together with the head, until they are decoded. `end` is the offset in `first`
    where the body ends, or -1 if the body is longer.
    """

    __slots__ = ("end", "first")

    def __init__(self, length: int, first: bytes) -> None:
        super().__init__(length)
        self.first = first
        self.end = -1

    @property
    def trailers(self) -> bytes:
        """The trailer fields, each ended by CRLF. They are complete when the body has ended."""
        return b"" if self._decoder is None else self._decoder.trailers

    def take_first(self) -> tuple[bytes, int]:
        """Return the content in `first`, and how many bytes of `first` belong to the body. Raises ProtocolError."""
        data, self.first = self.first, b""
        if not data:
            return b"", 0
        content, self.end = self.feed(data)
        return content, len(data) if self.end < 0 else self.end

    def feed(self, data: bytes) -> tuple[bytes, int]:
        """Return the content in `data`, and the offset where the body ends, or -1 if more must arrive.

        Raises ProtocolError(BAD_BODY).
        """
        decoder = self._decoder
        if decoder is not None:
            pieces: list[bytes] = []
            end = decoder.feed(data, 0, pieces)
            return (pieces[0] if len(pieces) == 1 else b"".join(pieces)), end
        left = self._left
        if len(data) < left:
            self._left = left - len(data)
            return data, -1
        self._left = 0
        return data[:left], left


class ResponseBody(Body):
    """The body of a backend's response. `before_error` is the content that a failed `feed` had already decoded."""

    __slots__ = ("before_error", "head", "until_close")

    def __init__(self, head: ResponseHead) -> None:
        super().__init__(head.length)
        self.head = head
        self.before_error = b""
        self.until_close = head.length == UNTIL_CLOSE

    @property
    def trailers(self) -> bytes:
        """The trailer fields that may be passed on, each ended by CRLF. They are complete when the body has ended."""
        trailers = b"" if self._decoder is None else self._decoder.trailers
        return forwardable_trailers(trailers, self.head.nominated) if trailers else b""

    def feed(self, data: bytes, start: int) -> tuple[bytes, int]:
        """Return the content in `data[start:]`, and the offset where the body ends, or -1 if more must arrive.

        Raises ProtocolError(BAD_RESPONSE_BODY).
        """
        decoder = self._decoder
        if decoder is not None:
            return self._chunks(decoder, data, start)
        if self.until_close:
            return (data[start:] if start else data), -1
        size = len(data) - start
        left = self._left
        if size < left:
            self._left = left - size
            return (data[start:] if start else data), -1
        self._left = 0
        end = start + left
        return data[start:end], end

    def _chunks(self, decoder: ChunkedDecoder, data: bytes, start: int) -> tuple[bytes, int]:
        pieces: list[bytes] = []
        try:
            end = decoder.feed(data, start, pieces)
        except ProtocolError as error:
            self.before_error = b"".join(pieces)
            if error.outcome is BAD_BODY:
                raise ProtocolError(BAD_RESPONSE_BODY, error.detail) from None
            raise
        return (pieces[0] if len(pieces) == 1 else b"".join(pieces)), end
