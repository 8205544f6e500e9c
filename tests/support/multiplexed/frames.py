"""A small protocol with many streams on one connection. Only the tests speak it.

A frame has a kind, the number of its stream, and a payload. Each side of a stream sends HEAD, DATA and END, in this
order. It may send WINDOW_SIZE bytes of DATA, and more when the other side grants them. So nobody ever needs to stop
reading the connection.
"""

import asyncio
import struct
from enum import IntEnum
from typing import cast

WINDOW_SIZE = 64 * 1024
_PREFIX = struct.Struct(">BII")


class Frame(IntEnum):
    HEAD = 0  # a head in the syntax of HTTP/1.1, without Transfer-Encoding
    DATA = 1
    END = 2  # the trailers
    WHOLE = 3  # a head, and after it the whole body
    WINDOW = 4  # the number of further bytes that may be sent, in decimal
    RESET = 5
    REFUSED = 6  # the backend has not processed the request


class Peer(asyncio.Protocol):
    """One end of a connection."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._unread = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        unread = self._unread
        unread += data
        while len(unread) >= _PREFIX.size:
            kind, number, size = _PREFIX.unpack_from(unread)
            end = _PREFIX.size + size
            if len(unread) < end:
                return
            payload = bytes(unread[_PREFIX.size : end])
            del unread[:end]
            self.frame_received(Frame(kind), number, payload)

    def frame_received(self, kind: Frame, number: int, payload: bytes) -> None:
        raise NotImplementedError

    def send(self, kind: Frame, number: int, payload: bytes = b"") -> None:
        if not self.transport.is_closing():
            self.transport.write(_PREFIX.pack(kind, number, len(payload)) + payload)


class Flow:
    """The windows of one stream at one peer. `waiting` is the content that the other side has not granted yet."""

    def __init__(self, peer: Peer, number: int) -> None:
        self._peer, self._number = peer, number
        self._window = WINDOW_SIZE
        self._owed = 0
        self._trailers: bytes | None = None
        self.waiting = bytearray()
        self.has_ended = False  # END is sent

    def send(self, kind: Frame, payload: bytes = b"") -> None:
        """Send a frame that needs no window."""
        self._peer.send(kind, self._number, payload)

    def put(self, content: bytes, trailers: bytes | None = None) -> None:
        """Send content as soon as the window allows. With `trailers`, END follows it."""
        self.waiting += content
        self._trailers = trailers
        self._flush()

    def widen(self, payload: bytes) -> None:
        self._window += int(payload)
        self._flush()

    def _flush(self) -> None:
        size = min(self._window, len(self.waiting))
        if size:
            self.send(Frame.DATA, bytes(self.waiting[:size]))
            del self.waiting[:size]
            self._window -= size
        if self._trailers is not None and not self.waiting and not self.has_ended:
            self.has_ended = True
            self.send(Frame.END, self._trailers)

    def received(self, size: int) -> None:
        self._owed += size

    def grant(self) -> None:
        """Let the other side send as much again as was received."""
        if self._owed:
            self.send(Frame.WINDOW, b"%d" % self._owed)
            self._owed = 0
