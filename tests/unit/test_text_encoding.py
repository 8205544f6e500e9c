"""Text files as people, Windows and programs save them. `test_files_as_saved.py` has whole configurations."""

import pytest

from balancer.text_encoding import EncodingError, as_utf8, decoded, decoded_leniently
from tests.support.running.rows import failing

UNICODE = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be")


def test_each_unicode_encoding_is_recognised() -> None:
    def check(encoding: str) -> None:
        data = "a: Jürg €\r\n".encode(encoding)
        assert decoded(data) == "a: Jürg €\r\n"
        assert as_utf8(data) == "a: Jürg €\r\n".encode()
        assert decoded_leniently(data) == ("a: Jürg €\n", [])

    assert failing(check, UNICODE) == []


@pytest.mark.parametrize(
    ("data", "spot", "right"),
    [
        (b"a\r\n\xc3\xbc: J\xfcrg", (2, 5), "the byte 0xfc is not UTF-8; save the file as UTF-8"),
        (b"a\rb: \xfc", (2, 4), "the byte 0xfc"),
        ("a: 1".encode("utf-16") + b"\n", (1, 1), "begins like a file in UTF-16, but has other bytes"),
        (b"ann: 1\n" + "bob: 2".encode("utf-16-le"), (2, 2), "a program has probably added text in UTF-16"),
    ],
)
def test_a_file_that_cannot_be_decoded_is_refused_with_the_place_and_the_remedy(
    data: bytes, spot: tuple[int, int], right: str
) -> None:
    with pytest.raises(EncodingError, match=right) as caught:
        decoded(data)
    assert (caught.value.line, caught.value.column) == spot


def test_bytes_that_are_not_utf_8_are_read_as_windows_1252() -> None:
    assert decoded_leniently("Grüße\n€ 5\nx".encode("cp1252")) == ("Grüße\n€ 5\nx", [1, 2])
    assert decoded_leniently("Grüße\n".encode() + b"K\xf6ln") == ("Grüße\nKöln", [2])
