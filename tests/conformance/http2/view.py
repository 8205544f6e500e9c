"""Reads the frames that a server sent, and sorts them by stream."""

from dataclasses import dataclass, field

import hpack
from hyperframe.exceptions import HyperframeError
from hyperframe.frame import (
    ContinuationFrame,
    DataFrame,
    Frame,
    GoAwayFrame,
    HeadersFrame,
    RstStreamFrame,
    SettingsFrame,
)

FRAME_SIZE = 16_384
"""The maximum size of a frame in bytes. No case allows the server to send larger frames (RFC 9113 section 4.2)."""


@dataclass
class StreamView:
    """What the server sent on one stream."""

    heads: list[list[tuple[bytes, bytes]]] = field(default_factory=list)  # interim heads, the final head, trailers
    content: bytes = b""
    ended: bool = False  # by END_STREAM
    reset: int | None = None  # the error code of RST_STREAM

    @property
    def over(self) -> bool:
        """Whether the stream has ended, so that nothing more can follow."""
        return self.ended or self.reset is not None

    @property
    def interim(self) -> list[int]:
        """The statuses of interim responses."""
        return [status(head) for head in self.heads if 100 <= status(head) < 200]

    @property
    def final(self) -> list[tuple[bytes, bytes]]:
        """The head of the final response, or nothing."""
        return next((head for head in self.heads if status(head) >= 200), [])

    @property
    def trailers(self) -> list[tuple[bytes, bytes]]:
        """Fields after the content."""
        return self.heads[-1] if self.heads and not status(self.heads[-1]) else []


def status(head: list[tuple[bytes, bytes]]) -> int:
    """The status of a head, or 0 for trailers."""
    return int(dict(head).get(b":status", b"0"))


class ServerView:
    """Everything that the server sent on a connection. Each call of `read` continues where the last call stopped."""

    def __init__(self) -> None:
        self.streams: dict[int, StreamView] = {}
        self.settings = False
        self.goaway: int | None = None  # the last code
        self.frames: list[bytes] = []
        self.faults: list[str] = []  # errors of the server that a client would refuse
        self._at = 0
        self._decoder = hpack.Decoder()
        self._block = b""
        self._ends = False  # whether the stream ends with the current header block

    def stream(self, number: int) -> StreamView:
        """Return what the server has sent on a stream so far."""
        return self.streams.setdefault(number, StreamView())

    def read(self, received: bytes | bytearray) -> ServerView:
        """Read the frames that have arrived completely. `received` has all bytes of the connection so far."""
        while len(received) - self._at >= 9:
            length = int.from_bytes(received[self._at : self._at + 3], "big")
            end = self._at + 9 + length
            if len(received) < end:
                break
            raw = bytes(received[self._at : end])
            self._at = end
            self.frames.append(raw)
            try:
                read, _ = Frame.parse_frame_header(memoryview(raw[:9]))
                read.parse_body(memoryview(raw[9:]))
                self._take(read, length)
            except (HyperframeError, hpack.HPACKError, ValueError) as error:
                self.faults.append(f"{type(error).__name__} in a frame of type {raw[3]}")
        return self

    def _take(self, read: Frame, length: int) -> None:
        if not self.settings and not isinstance(read, SettingsFrame):
            self.faults.append("the first frame is not SETTINGS")
        if length > FRAME_SIZE:
            self.faults.append(f"a frame is longer than {FRAME_SIZE} bytes")
        if isinstance(read, SettingsFrame):
            self.settings = True
        elif isinstance(read, GoAwayFrame):
            self.goaway = read.error_code
        elif isinstance(read, RstStreamFrame):
            self.stream(read.stream_id).reset = read.error_code
        elif isinstance(read, DataFrame | HeadersFrame | ContinuationFrame):
            self._message(read)

    def _message(self, read: Frame) -> None:
        stream = self.stream(read.stream_id)
        if stream.over:
            self.faults.append(f"a frame follows the end of stream {read.stream_id}")
        self._ends = self._ends or "END_STREAM" in read.flags
        if isinstance(read, DataFrame):
            stream.content += read.data
            if not stream.final:
                self.faults.append("DATA comes before the head")
        else:
            self._block += getattr(read, "data", b"")
            if "END_HEADERS" not in read.flags:
                return
            head = self._decoder.decode(self._block, raw=True)
            self._block = b""
            stream.heads.append([(bytes(field[0]), bytes(field[1])) for field in head])
        stream.ended, self._ends = self._ends, False
