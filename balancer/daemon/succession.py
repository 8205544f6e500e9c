"""What one supervisor passes to the next: standings, metrics, the cache and history, or a note for a later start."""

from balancer.clock import monotonic
from balancer.daemon.components import Components
from balancer.daemon.handover.metrics_relay import TOTALS
from balancer.daemon.handover.takeover import Predecessor
from balancer.daemon.messages.takeover import Past, TakeOver
from balancer.daemon.workers.in_flight_report import predecessor_loads
from balancer.health.backlogs import LONGEST_SILENCE
from balancer.telemetry.metrics import BACKEND_IN_FLIGHT, CODES
from balancer.telemetry.registry import Sample
from balancer.transport.scheduling.containment import contained


class Succession:
    def __init__(self, components: Components) -> None:
        self._own = components
        self._has_predecessor_loads = False

    def listen_to(self, predecessor: Predecessor) -> None:
        cache = self._own.workers.cache
        predecessor.open(counted=self.counted, gone=self.worker_gone, past=self._remember, cache=cache.inherit)

    def take_over(self, known: TakeOver) -> None:
        """Raises NotUsableError if this daemon must not take over."""
        self._own.reloader.check_takeover({backend.pool for backend in known.backends})
        self._own.standings.remember(known.backends)
        self._own.workers.tickets.inherit(known.tickets, known.tickets_since)

    @contained("statistics")
    def counted(self, worker: int, samples: list[Sample]) -> None:
        self._own.plane.metrics.add_old(worker, samples)
        if any(sample.family == BACKEND_IN_FLIGHT for sample in samples):
            self._send_predecessor_loads()
        if worker == TOTALS:
            self._own.view.counted_earlier(samples)
            self._own.plane.slots.check_series()
        else:
            self._own.standings.counted_by_predecessor(samples)

    def worker_gone(self, worker: int) -> None:
        self._own.plane.metrics.old_worker_gone(worker)
        self._own.plane.slots.check_series()
        self._send_predecessor_loads()

    def _send_predecessor_loads(self) -> None:
        loads = predecessor_loads(self._own.reloader.generation, self._own.view.counted)
        if loads.in_flight or self._has_predecessor_loads:
            self._own.workers.send_all(loads)
        self._has_predecessor_loads = bool(loads.in_flight)

    @contained("statistics")
    def _remember(self, past: Past) -> None:
        for part in self._own.parts.all:
            part.inherit(past)

    async def save_for_next_start(self) -> None:
        await self._own.workers.pull_counters()
        if monotonic() < self._own.workers.last_death + LONGEST_SILENCE:
            return  # nobody has counted the requests that it left at the backends
        with contained("saved state"):
            self._own.session_history.save_stop(self._own.standings.servers_without_backlog(self._abandoned_attempts))

    def _abandoned_attempts(self, pool: str, name: str) -> int:
        last_minute = self._own.view.traffic.attempts.of(pool, name)
        return 0 if last_minute is None else round(last_minute[CODES.index("none")])
