"""Checks tests/acceptance.md: each line names a proof, and each proof exists."""

import ast
import re
from importlib.util import find_spec
from pathlib import Path

import pytest

PROJECT = Path(__file__).resolve().parent.parent.parent
TEXT = (PROJECT / "tests/acceptance.md").read_text(encoding="utf-8")
LAST = {"A": 10, "B": 8, "C": 9, "D": 5, "E": 8, "F": 4, "G": 4, "H": 4, "I": 3}
LINES = [f"{part}{number}" for part, last in LAST.items() for number in range(1, last + 1)]

# "## A3 ..." up to the next heading: the line in words, then its proofs as list items with a command in code type.
SECTIONS = dict(re.findall(r"^## ([A-I]\d+)\b(.*?)(?=^## |\Z)", TEXT, re.DOTALL | re.MULTILINE))
PROOFS = [
    (name, command)
    for name, section in SECTIONS.items()
    for command in re.findall(r"^- `([^`]+)`", section, re.MULTILINE)
]


def names_of_tests(path: Path) -> set[str]:
    """The test functions of a module. Those in classes are written as Class::name."""
    names = set()
    for node in ast.parse(path.read_text(encoding="utf-8")).body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            names.add(node.name)
        elif isinstance(node, ast.ClassDef):
            names |= {f"{node.name}::{item.name}" for item in node.body if isinstance(item, ast.FunctionDef)}
    return names


def missing(command: str) -> str:
    """The part of a proof that does not exist, or "" if everything exists."""
    words = command.split()
    if words[0] == ".ci/run":
        return "" if (PROJECT / words[0]).is_file() else words[0]
    if words[:2] == ["python", "-m"]:
        top = words[2].partition(".")[0]
        if top not in {"balancer", "loadtest", "tests"}:
            return f"{words[2]} is not of this project"
        spec = find_spec(words[2])
        runs = spec is not None and (spec.submodule_search_locations is None or find_spec(f"{words[2]}.__main__"))
        return "" if runs else words[2]
    if words[0] != "pytest":
        return f"a proof is a pytest, python -m or .ci/run command, not {words[0]}"
    targets = [word for word in words[1:] if word.startswith("tests")]
    if not targets:
        return "which tests?"
    for target in targets:
        file, _, name = target.partition("::")
        path = PROJECT / file
        if not path.exists():
            return file
        if path.is_dir() and not list(path.rglob("test_*.py")):
            return f"{file} has no tests"
        if name and name.partition("[")[0] not in names_of_tests(path):
            return target
    return ""


def test_the_page_has_one_section_for_each_requirement() -> None:
    assert list(SECTIONS) == LINES


def test_each_requirement_has_a_command_that_checks_it() -> None:
    assert [name for name in LINES if name not in dict(PROOFS)] == []


def test_each_command_names_existing_tests_and_modules() -> None:
    assert [(name, command, missing(command)) for name, command in PROOFS if missing(command)] == []


def has_full_tests(command: str) -> bool:
    """Whether a file that the command names has a test with the mark `full`."""
    files = [PROJECT / word.partition("::")[0] for word in command.split() if word.startswith("tests")]
    sources = [path for file in files for path in ([file] if file.is_file() else sorted(file.rglob("test_*.py")))]
    return any("mark.full" in path.read_text(encoding="utf-8") for path in sources)


def test_each_command_with_the_mark_full_runs_at_least_one_test() -> None:
    """If no test in X has this mark, `pytest -m full X` runs nothing and still passes."""
    full = [(name, command) for name, command in PROOFS if " -m full " in f"{command} "]
    assert full
    assert [(name, command) for name, command in full if not has_full_tests(command)] == []
    assert not has_full_tests("pytest -m full tests/unit/test_errors.py")


@pytest.mark.parametrize(
    "command",
    [
        "pytest tests/architecture/test_acceptance.py::test_of_nothing",
        "pytest tests/architecture/test_nothing.py",
        "pytest",
        "python -m loadtest.nothing",
        "python -m json.tool",
        "make check",
    ],
)
def test_a_command_with_a_missing_test_or_module_is_reported(command: str) -> None:
    assert missing(command)
