"""Finds the workers that are overloaded: they use a whole core, or their event loop is late again and again."""

from collections.abc import Iterable
from typing import NamedTuple

from balancer.admin.problems.kinds import WORKER_OVERLOADED, Problem

BUSY = 0.9  # a worker is overloaded above this share of a core, because requests then wait for each other
LATE = 0.2  # an event loop counts as late from this delay in seconds, which clients notice
LATE_LOOKS = 3  # report only after this many late checks; a reload or a pause of the machine delays just one check


class Reading(NamedTuple):
    """The state of a worker: its CPU time since its start, and the recent delay of its event loop, in seconds."""

    slot: int
    pid: int
    cpu: float
    lag: float


class WorkerLoad:
    """Compares each reading of a worker with the previous one. Call `look` regularly, with pauses of some seconds."""

    def __init__(self) -> None:
        self._before: dict[int, tuple[float, float, int]] = {}  # by process: time, CPU time, number of late checks
        self.problems: list[Problem] = []

    def look(self, readings: Iterable[Reading], now: float) -> None:
        before, self._before = self._before, {}
        texts = []
        for slot, pid, cpu, lag in readings:
            then, cpu_then, late = before.get(pid, (now, cpu, 0))
            late = late + 1 if lag >= LATE else 0
            self._before[pid] = now, cpu, late
            share = (cpu - cpu_then) / (now - then) if now > then else 0.0
            if share >= BUSY:
                texts.append(f"worker {slot} is overloaded: it uses {share:.0%} of a CPU core")
            elif late >= LATE_LOOKS:
                texts.append(f"worker {slot} is overloaded or lacks CPU time: it reacts {lag * 1000:,.0f} ms late")
        self.problems = [WORKER_OVERLOADED.problem(text) for text in texts]
