"""Where our processes find their modules. All processes must be started in the way that ensures this."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import balancer
from balancer import python_process

PACKAGE = Path(balancer.__file__).parent


@pytest.mark.ci
def test_a_child_imports_nothing_from_the_current_folder_even_as_it_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in {*sys.stdlib_module_names, "sitecustomize", "usercustomize", "balancer", "click"}:
        (tmp_path / f"{name}.py").write_text(f"raise SystemExit('{name} of the current folder')")
    monkeypatch.setenv("PYTHONPATH", f":{PACKAGE.parent}:.")
    command = python_process.command("balancer", "--version")
    done = subprocess.run(
        command, env=python_process.environ(), cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith("balancer, version ")


@pytest.mark.ci
def test_a_child_process_uses_the_same_package_as_its_parent(tmp_path: Path) -> None:
    """A package that PYTHONPATH finds first is not used: a worker of another version would not understand the
    supervisor.
    """
    (tmp_path / "balancer.py").write_text("raise SystemExit('another balancer')")
    environ = {**python_process.environ(), "PYTHONPATH": str(tmp_path)}
    command = python_process.command("balancer", "--version")
    assert subprocess.run(command, env=environ, capture_output=True, timeout=60, check=False).returncode == 0


@pytest.mark.ci
def test_the_command_runs_in_a_deleted_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONPATH", raising=False)
    (tmp_path / "deleted").mkdir()
    monkeypatch.chdir(tmp_path / "deleted")
    (tmp_path / "deleted").rmdir()
    script = tmp_path / "script"
    script.write_text("from _balancer_command import main\nmain()\n")
    command = [sys.executable, str(script), "status", "--help"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_entries_for_the_current_folder_are_removed_from_sys_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    standard, named, target = os.path.dirname(os.__file__), str(tmp_path / "named"), tmp_path / "target"
    (target / "balancer-1.dist-info").mkdir(parents=True)
    (tmp_path / "relative").mkdir()
    monkeypatch.setenv("PYTHONPATH", f":relative:{named}")
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "bin" / "balancer")])

    def left(folder: Path, *entries: Path | str) -> list[str]:
        monkeypatch.chdir(folder)
        monkeypatch.setattr(sys, "path", [*map(str, entries), named, standard])
        python_process.use_installed_modules()
        return sys.path

    assert left(tmp_path, "", tmp_path, tmp_path / "relative", tmp_path / "bin") == [named, standard]
    assert left(tmp_path, PACKAGE.parent) == [named, standard], "the root of this clone"
    assert left(target, target) == [str(target), named, standard], "where pip install --target put us"
    assert left(Path(standard), standard) == [standard, named, standard], "Python's own modules"


def test_only_three_modules_use_the_python_executable() -> None:
    """`python_process` starts processes with it, `permissions` checks it, and `tracebacks` names it in advice."""
    using = {path.name for path in PACKAGE.rglob("*.py") if "sys.executable" in path.read_text(encoding="utf-8")}
    assert using == {"python_process.py", "permissions.py", "tracebacks.py"}


def test_a_process_that_may_not_raise_its_priority_keeps_its_priority(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    def refuse(*arguments: int) -> None:
        asked.append(arguments)
        raise PermissionError

    monkeypatch.setattr(os, "setpriority", refuse)
    python_process.run_urgently()
    assert asked == [(os.PRIO_PROCESS, 0, python_process.URGENT)]


@pytest.mark.ci
def test_raising_the_priority_of_an_ended_process_is_not_an_error() -> None:
    ended = subprocess.Popen([sys.executable, "-c", ""])
    ended.wait(timeout=60)
    with pytest.raises(ProcessLookupError):
        os.getpriority(os.PRIO_PROCESS, ended.pid)
    python_process.run_urgently(ended.pid)
