"""The content codings that we can make: gzip, br (Brotli) and zstd (Zstandard).

Most workers compress nothing, so this module loads brotli and zstandard only when they are needed. Any thread may use
an encoder, but only one thread at a time.
"""

import zlib
from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from typing import Any

# The time and the size in percent of the original, for 10 KiB and for 64 KiB of JSON. HTML gives similar figures.
#   gzip 1: 0.23 ms, 35.3 %; 1.2 ms, 31.1 %     br 1: 0.09 ms, 36.3 %; 0.7 ms, 30.1 %     zstd 1: 0.05 ms, 33.5 %
#   gzip 4: 0.24 ms, 33.5 %; 1.4 ms, 28.2 %     br 4: 0.31 ms, 32.2 %; 1.6 ms, 26.9 %     zstd 3: 0.06 ms, 32.9 %
#   gzip 6: 0.30 ms, 32.5 %; 3.4 ms, 26.6 %     br 5: 0.45 ms, 30.2 %; 3.5 ms, 25.4 %     zstd 5: 0.20 ms, 32.1 %
# Above these levels, the time grows much faster than the size shrinks.
GZIP_LEVEL = 4
BROTLI_QUALITY = 4
ZSTD_LEVEL = 3

_GZIP_WINDOW = 16 + zlib.MAX_WBITS  # adding 16 makes zlib write the gzip format
# An event stream may stay open for days, and there may be thousands of them. These settings reduce the memory of an
# encoder from 140 KB to 60 KB for gzip, and from 840 KB to 130 KB for zstd. Events become only a little larger.
_GZIP_WINDOW_EVENTS, _GZIP_MEMORY_EVENTS = 16 + 13, 6
_ZSTD_EVENTS = {"window_log": 15, "hash_log": 13, "chain_log": 13}

UNKNOWN = -1
EVENTS = -2  # an event stream, which may stay open for long


class Encoder:
    """Encodes one body, part by part.

    Clients can decode each part at once. The encoder buffers no content, because compressing it later would take time.
    """

    __slots__ = ("_add", "_end", "_flush")

    def __init__(self, add: Callable[[bytes], bytes], flush: Callable[[], bytes], end: Callable[[], bytes]) -> None:
        self._add = add
        self._flush = flush
        self._end = end

    def add(self, data: bytes) -> bytes:
        return self._add(data) + self._flush()

    def end(self, data: bytes) -> bytes:
        return self._add(data) + self._end()


class Coding:
    """One content coding. `name` is its name in header fields.

    `encode` compresses a whole body. `encoder` returns an `Encoder` for a body that arrives in parts. The argument of
    `encoder` is the length of this body, or UNKNOWN or EVENTS.
    """

    __slots__ = ("encode", "encoder", "name")

    def __init__(self, name: str, encode: Callable[[bytes], bytes], encoder: Callable[[int], Encoder]) -> None:
        self.name = name.encode("ascii")
        self.encode = encode
        self.encoder = encoder


@cache
def coding(name: str) -> Coding | None:
    """Return the coding of an algorithm, or None if its package is not installed. There is one object per algorithm."""
    try:
        return _MAKERS[name]()
    except ImportError:
        return None


def _gzip() -> Coding:
    def encoder(length: int) -> Encoder:
        if length == EVENTS:
            made = zlib.compressobj(GZIP_LEVEL, zlib.DEFLATED, _GZIP_WINDOW_EVENTS, _GZIP_MEMORY_EVENTS)
        else:
            made = zlib.compressobj(GZIP_LEVEL, zlib.DEFLATED, _GZIP_WINDOW)
        return Encoder(made.compress, partial(made.flush, zlib.Z_SYNC_FLUSH), made.flush)

    return Coding("gzip", lambda data: zlib.compress(data, GZIP_LEVEL, _GZIP_WINDOW), encoder)


def _brotli() -> Coding:
    brotli: Any = import_module("brotli")

    def encoder(_length: int) -> Encoder:
        made = brotli.Compressor(quality=BROTLI_QUALITY)
        return Encoder(made.process, made.flush, made.finish)

    return Coding("br", partial(brotli.compress, quality=BROTLI_QUALITY), encoder)


def _zstd() -> Coding:
    zstandard: Any = import_module("zstandard")
    small = zstandard.ZstdCompressionParameters.from_level(ZSTD_LEVEL, **_ZSTD_EVENTS)

    # A compressor works on one body at a time, so each body gets its own compressor.
    def encode(data: bytes) -> bytes:
        encoded: bytes = zstandard.ZstdCompressor(level=ZSTD_LEVEL).compress(data)
        return encoded

    def encoder(length: int) -> Encoder:
        if length == EVENTS:
            made = zstandard.ZstdCompressor(compression_params=small).compressobj()
        else:
            made = zstandard.ZstdCompressor(level=ZSTD_LEVEL).compressobj(size=length)  # a short body needs less memory
        return Encoder(made.compress, partial(made.flush, zstandard.COMPRESSOBJ_FLUSH_BLOCK), made.flush)

    return Coding("zstd", encode, encoder)


_MAKERS = {"gzip": _gzip, "br": _brotli, "zstd": _zstd}
