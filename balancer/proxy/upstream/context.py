"""What all attempts of one worker share."""

import asyncio
from random import Random
from typing import Final

from balancer.balancing.backend import BackendState, LoadTable
from balancer.errors import Outcome
from balancer.proxy.upstream.buffer_space import BufferSpace
from balancer.proxy.upstream.collecting_uploads import CollectingUploads
from balancer.proxy.upstream.outcome_reports import OutcomeReports
from balancer.proxy.upstream.server_probes import ServerProbes
from balancer.telemetry import events, metrics
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import Deadlines, TimerWheel

log: Final = get_logger()


class MirrorUse:
    """The copies for mirrors in one worker. Their bounds hold across reloads, because no plan keeps these counts."""

    def __init__(self) -> None:
        self.size = 0  # in bytes
        self._copies: dict[str, int] = {}

    def copies(self, pool: str) -> int:
        return self._copies.get(pool, 0)

    def begin(self, pool: str) -> None:
        self._copies[pool] = self.copies(pool) + 1

    def grow(self, size: int) -> None:
        self.size += size

    def end(self, pool: str, size: int) -> None:
        self.size -= size
        if left := self._copies.pop(pool) - 1:
            self._copies[pool] = left


class UpstreamContext:
    """Create this object while the event loop runs."""

    def __init__(
        self, loads: LoadTable, registry: Registry, rng: Random, wheel: TimerWheel, deadlines: Deadlines
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.loads = loads
        self.registry = registry
        self.rng = rng
        self.wheel = wheel
        self.deadlines = deadlines
        self.reports = OutcomeReports(self.loop)
        self.mirrors = MirrorUse()
        self.buffer_space = BufferSpace(registry)
        self.collecting = CollectingUploads(loads)
        self.server_probes = ServerProbes(self.loop)
        self.upload_lines = LineLimit(100)  # in the log
        self.delay_lines = LineLimit(100, per_kind=3)  # the status needs three cases, which may come in one minute

    def count_retry(self, pool: str, reason: str) -> None:
        self.registry.cells(metrics.RETRIES, pool, reason)[0] += 1

    def log_failure(self, request_id: bytes, backend: BackendState | None, outcome: Outcome, detail: str) -> None:
        """Log why an attempt failed, at level debug. The access log has only a code for the reason."""
        log.debug(
            events.ATTEMPT_FAILED,
            request_id=request_id.decode("ascii"),
            pool=backend.pool if backend is not None else "-",
            backend=backend.name if backend is not None else "-",
            reason=outcome.reason,
            detail=detail,
        )
