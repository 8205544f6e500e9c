"""Finds asserts that check values. The linter can only forbid all asserts, also those for the type checker."""

import ast
from pathlib import Path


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


def test_only_an_assert_on_a_value_is_found() -> None:
    assert asserts_on_values("assert x is not None and isinstance(x, int)\nassert x > 0") == [2]
