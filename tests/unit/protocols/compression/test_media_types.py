"""Which media types are compressed."""

from balancer.config.model.compression import DEFAULT_TYPES
from balancer.protocols.compression.media_types import REMEMBERED, REMEMBERED_BYTES, MediaTypes


def test_text_is_compressed_by_default() -> None:
    texts = [
        *("text/html; charset=utf-8", "text/css", "text/event-stream", "application/json", "application/problem+json"),
        *("application/javascript", "image/svg+xml", "application/wasm", "font/ttf", "application/xhtml+xml ;a=b"),
    ]
    assert [name for name in texts if not MediaTypes(DEFAULT_TYPES).matches(name.encode())] == []


def test_compressed_types_are_never_compressed_again() -> None:
    compressed = [
        *("", "image/png", "image/jpeg", "font/woff2", "font/woff", "application/zip", "video/mp4", "audio/mpeg"),
        *("application/x-gzip", "application/vnd.openxmlformats-officedocument.wordprocessingml.document"),
    ]
    assert [name for name in compressed if MediaTypes(DEFAULT_TYPES).matches(name.encode())] == []
    assert [name for name in compressed if MediaTypes(["*/*", name or "a/b"]).matches(name.encode())] == []


def test_a_star_in_a_media_type_matches_any_text() -> None:
    assert MediaTypes(["*/*"]).matches(b"application/pdf")
    assert MediaTypes(["application/*+json"]).matches(b"application/a.b+json")
    assert not MediaTypes(["application/*+json"]).matches(b"application/json")
    assert not MediaTypes(["a.b/c"]).matches(b"axb/c")
    assert not MediaTypes([]).matches(b"text/html")


def test_many_or_long_types_take_bounded_memory() -> None:
    types = MediaTypes(["text/*"])
    for length in range(2 * REMEMBERED_BYTES):
        assert types.matches(b"text/" + b"a" * length)
        assert not types.matches(b"font/" + b"a" * length)
        assert len(types._verdicts) <= REMEMBERED
    assert all(len(name) <= REMEMBERED_BYTES for name in types._verdicts)
