"""Which media types are compressed."""

from balancer.config.model.compression import DEFAULT_TYPES
from balancer.protocols.compression.media_types import matcher


def test_text_is_compressed_by_default() -> None:
    texts = [
        *("text/html; charset=utf-8", "text/css", "text/event-stream", "application/json", "application/problem+json"),
        *("application/javascript", "image/svg+xml", "application/wasm", "font/ttf", "application/xhtml+xml ;a=b"),
    ]
    assert [name for name in texts if not matcher(DEFAULT_TYPES)(name.encode())] == []


def test_compressed_types_are_never_compressed_again() -> None:
    compressed = [
        *("", "image/png", "image/jpeg", "font/woff2", "font/woff", "application/zip", "video/mp4", "audio/mpeg"),
        *("application/x-gzip", "application/vnd.openxmlformats-officedocument.wordprocessingml.document"),
    ]
    assert [name for name in compressed if matcher(DEFAULT_TYPES)(name.encode())] == []
    assert [name for name in compressed if matcher(["*/*", name or "a/b"])(name.encode())] == []


def test_a_star_in_a_media_type_matches_any_text() -> None:
    assert matcher(["*/*"])(b"application/pdf")
    assert matcher(["application/*+json"])(b"application/a.b+json")
    assert not matcher(["application/*+json"])(b"application/json")
    assert not matcher(["a.b/c"])(b"axb/c")
    assert not matcher([])(b"text/html")
