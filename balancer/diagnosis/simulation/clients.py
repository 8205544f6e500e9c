"""The simulated clients: their deadlines, their session cookies, and what they got."""

import math
from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState
from balancer.diagnosis.simulation.logins import Logins
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Scenario
from balancer.diagnosis.simulation.timeline import Timeline, Timeouts

if TYPE_CHECKING:
    from balancer.diagnosis.simulation.exchange import Exchange


class Clients:
    """`waiting` is the number of exchanges that have not ended. `cookies` has the slot of each client's backend."""

    def __init__(self, scenario: Scenario, timeline: Timeline) -> None:
        self.waiting = 0
        self.cookies: dict[bytes, int] = {}
        self.result = Result()
        self._deadlines: dict[float, Timeouts[Exchange]] = {}  # by their length
        self._timeline = timeline
        self._scenario = scenario
        self._logins = Logins(scenario.start)

    def begin(self, exchange: Exchange) -> None:
        self.waiting += 1
        seconds = exchange.request.patience or self._scenario.deadline
        if seconds not in self._deadlines:
            self._deadlines[seconds] = Timeouts(self._timeline, seconds)
        self._deadlines[seconds].start(exchange)

    def end(self, exchange: Exchange, seconds: float | None, backend: BackendState | None) -> None:
        """Count an exchange that has ended. `seconds` is as in `Result.add`."""
        self.waiting -= 1
        name = None if backend is None else backend.name
        arrived = exchange.request.time - self._scenario.start
        if self._scenario.local_sessions and name is not None and seconds is not None and seconds < math.inf:
            if not self._logins.note_answer(exchange.request, name, self._timeline.now):
                seconds = None
            self.result.logouts = self._logins.lost
        if arrived >= 0.0:
            self.result.add(arrived, seconds, name, exchange.attempts)
