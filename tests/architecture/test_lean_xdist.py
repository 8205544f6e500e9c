"""No result is lost between a worker of xdist and the main process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ENDINGS = """
import pytest

@pytest.fixture
def bad_setup():
    raise OSError

@pytest.fixture
def bad_teardown():
    yield
    raise OSError

@pytest.fixture
def talks():
    yield
    print("last", "words")

def test_setup(bad_setup): ...
def test_teardown(bad_teardown): ...
def test_fails(talks): assert False

@pytest.mark.skip
def test_skipped(): ...
"""


@pytest.mark.ci
def test_a_quiet_run_reports_each_ending_of_a_test(project: Path, tmp_path: Path) -> None:
    hooks = "pytest_addoption, pytest_configure, pytest_xdist_make_scheduler"
    (tmp_path / "conftest.py").write_text(f"from tests.conftest import {hooks}")
    for number in range(3):
        (tmp_path / f"test_{number}.py").write_text(ENDINGS)
    (tmp_path / "test_crash.py").write_text("import os\ndef test_crash(): os._exit(1)")
    command = [sys.executable, "-m", "pytest", "-q", "-n1", "--dist=loadfile", "--max-worker-restart=0"]
    command.append(f"--basetemp={tmp_path / 'temporary'}")
    environ = {**os.environ, "PYTHONPATH": str(project)}
    done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=250, check=False)
    assert "4 failed, 3 passed, 3 skipped, 6 errors" in done.stdout, done.stdout + done.stderr
    assert "last words" in done.stdout
    assert "crashed while running 'test_crash.py::test_crash'" in done.stdout
