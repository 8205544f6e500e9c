"""Counts and logs clients that flood the balancer over HTTP/2.

A client can open new connections all the time. So the log gets one line per minute for each client and kind of flood,
and there is a limit for all lines together.
"""

from balancer.clock import monotonic
from balancer.errors import Outcome
from balancer.telemetry import events, metrics
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry

log = get_logger()

LINES_PER_MINUTE = 20  # per worker, which is at most 8 MB a day


class Floods:
    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._limit = LineLimit(LINES_PER_MINUTE)

    def stopped(self, listener: str, client: str, outcome: Outcome, detail: str) -> None:
        """Record that a connection of `client` was ended because of a flood."""
        self._registry.cells(metrics.TERMINATIONS, listener, outcome.source, outcome.phase, outcome.reason)[0] += 1
        self.log(listener, client, outcome, detail)

    def log(self, listener: str, client: str, outcome: Outcome, detail: str) -> None:
        unlogged = self._limit.admit((listener, client, outcome.reason), monotonic())
        if unlogged is not None:
            log.warning(
                events.FLOOD_STOPPED,
                listener=listener,
                client=client or "unix",
                reason=outcome.reason,
                detail=detail,
                unlogged=unlogged,
            )
