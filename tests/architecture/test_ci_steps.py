"""`.ci/run` reports each failed step. Fakes stand in for the programs that it calls."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

FAKE = '#!/bin/sh\ncall="${0##*/} $*"\necho "$call" >>"$CALLS"\ncase "$call" in "$FAILING"*) exit 7;; esac\n'
ONLY_BY_NAME = ("extras", "venv", "lowest")
FAKES = (
    *("bin/python3", "bin/id", "bin/apt-get", ".ci/release"),
    *(f".venv/bin/{name}" for name in ("python", "pip", "ruff", "mypy", "mkdocs", "pytest")),
)


def run(project: Path, folder: Path, failing: str, *arguments: str) -> tuple[int, dict[str, str], list[str]]:
    """Return the exit code, the table of results, and the calls. Calls that begin with `failing` fail."""
    for name in FAKES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(FAKE)
        (folder / name).chmod(0o755)
    (calls := folder / "calls").touch()
    script = shutil.copy(project / ".ci" / "run", folder / ".ci")
    environ = {"PATH": f"{folder}/bin:/usr/bin:/bin", "CALLS": str(calls), "FAILING": failing}
    done = subprocess.run([script, *arguments], env=environ, capture_output=True, text=True, timeout=60, check=False)
    table = dict(re.findall(r"^(\w+) +(passed|FAILED) +\d+:\d\d$", done.stdout, re.MULTILINE))
    return done.returncode, table, [call.strip() for call in calls.read_text().splitlines()]


@pytest.mark.ci
def test_all_steps_run_and_the_docs_name_them(project: Path, tmp_path: Path) -> None:
    code, table, _ = run(project, tmp_path, "nothing")
    assert (code, set(table.values())) == (0, {"passed"})
    steps = re.findall(r"^step_(\w+)\(\)", (project / ".ci" / "run").read_text(), re.MULTILINE)
    assert list(table) == [*(step for step in steps if step not in ONLY_BY_NAME), "all"]
    page = (project / "docs" / "internals" / "testing.md").read_text()
    assert [step for step in steps if f"`{step}`" not in page] == []


@pytest.mark.ci
@pytest.mark.parametrize(
    ("failing", "steps", "skipped"),
    [
        ("ruff check", {"ruff"}, "ruff format"),
        ("release", {"package"}, "pip install -q --no-deps"),
        ("python3 -m venv", {"tests"}, "pip install -q -e"),
    ],
)
def test_a_step_ends_at_its_first_failure_and_later_steps_run(
    project: Path, tmp_path: Path, failing: str, steps: set[str], skipped: str
) -> None:
    code, table, calls = run(project, tmp_path, failing)
    assert code == 1
    assert {step for step, result in table.items() if result == "FAILED"} == {*steps, "all"}
    assert not any(call.startswith(skipped) for call in calls)
    assert calls[-1] == "python -m tests.installed"


@pytest.mark.ci
@pytest.mark.parametrize(("failing", "code"), [("nothing", 0), ("mypy", 7)])
def test_one_step_runs_after_the_installation(project: Path, tmp_path: Path, failing: str, code: int) -> None:
    got, _, calls = run(project, tmp_path, failing, "mypy")
    assert (got, calls[-2:]) == (code, ["pip install -q -e .[dev]", "mypy"])


@pytest.mark.ci
def test_an_unknown_step_runs_nothing(project: Path, tmp_path: Path) -> None:
    assert run(project, tmp_path, "nothing", "test") == (2, {}, [])
