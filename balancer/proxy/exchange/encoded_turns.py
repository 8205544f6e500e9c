"""Shares the time for compression among the responses of one worker, so that the event loop stays responsive.

In one turn of the event loop, at most TURN_BYTES are compressed. Once this budget is used up, small pieces wait for a
later turn, because waiting costs less than using a thread. Large pieces are compressed in a thread. Each response has
at most one waiting piece, so the number of connections limits the number of waiting pieces.

Small whole bodies do not come here: see `Coding.small_bytes`.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Protocol
from weakref import WeakSet

TURN_BYTES = 16 * 1024  # zlib needs 0.4 ms for this number of bytes, and Brotli 0.5 ms
# Each thread sometimes makes the event loop wait for Python's global lock. One thread is enough, because there is
# usually one worker for each core.
THREADS = 1
# An encoder takes about 1 MiB, and one connection of HTTP/2 or HTTP/3 can ask for 100. Above this number, their large
# responses are sent uncompressed, as with `maxzlibmem` of HAProxy.
ENCODERS = 256


class Piece(Protocol):
    """Bytes that wait for their compression: a part of a response, or a body in the cache."""

    @property
    def wanted(self) -> bool:
        """Whether the result is still needed."""

    def encode(self) -> bytes:
        """Return the compressed bytes. A thread may call this."""

    def encoded(self, out: bytes) -> None:
        """Take the result of `encode`."""

    def spoiled(self) -> None:
        """Called when `encode` has raised an exception."""


class Reservation:
    """Room for one encoder, as long as this object exists. Compiled classes allow no weak references."""

    __slots__ = ("__weakref__",)


class EncodingTurns:
    __slots__ = ("_busy", "_encoding", "_large", "_left", "_loop", "_planned", "_small", "_threads")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._left = TURN_BYTES
        self._planned = False
        self._small: deque[tuple[Piece, int]] = deque()
        self._large: deque[Piece] = deque()
        self._threads: ThreadPoolExecutor | None = None
        self._busy = 0
        self._encoding: WeakSet[Reservation] = WeakSet()

    def reserve_encoder(self) -> Reservation | None:
        """Return None if there is no room for another encoder."""
        if len(self._encoding) >= ENCODERS:
            return None
        reservation = Reservation()
        self._encoding.add(reservation)
        return reservation

    def take(self, size: int) -> bool:
        """Whether the caller may compress `size` bytes now. If not, the caller must call `later`."""
        if size > self._left or self._small:
            return False
        self._left -= size
        self._plan()
        return True

    def later(self, piece: Piece, size: int) -> None:
        """Compress `piece` as soon as possible."""
        if size > TURN_BYTES:
            self._large.append(piece)
            self._start()
        else:
            self._small.append((piece, size))
            self._plan()

    def _plan(self) -> None:
        if not self._planned:
            self._planned = True
            self._loop.call_soon(self._next_turn)

    def _next_turn(self) -> None:
        self._planned = False
        self._left = TURN_BYTES
        small = self._small
        while small and small[0][1] <= self._left:
            piece, size = small.popleft()
            if piece.wanted:
                self._left -= size
                self._plan()
                _finish(piece, piece.encode)
        if small:
            self._plan()

    def _start(self) -> None:
        while self._large and self._busy < THREADS:
            piece = self._large.popleft()
            if piece.wanted:
                self._busy += 1
                if self._threads is None:
                    self._threads = ThreadPoolExecutor(THREADS, "compression")
                self._loop.run_in_executor(self._threads, piece.encode).add_done_callback(partial(self._done, piece))

    def _done(self, piece: Piece, result: asyncio.Future[bytes]) -> None:
        self._busy -= 1
        self._start()
        if piece.wanted:
            _finish(piece, result.result)


def _finish(piece: Piece, encode: Callable[[], bytes]) -> None:
    """Give `piece` the result of `encode`. If `encode` raises, the response ends and the exception is logged."""
    out = None
    try:
        out = encode()
    finally:
        if out is None:
            piece.spoiled()
    piece.encoded(out)
