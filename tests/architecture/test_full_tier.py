"""The tier `full` runs tests side by side, but loads alone. `--scale` enlarges it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.running import tiers
from tests.support.running.full_tier import ALONE, LONGEST

BESIDE = """
import pathlib, time, pytest

@pytest.mark.full
@pytest.mark.parametrize("number", range(3))
def test_meets_the_other_file(number):
    pathlib.Path(__name__ + ".began").touch()
    while len(list(pathlib.Path().glob("*.began"))) < 2:
        time.sleep(0.01)
    time.sleep({seconds})
    pathlib.Path(__name__ + str(number) + ".ended").touch()
"""
LOAD = """
import pathlib, pytest

@pytest.mark.full
def test_begins_after_all_others():
    assert len(list(pathlib.Path().glob("*.ended"))) == 6
"""


def test_the_listed_tests_exist(project: Path) -> None:
    for beginning in (*ALONE, *LONGEST):
        file, _, name = beginning.partition("::")
        assert f"def {name}" in (project / file).read_text(encoding="utf-8")


@pytest.mark.ci
def test_a_load_waits_for_the_tests_that_run_side_by_side(project: Path, tmp_path: Path) -> None:
    files = {
        "conftest.py": "from tests.conftest import pytest_addoption, pytest_collection_order, pytest_configure",
        "test_quick.py": BESIDE.format(seconds=0),
        "test_slow.py": BESIDE.format(seconds=0.3),
        ALONE[0]: LOAD,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    command = [sys.executable, "-m", "pytest", "-m", "full", "-n2", "--dist=loadfile", "--timeout=100"]
    command.append("--basetemp=temporary")  # otherwise, it would spend its time on removing the folders of other runs
    environ = {**os.environ, "PYTHONPATH": str(project)}
    done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=250, check=False)
    assert "7 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize(("scale", "cases"), [(1, "ae"), (2, "ace"), (9, "abcde")])
def test_a_scale_enlarges_sizes_and_samples(monkeypatch: pytest.MonkeyPatch, scale: int, cases: str) -> None:
    monkeypatch.setattr(tiers.RUN, "scale", scale)
    assert tiers.scaled(10) == 10 * scale
    assert tiers.sampled("abcde", 4) == list(cases)
