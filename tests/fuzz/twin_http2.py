"""HTTP/2 for `tests.fuzz.twins`: all requests of a connection in one piece, and the responses in the order of requests.

Backends get the requests of a connection at the same time, so the order in which they arrive is chance. The fields are
encoded without a table, because the library nghttp2 decodes them in both forms.
"""

import asyncio
import struct
from collections.abc import Iterable, Iterator
from random import Random

from hpack import Decoder, HPACKError

from tests.fuzz.drafts import Draft, one
from tests.support.clients.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    OPENING,
    RST_STREAM,
    frame,
)

STREAMS = 100  # as many as the balancer accepts at the same time
HOP_BY_HOP = frozenset(
    (b"host", b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade", b"")
)


def connection_bytes(rng: Random, drafts: Iterable[Draft]) -> bytes:
    """All that a client sends for these requests."""
    return OPENING + b"".join(_request(rng, 2 * number + 1, draft) for number, draft in enumerate(drafts))


def _request(rng: Random, stream: int, draft: Draft) -> bytes:
    method, target, _ = draft.line
    fields = [(b":method", method), (b":scheme", b"http"), (b":path", target)]
    regular = []
    chunked = False
    for line in draft.lines:
        name, _, value = line.partition(b":")
        name, value = name.lower(), value.strip(b" \t")
        if name == b"host":
            fields.append((b":authority", value))
        chunked = chunked or name == b"transfer-encoding"
        if name not in HOP_BY_HOP or rng.random() < 0.002:  # the balancer refuses these fields
            regular.append((name, value))
    head = b"".join(literal_field(name, value) for name, value in (*fields, *regular))
    if not draft.rest:
        return frame(HEADERS, END_HEADERS | END_STREAM, stream, head)
    content = draft.rest[:300] if chunked else draft.rest  # the chunks are a body like any other
    cut = int(rng.random() * len(content))
    parts = frame(HEADERS, END_HEADERS, stream, head) + frame(DATA, 0, stream, content[:cut])
    if rng.random() < 0.1:
        trailers = frame(HEADERS, END_HEADERS | END_STREAM, stream, literal_field(b"x-sum", one(rng, (b"", b"abc"))))
        return parts + frame(DATA, 0, stream, content[cut:]) + trailers
    return parts + frame(DATA, END_STREAM, stream, content[cut:])


def literal_field(name: bytes, value: bytes) -> bytes:
    """A literal field that enters no table (RFC 7541 section 6.2.2)."""
    return b"\0" + _text(name) + _text(value)


def _text(text: bytes) -> bytes:
    size = len(text)
    if size < 127:
        return bytes((size,)) + text
    size -= 127
    digits = bytearray(b"\x7f")
    while size > 127:
        digits.append(size & 127 | 128)
        size >>= 7
    digits.append(size)
    return bytes(digits) + text


class Http2Client(asyncio.Protocol):
    """Sends the bytes of `connection_bytes`, and closes when all streams have ended."""

    transport: asyncio.Transport

    def __init__(self, pieces: tuple[bytes, ...], streams: int) -> None:
        self._pieces = pieces
        self._open = streams
        self._parsed = 0
        self._data = bytearray()
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports do not inherit from it
        self.transport.write(b"".join(self._pieces))

    def data_received(self, data: bytes) -> None:
        self._data += data
        while len(self._data) >= self._parsed + 9:
            size = int.from_bytes(self._data[self._parsed : self._parsed + 3], "big")
            if len(self._data) < self._parsed + 9 + size:
                break
            kind, flags = self._data[self._parsed + 3 : self._parsed + 5]
            self._parsed += 9 + size
            self._open -= kind == RST_STREAM or (kind in (HEADERS, DATA) and flags & END_STREAM)
        if not self._open:
            self.transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.ended.done():
            self.ended.set_result("reset" if isinstance(exc, ConnectionResetError) else "closed")

    @property
    def received(self) -> list[bytes]:
        """The responses, each with its stream, as lines of HTTP/1.1."""
        parts: dict[int, list[bytes]] = {}
        decoder = Decoder()
        for kind, stream, payload in self._frames():
            if kind == HEADERS:
                try:
                    fields = decoder.decode(payload, raw=True)
                except HPACKError as error:
                    fields = [(b"invalid", str(error).encode())]
                lines = (bytes(name) + b": " + bytes(value) for name, value in fields)
                payload = b"\r\n" + b"\r\n".join(lines).replace(b"\r\ndate: ", b"\r\nDate: ") + b"\r\n\r\n"
            if kind in (HEADERS, DATA, RST_STREAM, GOAWAY):
                parts.setdefault(stream, [b"\nstream %d" % stream]).append(payload)
        return [part for _, each in sorted(parts.items()) for part in each]

    def _frames(self) -> Iterator[tuple[int, int, bytes]]:
        at = 0
        while at < self._parsed:
            end = at + 9 + int.from_bytes(self._data[at : at + 3], "big")
            kind, _, stream = struct.unpack(">BBI", self._data[at + 3 : at + 9])
            yield kind, stream, bytes(self._data[at + 9 : end])
            at = end
