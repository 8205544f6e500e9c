"""Reads the counts of a daemon so that they include all that its workers have done before the call.

The supervisor waits only a moment for the reports of its workers, and then answers with older ones. An answer that came
sooner is certainly fresh.
"""

import time
from collections.abc import Callable

_SURELY_FRESH = 0.24  # seconds; a little less than PULL_TIMEOUT of balancer/daemon/workers/worker_slots.py
_REPEAT_SECONDS = 3.0  # on a very busy machine, every answer is slow


def with_fresh_counts[T](read: Callable[[], T]) -> T:
    """Call `read`, which asks the admin address. Call it again if the answer took so long that it may be old."""
    until = time.monotonic() + _REPEAT_SECONDS
    while True:
        began = time.monotonic()
        answer = read()
        if time.monotonic() - began < _SURELY_FRESH or began > until:
            return answer
