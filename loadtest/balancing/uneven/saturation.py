"""How busy a proxy was in its worst second.

A saturated proxy lets new connections wait in the backlog of its listener, and clients leave there. Its backends then
get only a part of the load. That looks like a protection against overload, but it depends on the machine.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from threading import Event

from loadtest.harness.processes import tree

SATURATED = 90.0  # percent
_EVERY = 1.0  # seconds


def watch_busiest_thread(roots: Iterable[int], done: Event) -> float:
    """Watch these processes and their descendants until `done` is set.

    Returns the highest percentage of a second in which one thread ran or waited for a core.
    """
    files = [file for root in roots for pid in tree(root) for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    highest, began, before = 0.0, time.monotonic(), _busy_seconds(files)
    while not done.wait(_EVERY):
        now, after = time.monotonic(), _busy_seconds(files)
        highest = max([highest, *((after[file] - before[file]) / (now - began) for file in after.keys() & before)])
        began, before = now, after
    return round(100 * min(highest, 1.0), 1)  # the kernel adds a wait only when it ends


def _busy_seconds(files: Iterable[Path]) -> dict[Path, float]:
    found = {}
    for file in files:
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            ran, waited, _ = file.read_text(encoding="ascii").split()
            found[file] = (int(ran) + int(waited)) / 1e9
    return found
