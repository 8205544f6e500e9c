"""A run with `--record` goes on where an earlier one has ended."""

import os
import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.ci

TESTS = """
import os, pytest

@pytest.fixture
def leak():
    yield
    assert False

@pytest.mark.parametrize("text", ["a b"])
def test_passes(text): pass
def test_fails(): assert False
def test_skips(): pytest.skip("no program")
def test_leaks(leak): pass
def test_is_killed_once():
    if not os.path.exists("killed"):
        os.mkdir("killed")
        os.kill(os.getpid(), 9)
"""


def run(project, folder, *options):
    (folder / "test_a.py").write_text(TESTS)
    (folder / "conftest.py").write_text("from tests.conftest import pytest_addoption, pytest_configure")
    command = [sys.executable, "-m", "pytest", "--record=record", *options]
    command.append("--basetemp=temporary")  # otherwise, it would spend its time on removing the folders of other runs
    environ = {**os.environ, "PYTHONPATH": str(project)}
    return subprocess.run(command, cwd=folder, env=environ, capture_output=True, text=True, timeout=200, check=False)


def test_after_a_kill_only_passed_tests_are_left_out(project, tmp_path):
    assert run(project, tmp_path).returncode == -signal.SIGKILL
    assert run(project, tmp_path, "-n1").returncode == pytest.ExitCode.TESTS_FAILED
    lines = (tmp_path / "record").read_text().splitlines()
    results = [(line.split()[0], line.partition("::test_")[2]) for line in lines]
    again = [("failed", "fails"), ("skipped", "skips"), ("failed", "leaks")]
    assert results == [("passed", "passes[a b]"), *again, *again, ("passed", "is_killed_once")]


def test_another_file_is_not_changed(project, tmp_path):
    (tmp_path / "record").write_text("some other text\n")
    assert "needs a new file or an earlier record" in run(project, tmp_path).stderr
    assert (tmp_path / "record").read_text() == "some other text\n"
