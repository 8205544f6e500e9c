"""`.ci/run` reports each failed step. Fakes stand in for the programs that it calls."""

import re
import resource
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

FAKE = '#!/bin/sh\ncall="${0##*/} $*"\necho "$call" >>"$CALLS"\ncase "$call" in "$FAILING"*) exit 7;; esac\n'
FAKES = (
    *("bin/python3", "bin/id", "bin/apt-get", ".ci/release"),
    *(f".venv/bin/{name}" for name in ("python", "pip", "ruff", "mypy", "pytest", "mkdocs")),
)


def run(
    project: Path, folder: Path, failing: str, *arguments: str, **settings: str
) -> tuple[int, dict[str, str], list[str]]:
    """Return the exit code, the table of results, and the calls. Calls that begin with `failing` fail."""
    for name in FAKES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(FAKE)
        (folder / name).chmod(0o755)
    (calls := folder / "calls").touch()
    (folder / ".ci/reap").write_text('#!/bin/sh\nexec "$@"\n')
    (folder / ".ci/reap").chmod(0o755)
    script = shutil.copy(project / ".ci" / "run", folder / ".ci")
    environ = {"PATH": f"{folder}/bin:/usr/bin:/bin", "CALLS": str(calls), "FAILING": failing, **settings}
    done = subprocess.run([script, *arguments], env=environ, capture_output=True, text=True, timeout=60, check=False)
    table = dict(re.findall(r"^(\w+) +(passed|FAILED) +\d+:\d\d +\d+:\d\d$", done.stdout, re.MULTILINE))
    return done.returncode, table, [call.strip() for call in calls.read_text().splitlines()]


@pytest.mark.ci
def test_all_steps_run_and_the_workflow_has_them(project: Path, tmp_path: Path) -> None:
    code, table, _ = run(project, tmp_path, "nothing")
    assert (code, set(table.values())) == (0, {"passed"})
    jobs = yaml.safe_load((project / ".github/workflows/ci.yml").read_text())["jobs"]
    hosted = {job["with"]["step"] for job in jobs.values()} | set(jobs["checkout"]["strategy"]["matrix"]["step"])
    assert set(table) - hosted == {"headers", "programs", "venv", "peers", "all"}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("failing", "steps", "skipped"),
    [
        ("ruff check", {"ruff"}, "ruff format"),
        ("release", {"package"}, "pip install -q --no-deps"),
        ("python3 -m venv .venv", {"venv"}, "pip install -q --no-compile -e"),
        ("pytest -n 0", {"tests"}, "pytest --cov"),
    ],
)
def test_a_step_ends_at_its_first_failure_and_later_steps_run(
    project: Path, tmp_path: Path, failing: str, steps: set[str], skipped: str
) -> None:
    code, table, calls = run(project, tmp_path, failing)
    assert code == 1
    assert {step for step, result in table.items() if result == "FAILED"} == {*steps, "all"}
    assert not any(call.startswith(skipped) for call in calls)
    assert any(call.startswith("python -m tests.installed") for call in calls)


@pytest.mark.ci
def test_the_last_step_in_the_background_can_fail_the_run(project: Path, tmp_path: Path) -> None:
    code, table, _ = run(project, tmp_path, "python -m pytest --durations=10 --cpu-times=25 -m ci")
    assert code == 1
    assert {step for step, result in table.items() if result == "FAILED"} == {"computing", "units", "all"}


@pytest.mark.ci
@pytest.mark.parametrize(("failing", "code"), [("nothing", 0), ("mypy", 7)])
def test_one_step_runs_after_the_installation(project: Path, tmp_path: Path, failing: str, code: int) -> None:
    got, _, calls = run(project, tmp_path, failing, "mypy")
    assert (got, calls[-2:]) == (code, ["pip install -q --no-compile -e .[dev]", "mypy"])


@pytest.mark.ci
def test_an_unknown_step_runs_nothing(project: Path, tmp_path: Path) -> None:
    assert run(project, tmp_path, "nothing", "test") == (2, {}, [])


@pytest.mark.ci
def test_the_parts_have_each_file_once_and_build_no_wheel(project: Path, tmp_path: Path) -> None:
    (tmp_path / "tests").symlink_to(project / "tests")
    for part in ("1/2", "2/2"):
        code, _, calls = run(project, tmp_path, "release", "compiled", PART=part, WHEELS="wheels")
        assert code == 0
    files = [project / word for call in calls for word in call.split() if word.endswith(".py")]
    assert len(files) == len(set(files))
    assert set(files) > set(project.glob("tests/integration/**/test_*.py"))


@pytest.mark.ci
def test_the_cpu_time_of_an_orphan_counts_and_the_status_stays(project: Path) -> None:
    orphan = "import time\nwhile time.process_time() < 0.5: pass"
    script = 'pid=$("$0" -c "$1" & echo $!); while [ -e /proc/$pid ]; do sleep 0.05; done; exit 7'
    command = [sys.executable, project / ".ci/reap", "sh", "-c", script, sys.executable, orphan]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    assert subprocess.run(command, timeout=60, check=False).returncode == 7
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    assert after.ru_utime + after.ru_stime >= before.ru_utime + before.ru_stime + 0.5
