"""The metrics for the CPU time and memory of the workers and the member. Only a scrape reads them, from the kernel.

Invariant: a counter goes on when its process is replaced. It lacks only the time since that process's last scrape.
"""

import mmap
from collections.abc import Mapping
from pathlib import Path

from balancer.clock import cpu_time
from balancer.telemetry.aggregate import SUPERVISOR, Aggregate
from balancer.telemetry.registry import Sample

type _Labels = tuple[str, ...]


class ProcessUsage:
    """The two series of each process of one kind. `cpu` and `memory` are their families."""

    def __init__(self, counted: Aggregate, cpu: str, memory: str) -> None:
        self._counted = counted
        self._cpu = cpu
        self._memory = memory
        self._seen: dict[_Labels, tuple[int, float]] = {}  # the process id and its CPU time at the last scrape

    def update(self, pids: Mapping[_Labels, int]) -> None:
        for labels in self._seen.keys() - pids.keys():
            self._counted.remove(self._memory, labels)
        for labels, pid in pids.items():
            try:
                seconds = cpu_time(pid)
                pages = int(Path(f"/proc/{pid}/statm").read_bytes().split()[1])
            except OSError:  # the process has just ended
                continue
            last_pid, last_seconds = self._seen.get(labels, (pid, 0.0))
            added = seconds - last_seconds if pid == last_pid else seconds
            self._seen[labels] = pid, seconds
            self._counted.add(SUPERVISOR, [Sample(self._cpu, labels, [added])])
            self._counted.set(self._memory, labels, pages * mmap.PAGESIZE)
