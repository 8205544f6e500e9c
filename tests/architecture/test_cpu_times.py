"""`pytest --cpu-times` charges each file for the processes that it starts."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

LEAVES_AN_ORPHAN = """
import subprocess, sys

def test():
    work = "import time\\nwhile time.process_time() < 0.5: pass"
    subprocess.run(["sh", "-c", '"$0" -c "$1" &', sys.executable, work], capture_output=True)
"""


@pytest.mark.ci
def test_the_time_of_an_orphan_counts_for_its_file(project: Path, tmp_path: Path) -> None:
    (tmp_path / "test_costly.py").write_text(LEAVES_AN_ORPHAN)
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.running.cpu_times", "--cpu-times=0"]
    environ = os.environ | {"PYTHONPATH": str(project), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    output = subprocess.check_output(command, cwd=tmp_path, env=environ, text=True, timeout=200)
    if "--cpu-times has no effect" in output:
        pytest.skip("this system forbids perf_event_open")
    [seconds] = re.findall(r"([\d.]+)s CPU test_costly.py", output)
    assert float(seconds) >= 0.4
