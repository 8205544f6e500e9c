"""Encoders, read back by the decoders of their libraries."""

import json
import random
import sys
import zlib
from collections.abc import Callable
from compression import zstd
from typing import Any

import brotli
import pytest

from balancer.config.schema.file import json_schema
from balancer.protocols.compression.codings import (
    EVENTS,
    ISAL_LEVEL_2_BYTES,
    ISAL_LEVEL_3_BYTES,
    UNKNOWN,
    Coding,
    coding,
)

TEXT = b"".join(b'{"id": %d, "name": "user %d"}\n' % (number, number * 7919) for number in range(3000))


def decoder(name: str) -> Callable[[bytes], bytes]:
    """A function that decodes a body part by part."""
    made: Any = {
        "gzip": lambda: zlib.decompressobj(31).decompress,
        "br": lambda: brotli.Decompressor().process,
        "zstd": lambda: zstd.ZstdDecompressor().decompress,
    }
    return made[name]()  # type: ignore[no-any-return]


def made(name: str) -> Coding:
    found = coding(name)
    assert found is not None
    assert found.name == name.encode()
    return found


@pytest.mark.parametrize("name", ["gzip", "br", "zstd"])
def test_whole_bodies_can_be_decoded(name: str) -> None:
    for body in (b"", b"a", TEXT):
        assert decoder(name)(made(name).encode(body)) == body
    assert len(made(name).encode(TEXT)) < len(TEXT) / 3


@pytest.mark.parametrize("length", [UNKNOWN, EVENTS, len(TEXT) + 4])
@pytest.mark.parametrize("name", ["gzip", "br", "zstd"])
def test_each_part_can_be_decoded_at_once(name: str, length: int) -> None:
    encoder, decode = made(name).encoder(length), decoder(name)
    for start in range(0, len(TEXT), 5000):
        part = TEXT[start : start + 5000]
        assert decode(encoder.add(part)) == part
    assert decode(encoder.end(b"last")) == b"last"


@pytest.mark.parametrize("name", ["gzip", "br", "zstd"])
def test_several_bodies_can_be_encoded_at_the_same_time(name: str) -> None:
    one, two = made(name).encoder(UNKNOWN), made(name).encoder(UNKNOWN)
    outs = [b"", b""]
    for _ in range(3):
        outs[0] += one.add(TEXT)
        outs[1] += two.add(TEXT[::-1])
        made(name).encode(TEXT)
    assert decoder(name)(outs[0] + one.end(b"")) == TEXT * 3
    assert decoder(name)(outs[1] + two.end(b"")) == TEXT[::-1] * 3


@pytest.mark.parametrize("missing", ["", "isal.isal_zlib", "zlib_ng.zlib_ng", "isal.isal_zlib zlib_ng.zlib_ng"])
def test_gzip_works_with_and_without_its_fast_libraries(monkeypatch: pytest.MonkeyPatch, missing: str) -> None:
    for module in missing.split():
        monkeypatch.setitem(sys.modules, module, None)
    gzip = coding.__wrapped__("gzip")
    assert gzip is not None
    for length in (0, ISAL_LEVEL_2_BYTES, ISAL_LEVEL_3_BYTES, ISAL_LEVEL_3_BYTES + 1):
        for body in (TEXT[:length], random.Random(1).randbytes(length)):
            assert zlib.decompress(gzip.encode(body), 31) == body
            encoder = gzip.encoder(UNKNOWN)
            assert zlib.decompress(encoder.add(body) + encoder.end(b""), 31) == body


@pytest.mark.parametrize("length", [1024, ISAL_LEVEL_2_BYTES, ISAL_LEVEL_3_BYTES, 200_000])
def test_gzip_of_real_json_is_at_most_a_tenth_larger_than_that_of_zlib(length: int) -> None:
    body = json.dumps(json_schema(), indent=2).encode()[:length]
    assert len(made("gzip").encode(body)) <= 1.1 * len(zlib.compress(body, 4, 31))


def test_zstd_is_not_available_in_a_python_without_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "compression.zstd", None)
    assert coding.__wrapped__("zstd") is None


@pytest.mark.parametrize(("length", "window"), [(EVENTS, 32 * 1024), (4000, 4000), (UNKNOWN, 2 * 1024 * 1024)])
def test_the_window_of_zstd_is_small_for_events_and_short_bodies(length: int, window: int) -> None:
    encoder = made("zstd").encoder(length)
    frame = encoder.add(TEXT[:2000]) + encoder.end(TEXT[2000:4000])
    limit = {zstd.DecompressionParameter.window_log_max: (window - 1).bit_length()}
    decode = zstd.ZstdDecompressor(options=limit).decompress
    assert b"".join(decode(frame[start : start + 100]) for start in range(0, len(frame), 100)) == TEXT[:4000]
