"""What all attempts of one worker share."""

import asyncio
from random import Random
from typing import Final

from balancer.balancing.backend import BackendState, LoadTable
from balancer.errors import Outcome
from balancer.proxy.upstream.outcome_reports import OutcomeReports
from balancer.telemetry import events, metrics
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import Deadlines, TimerWheel

log: Final = get_logger()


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
