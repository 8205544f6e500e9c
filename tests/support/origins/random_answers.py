"""Random responses of a backend, each made from a number. A client that knows the number knows what to expect."""

import time
import zlib
from collections.abc import Iterable
from compression import zstd
from random import Random
from typing import Any

import brotli  # type: ignore[import-untyped]

from tests.support.clients.raw_client import unread_at_peer, unsent
from tests.support.daemons.scripted import Message, Talk

SIZES = (0, 1, 900, 1023, 1024, 3000, 10_000, 16_384, 16_385, 40_000, 120_000)
ACCEPTED = ("", "gzip", "br", "zstd", "gzip, deflate, br, zstd", "gzip;q=0.5, br;q=0.1", "identity", "*", "br;q=0")
READ_PATIENCE = 2.0
"""Seconds to wait until the balancer has read a piece, before the next one follows all the same."""


class Answer:
    """One response: its `content`, and the `pieces` in which the backend writes it."""

    def __init__(self, number: int) -> None:
        rng = Random(number)
        size = max(rng.choice(SIZES) + rng.choice((0, 0, rng.randrange(500))), 0)
        self.content = _text(rng, size)
        self.framing = rng.choice(("length", "chunks", "close"))
        self.trailers = self.framing == "chunks" and rng.random() < 0.3
        self.type = rng.choice(("text/html; charset=utf-8", "application/json", "image/svg+xml", "image/png"))
        self.extra = rng.choice(("", "", "", "Cache-Control: no-transform", "Content-Encoding: secret", "Vary: Origin"))
        self.accepted = rng.choice(ACCEPTED)
        self.minor = rng.choice((0, 1, 1))
        self.pieces = _cut(rng, self._head(), self._body(rng))

    def _head(self) -> bytes:
        framing = {"length": f"Content-Length: {len(self.content)}", "chunks": "Transfer-Encoding: chunked"}
        lines = [
            "HTTP/1.1 200 OK",
            f"Content-Type: {self.type}",
            'ETag: "1"',
            self.extra,
            framing.get(self.framing, ""),
        ]
        return ("\r\n".join(filter(None, lines)) + "\r\n\r\n").encode()

    def _body(self, rng: Random) -> bytes:
        if self.framing != "chunks":
            return self.content
        chunks, start = [], 0
        while start < len(self.content):
            end = start + rng.choice((1, 100, 5000, 70_000))
            part = self.content[start:end]
            chunks.append(b"%x\r\n%b\r\n" % (len(part), part))
            start = end
        return b"".join(chunks) + (b"0\r\nX-Sum: 1\r\nDigest: a\r\n\r\n" if self.trailers else b"0\r\n\r\n")

    @property
    def must_be_compressed(self) -> bool:
        """Whether the response has all properties of one that is compressed."""
        accepts = self.accepted not in ("", "identity", "br;q=0")
        free = self.type != "image/png" and self.extra in ("", "Vary: Origin")
        return accepts and free and len(self.content) >= 1024


def _text(rng: Random, size: int) -> bytes:
    if rng.random() < 0.2:
        return rng.randbytes(size)
    words = [b"%x" % rng.getrandbits(24) for _ in range(200)]
    return b" ".join(rng.choices(words, k=size // 4 + 1))[:size].ljust(size)


def _cut(rng: Random, head: bytes, body: bytes) -> list[bytes]:
    """Divide a response into one to five pieces. Half of them begin a new one after the head."""
    whole = head + body
    if rng.random() < 0.4:
        return [whole]
    cuts = {rng.randrange(1, len(whole)) for _ in range(rng.randrange(4))}
    if rng.random() < 0.5:
        cuts.add(len(head))
    ends = [*sorted(cuts), len(whole)]
    return [whole[start:end] for start, end in zip([0, *ends], ends, strict=False) if start < end]


def send_apart(talk: Talk, pieces: Iterable[bytes]) -> None:
    """Send each piece after the other side has read the one before, so that each arrives in a read of its own."""
    first = True
    for piece in pieces:
        deadline = time.monotonic() + READ_PATIENCE
        while not first and (unsent(talk.sock) or unread_at_peer(talk.sock)) and time.monotonic() < deadline:
            time.sleep(0)
        talk.send(piece)
        first = False


def decoded(message: Message) -> bytes:
    """The body of a response without its content coding. Raises an error if it is incomplete."""
    name = message.field("content-encoding")
    if name not in ("gzip", "br", "zstd"):
        return message.body
    decoder = streaming_decoder(name)
    content = bytes(decoder.process(message.body) if name == "br" else decoder.decompress(message.body))
    if name == "br":
        assert decoder.is_finished()
    else:
        assert decoder.eof
        assert not decoder.unused_data
    return content


def streaming_decoder(name: str) -> Any:
    """A decoder of the library for a content coding."""
    if name == "gzip":
        return zlib.decompressobj(31)
    return brotli.Decompressor() if name == "br" else zstd.ZstdDecompressor()
