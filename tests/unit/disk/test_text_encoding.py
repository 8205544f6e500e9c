"""Text files as people, Windows and programs save them. `test_files_as_saved.py` has whole configurations."""

import re

import pytest

from balancer.disk.text_encoding import EncodingError, as_utf8, decoded, decoded_lines
from tests.support.running.rows import failing

UNICODE = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be")
COMMENT = re.compile(rb"#[^\r\n\0]*")


def test_each_unicode_encoding_is_recognised() -> None:
    def check(encoding: str) -> None:
        data = "a: Jürg €\r\n".encode(encoding)
        assert decoded(data) == "a: Jürg €\r\n"
        assert as_utf8(data) == "a: Jürg €\r\n".encode()
        assert decoded_lines(data, COMMENT) == "a: Jürg €\n"

    assert failing(check, UNICODE) == []


@pytest.mark.parametrize(
    ("data", "spot", "right"),
    [
        (b"a\r\n\xc3\xbc: J\xfcrg", (2, 5), "the byte 0xfc is not UTF-8; save the file as UTF-8"),
        (b"a\rb: \xfc", (2, 4), "the byte 0xfc"),
        (b"\xef\xbb\xbfa: \xfc", (1, 4), "the byte 0xfc is not UTF-8;"),
        ("a\nb: 1".encode("utf-16") + b"\n", (2, 5), "the byte 0x0a is not UTF-16;"),
        ("a\nb".encode("utf-16-be") + b"\xdc\0\0c", (2, 2), "the byte 0xdc is not UTF-16-BE;"),
        ("a\nb".encode("utf-32") + b"c: 1", (2, 2), "the byte 0x63 is not UTF-32;"),
        (b"ann: 1\n" + "bob: 2".encode("utf-16-le"), (2, 2), "a program has probably added text in UTF-16"),
    ],
)
def test_a_file_that_cannot_be_decoded_is_refused_with_the_place_and_the_remedy(
    data: bytes, spot: tuple[int, int], right: str
) -> None:
    with pytest.raises(EncodingError, match=right) as caught:
        decoded(data)
    assert (caught.value.line, caught.value.column) == spot


@pytest.mark.parametrize("text", ["", "a", "ab"])
def test_the_shortest_files_are_recognised(text: str) -> None:
    assert {decoded(text.encode(encoding)) for encoding in UNICODE} == {text}


@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"])
def test_only_comments_may_have_other_bytes(mark: bytes) -> None:
    assert decoded_lines(mark + b"# K\xf6ln\r\n\xc3\xbc\r", COMMENT) == "# K\ufffdln\nü\n"
    with pytest.raises(EncodingError, match="the byte 0xfc is not UTF-8") as caught:
        decoded_lines(mark + b"# K\xf6ln\rJ\xfcrg", COMMENT)
    assert (caught.value.line, caught.value.column) == (2, 2)
