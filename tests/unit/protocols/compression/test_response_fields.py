"""The header fields of compressed responses."""

import pytest

from balancer.protocols.compression.response_fields import ResponseFields, remaining_trailers

PLAIN = b"\r\nContent-Type: text/html\r\nX-A: 1"


def encoded(*lines: str) -> list[str]:
    """The lines after compression with gzip, without those that are always added."""
    block = "".join(f"\r\n{line}" for line in lines).encode()
    after = ResponseFields(block).encoded(b"gzip").decode().split("\r\n")[1:]
    after.remove("Content-Encoding: gzip")
    return after


def test_compression_adds_its_fields_and_keeps_the_others() -> None:
    assert ResponseFields(PLAIN).encoded(b"br") == PLAIN + b"\r\nContent-Encoding: br\r\nVary: Accept-Encoding"


@pytest.mark.parametrize(
    "line",
    [
        "Content-Length: 5",
        "content-md5: x",
        "Digest: sha-256=x",
        "Content-Digest: sha-256=:x:",
        "Repr-Digest: sha-256=:x:",
        "Accept-Ranges: bytes",
    ],
)
def test_fields_about_the_bytes_of_the_body_are_removed(line: str) -> None:
    assert encoded("A: 1", line, "B: 2") == ["A: 1", "B: 2", "Vary: Accept-Encoding"]


@pytest.mark.parametrize(
    ("etag", "after"),
    [('"Ab"', ['ETag: W/"Ab"']), ('W/"Ab"', ['etag: W/"Ab"']), ("Ab", [])],
    ids=["strong", "weak", "invalid"],
)
def test_a_strong_etag_becomes_weak(etag: str, after: list[str]) -> None:
    assert encoded(f"etag: {etag}") == [*after, "Vary: Accept-Encoding"]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([], ["Vary: Accept-Encoding"]),
        (["Vary: Origin"], ["Vary: Origin, Accept-Encoding"]),
        (["vary: Origin", "Vary: Cookie"], ["vary: Origin", "Vary: Cookie, Accept-Encoding"]),
        (["Vary: Origin, accept-encoding"], ["Vary: Origin, accept-encoding"]),
        (["Vary: Accept-Encoding", "Vary: Origin"], ["Vary: Accept-Encoding", "Vary: Origin"]),
        (["Vary: *"], ["Vary: *"]),
        (["Vary: "], ["Vary: ", "Vary: Accept-Encoding"]),
    ],
)
def test_the_vary_field_lists_accept_encoding_exactly_once(before: list[str], after: list[str]) -> None:
    assert encoded(*before) == after
    plain = ResponseFields("".join(f"\r\n{line}" for line in before).encode()).plain()
    assert plain.decode().split("\r\n")[1:] == after


def test_an_uncompressed_response_keeps_all_other_fields() -> None:
    block = b'\r\nETag: "a"\r\nContent-Length: 5\r\nAccept-Ranges: bytes'
    assert ResponseFields(block).plain() == block + b"\r\nVary: Accept-Encoding"


@pytest.mark.parametrize(
    ("line", "may_change"),
    [
        ("X: 1", True),
        ("Content-Encoding: br", False),
        ("X: no-transform", True),
        ("Content-Range: bytes 0-1/5", False),
        ("Cache-Control: public, No-Transform", False),
        ("Cache-Control: no-store", True),
    ],
)
def test_the_fields_show_whether_the_body_may_be_compressed(line: str, may_change: bool) -> None:
    assert ResponseFields(PLAIN + b"\r\n" + line.encode()).may_change is may_change


def test_a_304_gets_the_weak_etag_only_if_the_client_sent_a_weak_etag() -> None:
    fields = ResponseFields(b'\r\nETag: "a"\r\nX: 1')
    assert fields.not_modified(b'W/"b", W/"a"') == b'\r\nETag: W/"a"\r\nX: 1\r\nVary: Accept-Encoding'
    assert fields.not_modified(b'"a"') is None
    assert fields.not_modified(b"") is None
    assert ResponseFields(b'\r\nETag: W/"a"').not_modified(b'W/"a"') is None
    assert ResponseFields(b"\r\nX: 1").not_modified(b'W/"a"') is None


def test_outdated_trailer_fields_are_removed() -> None:
    assert remaining_trailers(b'X: 1\r\nContent-Digest: a\r\nETag: "a"\r\ndigest: b\r\nY: 2\r\n') == b"X: 1\r\nY: 2\r\n"
    assert remaining_trailers(b"") == b""
