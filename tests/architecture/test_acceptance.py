"""The commands of the checklist for a release exist."""

import re
from importlib.util import find_spec
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent.parent
TEXT = (PROJECT / "tests/acceptance.md").read_text(encoding="utf-8")


def can_run(module: str) -> bool:
    spec = find_spec(module)
    return spec is not None and (spec.submodule_search_locations is None or bool(find_spec(f"{module}.__main__")))


def test_the_checklist_names_existing_modules_and_tests() -> None:
    modules, paths = re.findall(r"`python -m ([\w.]+)", TEXT), re.findall(r"[ `]((?:tests|\.ci)/[\w./]+)", TEXT)
    assert modules
    assert [module for module in modules if not can_run(module)] == []
    assert paths
    assert [path for path in paths if not (PROJECT / path).exists()] == []
