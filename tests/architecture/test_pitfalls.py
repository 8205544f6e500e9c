"""Finds two mistakes that cause faults only for some users, and for which ruff has no rule."""

import ast
import re
from pathlib import Path

POSSESSIVE_GROUP = re.compile(r"\)(?<![(\\]\))(?:[*+?]|\{[\d,]+\})\+")


def asserts_on_values(source: str) -> list[int]:
    """The lines of asserts that do more than inform the type checker."""
    if "assert " not in source:
        return []
    asserts = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Assert))
    return [node.lineno for node in asserts if not _narrows_a_type(node.test)]


def _narrows_a_type(test: ast.expr) -> bool:
    if isinstance(test, ast.BoolOp):
        return all(_narrows_a_type(part) for part in test.values)
    if isinstance(test, ast.Call):
        return isinstance(test.func, ast.Name) and test.func.id == "isinstance"
    return (
        isinstance(test, ast.Compare)
        and isinstance(test.ops[0], ast.IsNot)
        and isinstance(test.comparators[0], ast.Constant)
        and test.comparators[0].value is None
    )


def test_no_input_can_reach_an_assert(project: Path) -> None:
    """No caller handles an AssertionError, and `python -O` removes the check."""
    files = (project / "balancer").rglob("*.py")
    assert [f"{file}:{line}" for file in files for line in asserts_on_values(file.read_text())] == []


def test_no_pattern_has_a_possessive_group(project: Path) -> None:
    """Debian 12's Python 3.11.2 matches them wrongly (CPython's issue 106052)."""
    files = (file for folder in ("balancer", "loadtest", "tests", "tools") for file in (project / folder).rglob("*.py"))
    found = [file for file in files if POSSESSIVE_GROUP.search(file.read_text()) and not file.samefile(__file__)]
    assert found == [], "write (?>(?:...)*)"


def test_both_checks_find_their_mistake() -> None:
    assert asserts_on_values("assert x is not None and isinstance(x, int)\nassert x > 0") == [2]
    assert POSSESSIVE_GROUP.search("(?:ab)*+")
    assert not POSSESSIVE_GROUP.search("(?>(?:ab)*)")
