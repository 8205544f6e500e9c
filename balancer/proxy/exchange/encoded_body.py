"""Re-encodes the body of a backend's response for the client. Usually, this means compression.

If the whole body has already arrived, this module usually compresses it and sends it at once. Otherwise an
`EncodedBody` does this piece by piece. While a piece waits for its compression, reading from the backend pauses.

Invariant: if the backend's body is incomplete, the client gets what has arrived, and can see that the rest is missing.
"""

from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import COMPLETED, ENCODING_FAILED, Outcome, Source
from balancer.protocols.compression.codings import Encoder
from balancer.protocols.http1.message import CHUNKED
from balancer.proxy.upstream.stream import ResponseSink

if TYPE_CHECKING:
    from balancer.proxy.exchange.encoded_response import EncodedResponse
    from balancer.proxy.exchange.exchange import Exchange

# If the length of a body is known, at least this number of bytes is compressed together. Smaller pieces take more time,
# and the result is larger. A shorter body is sent in one write.
PIECE_BYTES: Final = 64 * 1024


def send_whole(exchange: Exchange, response: EncodedResponse, content: bytes, trailers: bytes) -> None:
    """Send a response that has arrived at once."""
    coding = response.coding
    if coding is None or len(content) <= coding.small_bytes or exchange.server.encoding_turns.take(len(content)):
        out = content if coding is None else coding.encode(content)
        trailers = response.trailers(trailers)
        exchange.downstream.send_head(response.head(CHUNKED if trailers else len(out)), None, out, True, trailers)
        exchange.complete(monotonic(), True)
    else:
        EncodedBody(exchange, response).end(content, trailers, whole=True)


class EncodedBody(ResponseSink):
    """Sends a body that arrives in parts, or that is too long to be compressed at once."""

    __slots__ = (
        "_encoder",
        "_ended",
        "_exchange",
        "_failure",
        "_head_sent",
        "_last",
        "_least",
        "_piece",
        "_response",
        "_size",
        "_trailers",
        "_waiting",
    )

    def __init__(self, exchange: Exchange, response: EncodedResponse) -> None:
        self._exchange = exchange
        self._trailers = b""
        self._response = response
        # A body with a known length is no live stream, so small parts may be collected before they are sent.
        self._least = 0 if response.coding is None or response.length < 0 else PIECE_BYTES
        self._encoder: Encoder | None = None
        self._head_sent = False
        self._ended = False  # the backend has sent the whole body
        self._failure: Outcome | None = None  # why the backend sends nothing more
        self._piece: bytes | None = None  # the piece that is being compressed, or that waits for compression
        self._last = False  # whether the body ends with this piece
        self._waiting: list[bytes] = []  # content for the next piece
        self._size = 0  # bytes in `_waiting`

    def begin(self, content: bytes) -> None:
        """Send the first part of the body. A short body is held back until it is complete, so that the head can contain
        its length.
        """
        is_short = 0 <= self._response.length <= self._least
        if not is_short and (self._least or not content):
            self._send(b"")
        self._add(content, ended=False)

    def on_data(self, content: bytes) -> None:
        self._add(content, ended=False)

    def on_end(self, content: bytes, trailers: bytes) -> None:
        self.end(content, trailers, whole=False)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        if outcome.source is not Source.UPSTREAM:
            self._exchange.break_off(outcome)
            return
        self._failure = outcome
        self._least = 0
        if self._piece is None:
            self._go_on()

    def end(self, content: bytes, trailers: bytes, *, whole: bool) -> None:
        """Free the backend, although the client may still wait. `whole` is as in `Dispatch.complete`."""
        self._trailers = self._response.trailers(trailers)
        self._exchange.dispatch.complete(monotonic(), whole)
        self._add(content, ended=True)

    def _add(self, content: bytes, *, ended: bool) -> None:
        self._ended = ended
        self._waiting.append(content)
        self._size += len(content)
        if self._piece is None:
            self._go_on()
        elif not ended:
            self._exchange.attempt.pause()  # reading may have resumed because the client caught up

    # Compression, piece by piece.

    def _go_on(self) -> None:
        """Compress the next piece, or wait until there is enough content for it."""
        if self._ended or self._size > self._least:
            self._next_piece()
        elif self._failure is not None:
            self._send(b"")  # the head of a short body may still be held back
            self._exchange.break_off(self._failure)
        else:
            self._exchange.attempt.resume()

    def _next_piece(self) -> None:
        piece = self._piece = b"".join(self._waiting)
        self._waiting.clear()
        self._size = 0
        self._last = self._ended
        turns = self._exchange.server.encoding_turns
        coding = self._response.coding
        is_whole = self._last and self._encoder is None
        if coding is None or (is_whole and len(piece) <= coding.small_bytes) or turns.take(len(piece)):
            self.encoded(self.encode())
            return
        if not self._ended:
            self._exchange.attempt.pause()
        turns.later(self, len(piece))

    @property
    def wanted(self) -> bool:
        """Whether the client still waits for the response."""
        return self._exchange.outcome is COMPLETED

    def encode(self) -> bytes:
        """Return the compressed piece. A thread may call this."""
        piece, coding = self._piece, self._response.coding
        assert piece is not None
        if coding is None:
            return piece
        if self._encoder is None:
            if self._last:
                return coding.encode(piece)
            self._encoder = coding.encoder(self._response.length)
        return self._encoder.end(piece) if self._last else self._encoder.add(piece)

    def encoded(self, out: bytes) -> None:
        """Send `out`, the result of `encode`."""
        self._piece = None
        self._send(out)
        if self._last:
            self._exchange.flush(monotonic())
        else:
            self._go_on()

    def spoiled(self) -> None:
        """Called when `encode` has raised an exception, for example because there is no memory."""
        self._exchange.fail(ENCODING_FAILED)

    def _send(self, out: bytes) -> None:
        response, downstream = self._response, self._exchange.downstream
        if not self._head_sent:
            self._head_sent = True
            trailers = self._trailers if self._last else b""
            head = response.head(len(out) if self._last and not trailers else CHUNKED)
            downstream.send_head(head, None, out, self._last, trailers)
        elif self._last:
            downstream.end_body(out, self._trailers)
        elif out:
            downstream.send_body(out)
