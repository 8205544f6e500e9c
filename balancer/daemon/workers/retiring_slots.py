"""The slots of backends that have left a pool, until every worker has let go of them. Then their metrics are deleted.

Invariant: a slot waits only for its own backend. If it waited for the end of its generation, one endless response would
keep the slots of all backends that leave after it began.
"""

from collections.abc import Callable, Iterable

from balancer.clock import monotonic
from balancer.config.model import ResolvedBackend
from balancer.daemon.messages.worker import Retiring
from balancer.telemetry.aggregate import Aggregate

COUNTS_STAY = 90.0  # seconds; Prometheus scrapes once per minute by default, and must see why a backend has left
COUNTS_MAX = 1000  # the number of such backends, so that endless changes cannot make scrapes large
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
        self.last_counts: dict[tuple[str, str], float] = {}
        """The backends of which only the counters are left, each with the end of these. The earliest comes first."""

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
        now = monotonic()
        gone = self._unused(places)
        self._counted.forget_backends(gone, only_gauges=True)
        for place in gone:
            self.last_counts.pop(place, None)
            self.last_counts[place] = now + COUNTS_STAY
        self._counted.forget_backends(self._unused(self._take_expired(now)))
        return done

    def _unused(self, places: set[tuple[str, str]]) -> set[tuple[str, str]]:
        waiting = {(one.pool, one.name) for one, _ in self._removed.values()}
        return {place for place in places - waiting if not self._is_configured(*place)}

    def _take_expired(self, now: float) -> set[tuple[str, str]]:
        expired = set()
        for place, end in list(self.last_counts.items()):
            if now < end and len(self.last_counts) <= COUNTS_MAX:
                break
            del self.last_counts[place]
            expired.add(place)
        return expired
