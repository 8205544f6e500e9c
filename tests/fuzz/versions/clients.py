"""The clients. They write only when the player tells them to, one piece at a time."""

import re
import socket
import struct
from random import Random

from hpack import Decoder

from tests.fuzz.twin_http2 import HOP_BY_HOP, literal_field
from tests.fuzz.versions.requests import COOKIE, PIECE, Request, content, in_chunks, writes
from tests.fuzz.versions.wire import Message, Network, Wire
from tests.support.clients.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    OPENING,
    RST_STREAM,
    WINDOW_UPDATE,
    frame,
)

_FRAME = 16_384
_CANCEL = struct.pack(">I", 8)
_of_varying_size = re.compile(rb"-Encoding: |ttl=").search
_last_chunk = re.compile(rb"(?:\A|(?<=\r\n))0+(?:;last)?\r\n(?:[^\r]+\r\n)*\r\n\Z")


class Call:
    """A request on its way. `unsent` has the pieces that are left; an empty piece stands for a FIN."""

    def __init__(self, request: Request, client: Client, cookie: bytes) -> None:
        self.request = request
        self.client = client
        self.lines = [b"Cookie: " + cookie if line == COOKIE else line for line in request.lines]
        self.rng = Random(request.seed)
        self.response = Message()
        self.unsent: list[bytes] = []
        self.sent = 0
        self.stream = 0
        self.has_final_head = False
        self.expects = "request: Expect" in request.labels and self.rng.random() < 0.8

    @property
    def has_exact_sizes(self) -> bool:
        is_short = not self.unsent and len(self.request.body or b"") < PIECE
        return is_short and self.request.version != b"HTTP/2" and not _of_varying_size(self.response.head)

    @property
    def waits(self) -> bool:
        """Whether the client waits for an invitation to send the body."""
        return self.expects and self.sent == 1 and not self.response.head


class Http1Client:
    """A connection for one request at a time. It also serves for tunnels and TCP."""

    def __init__(self, network: Network, sock: socket.socket) -> None:
        self.wire = Wire(network, sock, self._read)
        self._call: Call | None = None

    @property
    def is_usable(self) -> bool:
        call = self._call
        is_clean = call is None or (call.response.ending == b"complete" and not call.unsent)
        return is_clean and self.wire.is_open and not self.wire.ending

    def begin(self, call: Call) -> None:
        self._call = call
        request, rng = call.request, call.rng
        lines, body = call.lines, request.body or b""
        if request.version == b"TCP":
            call.has_final_head = True
            call.unsent = [*writes(rng, body), b""]
            return
        if request.chunked:
            lines.insert(rng.randint(0, len(lines)), b"Transfer-Encoding: chunked")
            body = in_chunks(rng, body, valid=request.is_slow)
            if request.trailers:
                end = b"\r\n".join((b"0", *request.trailers, b"\r\n"))
                body = _last_chunk.sub(lambda _: end, body)
        elif request.body is not None:
            lines.insert(rng.randint(0, len(lines)), b"Content-Length: %d" % len(body))
        head = b"\r\n".join((b" ".join((request.method, request.target, request.version)), *lines, b"\r\n"))
        if request.is_hedged or (not body and rng.random() < 0.9):
            call.unsent = [head + body]
        else:
            call.unsent = [head, *writes(rng, body)] if call.expects else writes(rng, head, body)

    def can_send(self, call: Call) -> bool:
        return True

    def send(self, call: Call) -> None:
        piece = call.unsent.pop(0)
        if piece:
            self.wire.send(piece)
        else:
            self.wire.send_fin()
            call.response.ending = self.wire.ending

    def leave(self, call: Call) -> None:
        self.wire.close(reset=call.rng.random() < 0.5)

    def _read(self) -> None:
        call, wire = self._call, self.wire
        assert call is not None
        response = call.response
        while not call.has_final_head and (head := wire.take_through(b"\r\n\r\n")):
            response.head += head
            status = head[9:12]
            call.has_final_head = status == b"101" or not status.startswith(b"1")
            if status == b"101":
                call.unsent += [*writes(call.rng, content(call.rng)), b""]
            elif call.has_final_head:
                bodiless = call.request.method == b"HEAD" or status in (b"204", b"304")
                response.expect_body(b"" if bodiless else head, 0 if bodiless else None)
        if call.has_final_head:
            response.read_body(wire)
        if response.ending and wire.data:
            response.ending += b", then %r" % wire.take()[:200]
        is_half_closed = wire.ending == b"closed" and call.unsent[-1:] == [b""]
        if wire.ending and not is_half_closed:
            response.ending += b", " + wire.ending if response.ending else wire.ending


class Http2Client:
    """A connection for many requests."""

    def __init__(self, network: Network, sock: socket.socket) -> None:
        self.wire = Wire(network, sock, self._read)
        self._calls: dict[int, Call] = {}
        self._windows = {0: 65_535}  # by stream, without the initial window of a stream
        self._initial = 65_535
        self._decoder = Decoder()
        self._is_going = False
        self.wire.send(OPENING)

    @property
    def is_usable(self) -> bool:
        return not self._is_going and not self.wire.ending

    def begin(self, call: Call) -> None:
        """The frames get their stream later, because the first one that is sent must have the lowest."""
        request, rng = call.request, call.rng
        fields = [(b":method", request.method), (b":scheme", b"http"), (b":path", request.target)]
        fields += [(b":authority", b"a.example"), *_fields(call.lines)]
        if request.body is not None and not request.chunked:
            fields.append((b"content-length", b"%d" % len(request.body)))
        frames = [(HEADERS, END_HEADERS, b"".join(literal_field(*each) for each in fields))]
        if request.body is not None:
            parts = [part[at : at + _FRAME] for part in writes(rng, request.body) for at in range(0, len(part), _FRAME)]
            frames += [(DATA, 0, part) for part in parts]
            if request.trailers:
                trailers = b"".join(literal_field(*each) for each in _fields(request.trailers))
                frames.append((HEADERS, END_HEADERS, trailers))
            elif not parts or rng.random() < 0.2:
                frames.append((DATA, 0, b""))
        frames[-1] = (frames[-1][0], frames[-1][1] | END_STREAM, frames[-1][2])
        call.unsent = [frame(kind, flags, 0, payload) for kind, flags, payload in frames]

    def can_send(self, call: Call) -> bool:
        room = min(self._windows[0], self._initial + self._windows.get(call.stream, 0))
        return not self.wire.ending and (not call.stream or len(call.unsent[0]) - 9 <= room)

    def send(self, call: Call) -> None:
        if not call.stream:
            call.stream = 2 * len(self._calls) + 1
            self._calls[call.stream] = call
            self._windows[call.stream] = 0
        out = b""
        while not out or (call.unsent and self._may_join(call, len(out))):
            piece = call.unsent.pop(0)
            out += piece[:5] + struct.pack(">I", call.stream) + piece[9:]
            for stream in (0, call.stream) if piece[3] == DATA else ():
                self._windows[stream] -= len(piece) - 9
        self.wire.send(out)

    def _may_join(self, call: Call, size: int) -> bool:
        return not call.expects and size < 10_000 and self.can_send(call) and call.rng.random() < 0.6

    def leave(self, call: Call) -> None:
        self.wire.send(frame(RST_STREAM, 0, call.stream, _CANCEL))

    def _read(self) -> None:
        wire = self.wire
        while len(wire.data) >= (size := 9 + int.from_bytes(wire.data[:3], "big")):
            whole = wire.take(size)
            self._frame(*struct.unpack(">BBI", whole[3:9]), whole[9:])
        for call in self._calls.values() if wire.ending else ():
            call.response.ending = call.response.ending or wire.ending

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == WINDOW_UPDATE:
            self._windows[stream] += int.from_bytes(payload, "big")
        self._is_going |= kind == GOAWAY
        if not stream:
            return
        call = self._calls[stream]
        response = call.response
        if kind == HEADERS:
            lines = b"".join(b"%b: %b\r\n" % tuple(each) for each in self._decoder.decode(payload, raw=True))
            if call.has_final_head:
                response.trailers += lines
            else:
                response.head += lines + b"\r\n"
                call.has_final_head = not lines.startswith(b":status: 1")
        elif kind == DATA:
            response.body += payload
        elif kind == RST_STREAM:
            response.ending += b" RST_STREAM %d" % int.from_bytes(payload, "big")
        if kind in (HEADERS, DATA) and flags & END_STREAM:
            response.ending += b"complete"


def _fields(lines: list[bytes]) -> list[tuple[bytes, bytes]]:
    pairs = [(name.lower(), value.strip(b" \t")) for name, _, value in (line.partition(b":") for line in lines)]
    return [(name, value) for name, value in pairs if name not in HOP_BY_HOP]


type Client = Http1Client | Http2Client
