"""The pauses of the machine itself, for example those in which its host runs another virtual machine.

The probe has a higher priority than all measured programs, so that a long turn of a proxy is no pause.
"""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from loadtest.harness.open_loop import compile_program
from loadtest.harness.processes import RunError, on_core

type Pause = tuple[int, int]
"""Its beginning and end, in nanoseconds from the start of a run."""

_PRIORITY = 10


def compile_probe(folder: Path) -> Path:
    return compile_program([Path(__file__).with_name("pauses.c")], folder / "pauses")


def watch(probe: Path, core: int, start: int, end: int) -> list[Pause]:
    """Return the pauses of a core, or none without the right to real-time priority. Raises RunError."""
    with on_core(core), subprocess.Popen([probe, str(start), str(end)], stdout=subprocess.PIPE) as process:
        try:
            os.sched_setscheduler(process.pid, os.SCHED_FIFO, os.sched_param(_PRIORITY))
        except PermissionError:
            process.kill()
            return []
        lines = process.communicate()[0].splitlines()
    if process.returncode != 0:
        raise RunError(f"the probe for pauses ended with {process.returncode}")
    return [(int(began), int(ended)) for began, ended in map(bytes.split, lines)]


def is_disturbed(planned: int, pauses: Sequence[Pause]) -> bool:
    """Whether a request was due in a pause, or in as much time after it, in which the backlog is served."""
    return any(began <= planned <= ended + (ended - began) for began, ended in pauses)
