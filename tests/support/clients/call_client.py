"""A client of gRPC that shows the frames of each response, because their form matters to real clients."""

import struct
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.support.clients.frame_client import INITIAL_WINDOW_SIZE, Frame, FrameClient, credit, reset
from tests.support.clients.frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)
from tests.support.daemons.scripted import Talk

_FRAME = 16 * 1024


@dataclass
class Reply:
    """What has arrived on a stream. `heads` has the head and the trailers. Without `reads`, we give no credit."""

    number: int
    heads: list[dict[str, str]] = field(default_factory=list)
    body: bytes = b""
    kinds: list[int] = field(default_factory=list)  # of all frames but WINDOW_UPDATE
    ended: bool = False
    reset_code: int | None = None
    reads: bool = True
    credit: int = 0  # for the request

    @property
    def status(self) -> int | None:
        """The status of gRPC, which counts only in the frame that ends the response."""
        return int(self.heads[-1]["grpc-status"]) if self.ended and "grpc-status" in self.heads[-1] else None


class CallClient(FrameClient):
    """Frames are read only while a method waits. `goaways` has the last stream and the code of each GOAWAY."""

    def __init__(self, talk: Talk) -> None:
        self._batch: list[bytes] | None = None
        super().__init__(talk)
        self.replies: dict[int, Reply] = {}
        self.goaways: list[tuple[int, int]] = []
        self.pings_sent_back = 0
        self._window = 65_535  # the credit of a new request
        self.ping()  # the settings precede its answer

    def begin(self, *fields: tuple[str, str], path: str = "/test.Service/Method") -> Reply:
        """Send the head of a call."""
        reply = Reply(2 * len(self.replies) + 1, credit=self._window)
        self.replies[reply.number] = reply
        head = self.head(path, ("content-type", "application/grpc"), ("te", "trailers"), *fields, method="POST")
        self.send(frame(HEADERS, END_HEADERS, reply.number, head))
        return reply

    def write(self, reply: Reply, content: bytes, *, end: bool = False) -> None:
        """Send a part of the request, as far as the stream stays open."""
        for at in range(0, len(content) or 1, _FRAME):
            part = content[at : at + _FRAME]
            while min(reply.credit, self._credit) < len(part) and reply.reset_code is None:
                self._read()
            if reply.reset_code is None:
                reply.credit -= len(part)
                self.upload(reply.number, part, END_STREAM if end and at + _FRAME >= len(content) else 0)

    def call(self, content: bytes, *fields: tuple[str, str], path: str = "/test.Service/Method") -> Reply:
        """Send a whole request. A small one leaves in one write, as with real clients."""
        self._batch = [] if len(content) <= min(_FRAME, self._credit, self._window) else None
        reply = self.begin(*fields, path=path)
        self.write(reply, content, end=True)
        batch, self._batch = self._batch, None
        if batch:
            self.send(b"".join(batch))
        return reply

    def send(self, data: bytes) -> CallClient:
        if self._batch is None:
            super().send(data)
        else:
            self._batch.append(data)
        return self

    def cancel(self, reply: Reply) -> None:
        self.send(reset(reply.number))

    def finish(self, reply: Reply) -> Reply:
        """Wait for the end of the response, or for a reset."""
        self.wait(lambda: reply.ended or reply.reset_code is not None)
        return reply

    def resume(self, reply: Reply) -> None:
        """Give the credit for all that a stream without `reads` has received."""
        reply.reads = True
        self.send(credit(reply.number, len(reply.body)))

    def ping(self) -> None:
        """Wait for the answer to a PING. After it, the balancer has read all earlier frames."""
        before = self.pings_sent_back
        self.send(frame(PING, payload=bytes(8)))
        self.wait(lambda: self.pings_sent_back > before)

    def wait(self, condition: Callable[[], object]) -> None:
        while not condition():
            self._read()

    def _read(self) -> None:
        found = self.next()
        if found.stream:
            self._note(self.replies[found.stream], found)
        elif found.kind == GOAWAY:
            self.goaways.append(struct.unpack(">II", found.payload[:8]))
        elif found.kind == PING and found.flags & ACK:
            self.pings_sent_back += 1
        elif found.kind == SETTINGS and not found.flags & ACK:
            self._window = dict(struct.iter_unpack(">HI", found.payload)).get(INITIAL_WINDOW_SIZE, self._window)
            self.send(frame(SETTINGS, ACK))

    def _note(self, reply: Reply, found: Frame) -> None:
        if found.kind == WINDOW_UPDATE:
            reply.credit += int.from_bytes(found.payload, "big")
            return
        reply.kinds.append(found.kind)
        if found.kind == RST_STREAM:
            reply.reset_code = int.from_bytes(found.payload, "big")
            return
        reply.ended = bool(found.flags & END_STREAM)
        if found.kind == HEADERS:
            reply.heads.append({str(name): str(value) for name, value in self._decoder.decode(found.payload)})
        elif found.kind == DATA and found.payload:
            reply.body += found.payload
            self.send(credit(0, len(found.payload)))
            if reply.reads and not reply.ended:
                self.send(credit(reply.number, len(found.payload)))
