"""The content codings that we can make: gzip, br (Brotli) and zstd (Zstandard).

Most workers compress nothing, so this module loads the libraries only when they are needed. Any thread may use an
encoder, but only one thread at a time.
"""

import threading
import zlib
from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from typing import Any, Final

# Above these levels, the time grows much faster than the size shrinks.
ZLIB_LEVEL: Final = 4
ZLIB_NG_LEVEL: Final = 3
BROTLI_QUALITY: Final = 4
ZSTD_LEVEL: Final = 3

# ISA-L is the fastest for gzip, but misses more repetitions the longer a body is. Up to these lengths, its levels make
# usual text at most a tenth larger than zlib does.
ISAL_LEVEL_2_BYTES: Final = 8 * 1024
ISAL_LEVEL_3_BYTES: Final = 32 * 1024

# Values of `Coding.small_bytes`. Each takes about half a millisecond.
_SMALL_BYTES: Final = 8 * 1024  # zlib and Brotli
_SMALL_BYTES_FAST: Final = 32 * 1024  # ISA-L and Zstandard

_GZIP_WINDOW: Final = 16 + 15  # adding 16 selects the gzip format
# An event stream may stay open for days, and there may be thousands of them. These settings reduce the memory of an
# encoder from 140 KB to 60 KB for gzip, and from 840 KB to 130 KB for zstd. Events become only a little larger.
_GZIP_WINDOW_EVENTS: Final = 16 + 13
_GZIP_MEMORY_EVENTS: Final = 6
_ZSTD_EVENTS: Final = {"compression_level": ZSTD_LEVEL, "window_log": 15, "hash_log": 13, "chain_log": 13}

UNKNOWN: Final = -1
EVENTS: Final = -2  # an event stream, which may stay open for long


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

    A whole body of up to `small_bytes` is so cheap to compress that it need not wait for a turn or a thread.
    """

    __slots__ = ("encode", "encoder", "name", "small_bytes")

    def __init__(
        self, name: str, encode: Callable[[bytes], bytes], encoder: Callable[[int], Encoder], small_bytes: int
    ) -> None:
        self.name = name.encode("ascii")
        self.encode = encode
        self.encoder = encoder
        self.small_bytes = small_bytes


@cache
def coding(name: str) -> Coding | None:
    """Return the one coding of an algorithm, or None for zstd if this Python was built without it."""
    return _MAKERS[name]()


class _Gzip:
    """Chooses the library for each body. zlib stands in for ISA-L and zlib-ng, which some platforms lack."""

    __slots__ = ("_isal", "_level", "_zlib", "small_bytes")

    def __init__(self) -> None:
        zlib_ng = _optional_module("zlib_ng.zlib_ng")
        self._zlib: Any = zlib if zlib_ng is None else zlib_ng
        self._level = ZLIB_LEVEL if zlib_ng is None else ZLIB_NG_LEVEL
        self._isal = _optional_module("isal.isal_zlib")
        self.small_bytes = _SMALL_BYTES if self._isal is None else _SMALL_BYTES_FAST

    def encode(self, data: bytes) -> bytes:
        if self._isal is None or len(data) > ISAL_LEVEL_3_BYTES:
            library = self._zlib
            level = self._level
        else:
            library = self._isal
            level = 2 if len(data) <= ISAL_LEVEL_2_BYTES else 3
        encoded: bytes = library.compress(data, level, _GZIP_WINDOW)
        return encoded

    def encoder(self, length: int) -> Encoder:
        made: Any
        if length == EVENTS:  # zlib needs the least memory, and is hardly slower for short parts
            made = zlib.compressobj(ZLIB_LEVEL, zlib.DEFLATED, _GZIP_WINDOW_EVENTS, _GZIP_MEMORY_EVENTS)
        else:
            made = self._zlib.compressobj(self._level, zlib.DEFLATED, _GZIP_WINDOW)
        return Encoder(made.compress, partial(made.flush, zlib.Z_SYNC_FLUSH), made.flush)


def _optional_module(name: str) -> Any:
    try:
        return import_module(name)
    except ImportError:
        return None


def _gzip() -> Coding:
    gzip = _Gzip()
    return Coding("gzip", gzip.encode, gzip.encoder, gzip.small_bytes)


def _brotli() -> Coding:
    brotli: Any = import_module("brotli")
    encode = partial(brotli.compress, quality=BROTLI_QUALITY)
    return Coding("br", encode, partial(_brotli_encoder, brotli), _SMALL_BYTES)


def _brotli_encoder(brotli: Any, _length: int) -> Encoder:
    made = brotli.Compressor(quality=BROTLI_QUALITY)
    return Encoder(made.process, made.flush, made.finish)


class _Zstd:
    """A compressor works on one body at a time. So each stream has its own, and each thread one for whole bodies."""

    __slots__ = ("_for_events", "_library", "_thread")

    def __init__(self, library: Any) -> None:
        self._library = library
        self._for_events = {library.CompressionParameter[name]: value for name, value in _ZSTD_EVENTS.items()}
        self._thread = threading.local()

    def encode(self, data: bytes) -> bytes:
        compressor: Any = getattr(self._thread, "compressor", None)
        if compressor is None:
            compressor = self._library.ZstdCompressor(ZSTD_LEVEL)
            self._thread.compressor = compressor
        encoded: bytes = compressor.compress(data, compressor.FLUSH_FRAME)
        return encoded

    def encoder(self, length: int) -> Encoder:
        if length == EVENTS:
            made = self._library.ZstdCompressor(options=self._for_events)
        else:
            made = self._library.ZstdCompressor(ZSTD_LEVEL)
        if length >= 0:
            made.set_pledged_input_size(length)  # a short body needs less memory
        return Encoder(made.compress, partial(made.flush, made.FLUSH_BLOCK), made.flush)


def _zstd() -> Coding | None:
    library = _optional_module("compression.zstd")
    if library is None:
        return None
    zstd = _Zstd(library)
    return Coding("zstd", zstd.encode, zstd.encoder, _SMALL_BYTES_FAST)


_MAKERS: Final[dict[str, Callable[[], Coding | None]]] = {"gzip": _gzip, "br": _brotli, "zstd": _zstd}
