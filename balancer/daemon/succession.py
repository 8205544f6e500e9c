"""What a supervisor takes over from the one that it replaces in an upgrade: standings, metrics, the cache, history."""

from balancer.daemon.components import Components
from balancer.daemon.handover.metrics_relay import TOTALS
from balancer.daemon.handover.takeover import Predecessor
from balancer.daemon.messages.takeover import Past, TakeOver
from balancer.daemon.workers.in_flight_report import predecessor_loads
from balancer.telemetry.metrics import BACKEND_IN_FLIGHT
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
        self._own.metrics.add_old(worker, samples)
        if any(sample.family == BACKEND_IN_FLIGHT for sample in samples):
            self._send_predecessor_loads()
        if worker == TOTALS:
            self._own.view.counted_earlier(samples)
            self._own.slots.check_series()
        else:
            self._own.standings.counted_by_predecessor(samples)

    def worker_gone(self, worker: int) -> None:
        self._own.metrics.old_worker_gone(worker)
        self._own.slots.check_series()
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
