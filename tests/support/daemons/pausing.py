"""Stops a process with SIGSTOP, and returns when it stands still.

`kill` only marks the signal as pending: one thread of the process takes it when it next gets a processor and then stops
the others. On a busy machine the process can answer several requests in between.
"""

import os
import signal
import time
from pathlib import Path

PATIENCE = 30.0
_POLL = 0.001


def pause(pid: int) -> None:
    """Stop the process. Returns when all its threads stand still. Raises ProcessLookupError if it has ended."""
    os.kill(pid, signal.SIGSTOP)
    until = time.monotonic() + PATIENCE
    while not is_paused(pid):
        assert time.monotonic() < until, f"process {pid} did not take SIGSTOP"
        time.sleep(_POLL)


def resume(pid: int) -> None:
    """Continue a paused process."""
    os.kill(pid, signal.SIGCONT)


def is_paused(pid: int) -> bool:
    """Whether all threads of the process stand still. Raises ProcessLookupError if it has ended."""
    states = []
    for thread in Path(f"/proc/{pid}/task").glob("*/stat"):
        try:
            states.append(thread.read_text().rpartition(")")[2].split()[0])
        except FileNotFoundError, ProcessLookupError:
            continue  # this thread ended
    if not states or set(states) <= {"Z", "X"}:
        raise ProcessLookupError(f"process {pid} has ended")
    return set(states) == {"T"}
