"""The commands of the checklist for a release exist, and `.ci/accept` reports and repeats those that fail."""

import re
import shutil
import subprocess
from importlib.util import find_spec
from pathlib import Path

import pytest

from loadtest.__main__ import MODULES

PROJECT = Path(__file__).resolve().parent.parent.parent
TEXT = "".join((PROJECT / name).read_text(encoding="utf-8") for name in (".ci/accept", "docs/internals/releasing.md"))


def can_run(module: str) -> bool:
    spec = find_spec(module)
    return spec is not None and (spec.submodule_search_locations is None or bool(find_spec(f"{module}.__main__")))


def test_the_checklist_names_existing_modules_and_tests() -> None:
    modules, paths = re.findall(r"python -m ([\w.]+)", TEXT), re.findall(r"[ `]((?:tests|\.ci)/[\w./-]+)", TEXT)
    assert modules
    assert [module for module in modules if not can_run(module)] == []
    assert paths
    assert [path for path in paths if not (PROJECT / path).exists()] == []
    assert set(re.findall(r"-m loadtest ([\w-]+)", TEXT)) <= set(MODULES)


@pytest.mark.ci
def test_a_failed_check_stops_no_other_and_is_the_only_one_to_be_repeated(tmp_path: Path) -> None:
    for name in (
        ".ci/run",
        "bin/git",
        "bin/python3",
        ".venv/bin/python",
        ".venv/bin/pytest",
        ".venv/installed/bin/pip",
        ".venv/installed-last/bin/pip",
    ):
        program = tmp_path / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text('#!/bin/sh\ntest "$*" != "$FAILING"\n')
        program.chmod(0o755)
    script = shutil.copy(PROJECT / ".ci/accept", tmp_path / ".ci")

    def accept(failing: str, *options: str) -> tuple[int, list[str]]:
        environ = {"PATH": f"{tmp_path}/bin:/usr/bin:/bin", "FAILING": failing}
        command = [script, *options]
        done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=60, check=False)
        return done.returncode, done.stdout.strip().splitlines()

    status, lines = accept("-m tests.conformance")
    assert (status, lines[-1]) == (1, "FAILED: python -m tests.conformance")
    assert accept("nothing") == (0, ["== python -m tests.conformance", "all checks have passed"])

    status, lines = accept("-m tests.mutation", "--all")
    assert (status, lines[-1]) == (1, "FAILED: python -m tests.mutation")
    assert "== .ci/run" not in lines
