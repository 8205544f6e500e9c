"""The slots of backends that have left a pool, until every worker has let go of them. Then their metrics are deleted.

Invariant: a slot waits only for its own backend. If it waited for the end of its generation, one endless response would
keep the slots of all backends that leave after it began.
"""

from collections.abc import Callable, Iterable

from balancer.config.model import ResolvedBackend
from balancer.daemon.workers.messages import Retiring
from balancer.telemetry.aggregate import Aggregate

_NO_REPORT = Retiring(0, frozenset())


class RetiringSlots:
    """`workers()` returns the numbers of the configured workers. `is_configured` gets a backend's pool and name."""

    def __init__(
        self, counted: Aggregate, workers: Callable[[], Iterable[int]], is_configured: Callable[[str, str], bool]
    ) -> None:
        self._counted = counted
        self._workers = workers
        self._is_configured = is_configured
        self._removed: dict[int, tuple[ResolvedBackend, int]] = {}  # by slot, with the first generation without it
        self._reports: dict[int, Retiring] = {}  # by worker

    def __contains__(self, slot: int) -> bool:
        return slot in self._removed

    def add(self, backends: Iterable[ResolvedBackend], generation: int) -> None:
        self._removed.update((backend.slot, (backend, generation)) for backend in backends)

    def reported(self, worker: int, report: Retiring) -> None:
        self._reports[worker] = report

    def sweep(self) -> set[int]:
        """Forget the slots that no worker needs any more, and return them. O(waiting slots + their pools)."""
        reports = [self._reports.get(worker, _NO_REPORT) for worker in self._workers()]
        done = {
            slot
            for slot, (_, generation) in self._removed.items()
            if all(report.generation >= generation and slot not in report.slots for report in reports)
        }
        places = {(one.pool, one.name) for one, _ in map(self._removed.pop, done)}
        places -= {(one.pool, one.name) for one, _ in self._removed.values()}
        self._counted.forget_backends({place for place in places if not self._is_configured(*place)})
        return done
