"""Files as editors, programs and web pages write them: the loader reads them, or the error names the cause."""

import gzip
import json

import pytest

from balancer.config.reading.yaml_nodes import Mapping, Node, Scalar, Sequence, compose
from balancer.errors import ConfigError, Problem
from tests.support.running.rows import failing


def plain(node: Node) -> object:
    """The tree as mappings, lists and text."""
    if isinstance(node, Mapping):
        return {key: plain(value) for key, (_, value) in node.entries.items()}
    if isinstance(node, Sequence):
        return [plain(item) for item in node.items]
    assert isinstance(node, Scalar)
    return node.text


def read(text: str) -> object:
    return plain(compose(text.encode(), "f").root)


def refused(text: str) -> Problem:
    with pytest.raises(ConfigError) as caught:
        compose(text.encode(), "f")
    (problem,) = caught.value.problems
    return problem


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_the_encoding_and_the_line_ends_of_a_file_do_not_change_its_content(end: str) -> None:
    def check(encoding: str) -> None:
        data = end.join(("a: Café", "b:", "  - 订单", "")).encode(encoding)
        assert plain(compose(data, "f").root) == {"a": "Café", "b": ["订单"]}

    encodings = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be"]
    assert failing(check, encodings) == []


@pytest.mark.parametrize("text", ["👋 \u2028 \x85 é \\ud83d", "\\", "\\\\ud83d\\udc4b", "/"])
@pytest.mark.parametrize("ascii_only", [True, False])
def test_a_json_file_is_read_with_all_its_values(text: str, ascii_only: bool) -> None:
    written = {"a": text, text: [text, {"b": "::1"}]}
    assert read(json.dumps(written, ensure_ascii=ascii_only)) == written


@pytest.mark.parametrize(
    ("text", "data"),
    [
        ("[127.0.0.1/32, ::1/128]", ["127.0.0.1/32", "::1/128"]),
        ("{a: ::1, b: [::/0,::1], c: ?x}", {"a": "::1", "b": ["::/0", "::1"], "c": "?x"}),
        ('{"a" :x, b: ::1, c: "d ::1"}', {"a": "x", "b": "::1", "c": "d ::1"}),
        ("a: x\u2028y\nb: 1", {"a": "x\u2028y", "b": "1"}),
        ("# x\x85y: 1\nb: 1", {"b": "1"}),
        ("a: '\\ud83d\\udc4b'", {"a": "\\ud83d\\udc4b"}),
        ("a: 1\n---\n", {"a": "1"}),
    ],
)
def test_text_that_differs_between_yaml_versions_is_read_as_yaml_1_2(text: str, data: object) -> None:
    assert read(text) == data


def test_positions_after_special_characters_are_right() -> None:
    root = compose('{a: "\\ud83d\\udc4b", b: ::1, \u2028c: 1}'.encode(), "f").root
    assert isinstance(root, Mapping)
    assert [(key.line, key.column) for key, _ in root.entries.values()] == [(1, 2), (1, 21), (1, 29)]


@pytest.mark.parametrize(
    ("text", "line", "column", "right"),
    [
        ("```yaml\na: 1\n```\n", 1, 1, "``` is a Markdown fence"),
        ("~~~\na: 1\n~~~\n", 1, 1, "~~~ is a Markdown fence"),
        ("a: 1\n```\n", 2, 1, "``` is a Markdown fence"),
        ("a:\n<<<<<<< HEAD\n  b: 1\n=======\n  b: 2\n>>>>>>> x\n", 2, 1, "a conflict of a merge is left here"),
        ("a:\n\u00a0\u00a0b: 1\n  c: 2\n", 2, 1, "a no-break space (U+00A0) is here; write a plain space"),
        ("a:\n  b:\u00a01\n  c: 2\n", 2, 5, "a no-break space (U+00A0)"),
        ("a:\n  \u2013 b: 1\n  \u2013 c: 2\n  - d", 2, 3, "an en dash (U+2013) is here; write a plain -"),
        ("a:\n  \u2022 b: 1\n    c: 2\n", 2, 3, "a bullet (U+2022) is here; write a plain -"),
        ("Here it is:\n\n```yaml\na: 1\n```\n", 3, 1, "``` is a Markdown fence"),
        ("a: \u201cb: c\u201d\n", 1, 4, 'a left double quotation mark (U+201C) is here; write a plain "'),
        ("a: 1\nb\uff1a2\nc: 3\n", 2, 2, "a fullwidth colon (U+FF1A) is here; write a plain :"),
        ("a: 1\n\ufeffb: 2\n", 2, 1, "a byte-order mark (U+FEFF) is here, but invisible; remove it"),
        ('a: ["b]\nc: 1\nd: ["e"]\n', 1, 5, "is closed only in line 3, and more text follows; close it earlier"),
        ("a: 1\nb: 'it's'\n", 2, 4, "is closed in this line, and more text follows; close it earlier, or write '' for"),
        ("a: [::1, fd00::]\n", 1, 15, 'must be quoted, such as "fd00::"'),
        ('a: "\\ud83d"\n', 1, 7, "one half of a character"),
        ("a: \U0010fff0\n", 1, 1, "U+10FFF0"),
        ("> a:\n>   b: 1\n", 1, 1, "a >, as in a quoted mail, is at the beginning of each line"),
        ("+a:\n+  - b: |\n+      c\n+    d: 1\n", 1, 1, "a +, as in a patch, is at the beginning of each line"),
        ("  1 a:\n  2   - b: 1\n  3\n  4     c: [\n", 1, 1, "a line number is at the beginning of each line"),
    ],
)
def test_errors_name_the_invisible_characters_of_copied_text(text: str, line: int, column: int, right: str) -> None:
    problem = refused(text)
    assert (problem.line, problem.column) == (line, column)
    assert right in problem.message


def test_special_characters_inside_a_text_are_accepted() -> None:
    assert "second colon" in refused("a: Sorry \u2013 back \u201csoon\u201d\u00a0: 5: x\n").message


@pytest.mark.parametrize(
    ("data", "right"),
    [
        (b"{\\rtf1\\ansi a: 1}", "is an RTF document; save it as plain text"),
        (b"PK\x03\x04\x14\x00", "a document of an office program; save it as plain text"),
        (gzip.compress(b"a: 1", mtime=0), "is compressed by gzip; unpack it first"),
        (b"\n<!DOCTYPE html>\n<html>", "is a web page; download the file itself"),
    ],
)
def test_the_error_for_a_file_that_is_not_yaml_names_its_format(data: bytes, right: str) -> None:
    with pytest.raises(ConfigError, match=right):
        compose(data, "f")
