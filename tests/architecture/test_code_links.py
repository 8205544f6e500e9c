"""Compares the links and the excerpts of the manual with the code."""

import re
from textwrap import indent

import pytest

from tests.docs.code_links import CONSENSUS, LINK, PAGES, function_of, repaired

TEXT = CONSENSUS.read_text(encoding="utf-8")
each_page = pytest.mark.parametrize("text", [pytest.param(page.read_text("utf-8"), id=page.stem) for page in PAGES])


def is_in(excerpt: str, lines: list[str]) -> bool:
    """Whether the excerpt consists of consecutive whole lines. It may lack their common indentation."""
    source = "\n".join(["", *lines, ""])
    return any(f"\n{indent(excerpt, ' ' * depth)}" in source for depth in range(0, 20, 4))


@each_page
def test_each_link_names_a_function_of_its_file(text: str) -> None:
    """Line numbers may lag until the next `python -m tests.docs.reference`, so that an added comment fails no test."""
    assert len(LINK.findall(text)) == text.count(".py#L") > 0
    assert all(function_of(link)[1] for link in LINK.finditer(text))


@each_page
def test_each_link_is_defined_once_and_used(text: str) -> None:
    defined = re.findall(r"^\[(`[\w.]+`)\]: ", text, re.MULTILINE)
    used = set(re.findall(r"\[(`[\w.]+`)\](?!: (?:\.\./|https:))", text))
    assert sorted(defined) == sorted(used)


def test_each_excerpt_is_in_the_function_that_its_first_line_names() -> None:
    links = {link["label"]: link for link in LINK.finditer(TEXT)}
    excerpts = re.findall(r"^```python\n# ([\w.]+)\n(.+?)^```", TEXT, re.DOTALL | re.MULTILINE)
    assert len(excerpts) == TEXT.count("```python") > 0
    assert [label for label, excerpt in excerpts if not is_in(excerpt, function_of(links[label])[1])] == []


def test_a_wrong_line_is_repaired() -> None:
    wrong = re.sub(r"\.py#L\d+", ".py#L0", TEXT)
    assert repaired(wrong) == repaired(TEXT) != wrong


def test_a_link_to_a_missing_function_is_an_error() -> None:
    with pytest.raises(LookupError, match=r"has no commit\.nothing"):
        repaired("[`commit.nothing`]: ../../balancer/cluster/raft/commit.py#L1")


def test_a_changed_excerpt_is_found() -> None:
    lines = ["def check():", "    if a and b:", "        return"]
    assert is_in("if a and b:\n    return\n", lines)
    assert not is_in("if a:\n    return\n", lines)
    assert not is_in("if a and b:\nreturn\n", lines)
