"""Closes idle connections to make room for new clients at a connection limit. The longest idle ones close first.

The rules are those of nginx (`ngx_drain_connections`). While there is room, this module does nothing, so it does not
slow down requests. An idle client notices nothing, because it opens another connection for its next request.
"""

import math
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.telemetry import events, metrics
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.exchange.listener_plan import ListenerPlan

log = get_logger()

AT_ONCE: Final = 32  # one search closes at most this many connections, and at most 1/SHARE of the idle ones
SHARE: Final = 8
SAMPLE: Final = 1000  # a search examines at most this many connections, chosen at random; this takes 0.5 ms
PAUSE: Final = 0.02  # seconds before the next search if no idle connection was found; this keeps refusals cheap
LINES_PER_MINUTE: Final = 10  # enough for all messages: each of the three limits has two different messages


class IdleConnections:
    def __init__(self, server: ConnectionServer) -> None:
        self._server = server
        self._search_at = 0.0  # the earliest time for the next search
        self._lines = LineLimit(LINES_PER_MINUTE)

    def make_room(self, limit: str, plan: ListenerPlan, *, of_listener: bool = False) -> bool:
        """Close some idle connections, because a new client of `plan` would exceed `limit`. Return whether any was
        closed. With `of_listener`, only connections of the same listener can make room.
        """
        now = monotonic()
        if now < self._search_at:
            return False
        server = self._server
        found = [one for one in server.downstreams if not of_listener or one.listener.column == plan.column]
        if len(found) > SAMPLE:
            found = server.rng.sample(found, SAMPLE)
        idle = [(since, one) for one in found if (since := one.idle_since()) != math.inf]
        idle.sort(key=itemgetter(0))
        closed = 0
        for _, connection in idle:
            if not connection.has_unread:
                server.dismiss(connection)
                closed += 1
                if closed >= min(AT_ONCE, len(idle) // SHARE):
                    break
        if closed:
            server.registry.cells(metrics.IDLE_CLOSED, limit)[0] += closed
            self.report(limit, plan, refused=False)
        else:
            self._search_at = now + PAUSE
        return closed > 0

    def report(self, limit: str, plan: ListenerPlan, *, refused: bool) -> None:
        """Log that `limit` is reached. `refused` means that there was no room for a client."""
        unlogged = self._lines.admit((limit, refused), monotonic())
        if unlogged is not None:
            log.warning(events.CONNECTIONS_FULL, listener=plan.name, limit=limit, refused=refused, unlogged=unlogged)
