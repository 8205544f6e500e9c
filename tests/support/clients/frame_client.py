"""An HTTP/2 client that sends exactly the frames that a test wants, also wrong ones and far too many."""

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from types import TracebackType
from typing import Final, NamedTuple

from hpack import Decoder, Encoder

from tests.support.clients.frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)
from tests.support.daemons.scripted import CutError, Talk
from tests.support.network.readable import is_readable

INITIAL_WINDOW_SIZE = 4
NO_ERROR, CANCEL, ENHANCE_YOUR_CALM = 0, 8, 11


_GOAWAY: Final = b"\0\0\x08" + struct.pack(">BBI", GOAWAY, 0, 0)


class Frame(NamedTuple):
    """One frame of the other side."""

    kind: int
    flags: int
    stream: int
    payload: bytes


def reset(stream: int, code: int = CANCEL) -> bytes:
    """A RST_STREAM frame."""
    return frame(RST_STREAM, 0, stream, struct.pack(">I", code))


def credit(stream: int, size: int) -> bytes:
    """A WINDOW_UPDATE frame."""
    return frame(WINDOW_UPDATE, 0, stream, struct.pack(">I", size))


class FrameClient:
    """A connection that has sent its preface. `window` is the initial credit for each answer."""

    def __init__(self, talk: Talk, window: int = 65_535) -> None:
        self.talk = talk
        self.encoder = Encoder()
        self.reset_streams: set[int] = set()  # the streams that the daemon has reset so far
        self._decoder = Decoder()
        self._credit = 65_535  # bytes of content that the server takes from all our streams together
        if talk.sock.family != socket.AF_UNIX:
            talk.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.talk.send(PREFACE + frame(SETTINGS, payload=struct.pack(">HI", INITIAL_WINDOW_SIZE, window)))

    def send(self, data: bytes) -> FrameClient:
        self.talk.send(data)
        return self

    def head(self, path: str = "/", *fields: tuple[str, str], method: str = "GET") -> bytes:
        """A compressed request head. Send it, since later heads refer to it."""
        all_fields = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "a"), *fields]
        encoded: bytes = self.encoder.encode(all_fields, huffman=False)
        return encoded

    def request(self, stream: int, path: str = "/", *fields: tuple[str, str], method: str = "GET") -> bytes:
        """The frame of a request; without END_STREAM unless it is a GET."""
        end = END_STREAM if method == "GET" else 0
        return frame(HEADERS, END_HEADERS | end, stream, self.head(path, *fields, method=method))

    def next(self) -> Frame:
        """The next frame, whichever it is."""
        head = self.talk.exactly(9)
        kind, flags, stream = struct.unpack(">BBI", head[3:])
        payload = self.talk.exactly(int.from_bytes(head[:3], "big"))
        if kind == WINDOW_UPDATE and stream == 0:
            self._credit += int.from_bytes(payload, "big")
        if kind == RST_STREAM:
            self.reset_streams.add(stream)
        return Frame(kind, flags, stream, payload)

    def frames(self) -> Iterator[Frame]:
        """All frames until the connection ends."""
        with suppress(CutError, OSError):
            while True:
                yield self.next()

    def upload(self, stream: int, content: bytes, flags: int = 0) -> None:
        """Send a part of a request's content as soon as the connection has credit for it."""
        while self._credit < len(content):
            self.next()
        self._credit -= len(content)
        self.send(frame(DATA, flags, stream, content))

    def until(self, kind: int, stream: int = 0) -> Frame:
        """The next frame of this kind on this stream. Others are dropped, and so are their heads."""
        while True:
            found = self.next()
            if found.kind == HEADERS:
                self._decoder.decode(found.payload)
            if (found.kind, found.stream) == (kind, stream) and not (kind == SETTINGS and found.flags & ACK):
                return found

    def answer(self, stream: int) -> tuple[int, bytes]:
        """Status and content of an answer. Gives credit for what arrives."""
        status, content = 0, b""
        while True:
            found = self.next()
            if found.kind == HEADERS:
                fields = {str(name): str(value) for name, value in self._decoder.decode(found.payload)}
                if found.stream == stream:
                    status = int(fields.get(":status", status))
            elif found.kind == DATA and found.payload:
                self.send(credit(0, len(found.payload)))
                if found.stream == stream:
                    content += found.payload
                    if not found.flags & END_STREAM:
                        self.send(credit(stream, len(found.payload)))
            elif found.kind == GOAWAY or (found.kind == RST_STREAM and found.stream == stream):
                raise AssertionError(f"no answer on stream {stream}: {found}")
            if found.stream == stream and found.flags & END_STREAM and found.kind in (HEADERS, DATA):
                return status, content

    def ask(self, stream: int, path: str = "/") -> tuple[int, bytes]:
        """A request and its answer."""
        return self.send(self.request(stream, path)).answer(stream)

    def end_code(self) -> int:
        """The error code with which the server ends the connection, or -1 if it names none."""
        code = -1
        for found in self.frames():
            if found.kind == GOAWAY:
                code = struct.unpack(">I", found.payload[4:8])[0]
                if code != NO_ERROR:
                    break
        return code

    def flood(self, data: bytes, times: int = 100_000) -> int:
        """Send `data` again and again, until the server ends the connection. Returns the code as `end_code`."""
        sent = 0
        with suppress(OSError):
            while sent < times and _GOAWAY not in self.talk.buffer:
                self.send(data)
                sent += 1
                if is_readable(self.talk.sock, 0):
                    self.talk.more()
        return self.end_code()

    def close(self) -> None:
        with suppress(OSError):
            self.talk.sock.shutdown(socket.SHUT_RDWR)
        self.talk.close()

    def __enter__(self) -> FrameClient:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()
