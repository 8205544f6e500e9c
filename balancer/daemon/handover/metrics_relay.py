"""Carries metrics across upgrades: it adds the reports of workers and of the predecessor, and tells the successor.

Invariant: the successor counts each report once. It gets the totals so far, and after them each new report.
"""

from contextlib import suppress
from typing import Final

from balancer.daemon.handover.upgrade import Successor
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.registry import Sample

PREDECESSOR: Final = 1000  # in the metrics, worker N of the predecessor has the number 1000 + N
TOTALS: Final = -1  # in place of a worker's number: the samples are the totals of all earlier daemons


class MetricsRelay:
    def __init__(self, counted: Aggregate) -> None:
        self._counted = counted
        self._successor: Successor | None = None
        self._has_sent_totals = False

    def add(self, worker: int, samples: list[Sample]) -> None:
        self._counted.add(worker, samples)
        if self._has_sent_totals and self._successor is not None:
            self._successor.counted(worker, samples)

    def worker_gone(self, worker: int) -> None:
        self._counted.worker_gone(worker)
        if self._successor is not None:
            self._successor.worker_gone(worker)

    def add_old(self, worker: int, samples: list[Sample]) -> None:
        for sample in samples:
            with suppress(ValueError):  # the predecessor may have metrics that this version does not have
                self.add(PREDECESSOR + worker, [sample])

    def old_worker_gone(self, worker: int) -> None:
        self.worker_gone(PREDECESSOR + worker)

    def relay_to(self, successor: Successor) -> None:
        self._successor = successor

    def send_totals(self) -> None:
        assert self._successor is not None, "relay_to comes first"
        self._successor.counted(TOTALS, self._counted.totals())
        self._has_sent_totals = True
