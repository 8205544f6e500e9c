"""Finds the problems of the logs: lines that were lost in the last minute, and a standard error that accepts nothing.

Invariant: the problems do not depend on a working log. They come from metrics and from the state of the writer.
"""

import errno
import os

from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import Problem
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.log_writer import PATIENCE, QUEUE_FULL


class LostLogs:
    """Call `turn` of each of `counts` once in each period."""

    def __init__(self, counted: Aggregate, now: float) -> None:
        self._lines = LastMinute(counted, now, metrics.ACCESS_LOG_LOST)
        self._events = LastMinute(counted, now, metrics.EVENT_LOG_LOST)
        self.counts = (self._lines, self._events)

    def problems(self, stalled_for: float) -> list[Problem]:
        """`stalled_for` is the number of seconds for which the supervisor's standard error has accepted nothing."""
        found = [
            _lost(f"the access log {path}", cells[0], reason) for (path, reason), cells in self._lines.each() if cells
        ]
        found += [_lost("standard error", cells[0], reason) for (reason,), cells in self._events.each() if cells]
        if stalled_for >= PATIENCE:
            text = f"standard error has accepted nothing for {stalled_for:,.0f} s, so events wait in memory or are lost"
            found.append(kinds.LOG_STALLED.problem(text))
        return found


def _lost(log: str, lines: float, reason: str) -> Problem:
    slow = "the disk or the program that reads them is too slow"
    cause = slow if reason == QUEUE_FULL else os.strerror(getattr(errno, reason, 0))
    return kinds.LOG_LINES_LOST.problem(f"{lines:,.0f} lines of {log} were lost in the last minute: {cause}")
