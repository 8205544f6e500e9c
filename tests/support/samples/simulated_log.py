"""The access log that a simulated balancer would have written. So the true behaviour of its backends is known."""

from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from random import Random

import msgspec

from balancer.config import model
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.scenario import Job, Scenario, Server
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import Outcome

BEGIN = datetime(2026, 12, 1, tzinfo=UTC).timestamp()


def log_line(ended: float, total_ms: float, **fields: object) -> str:
    """Return a line in the usual format. `ended` is in seconds after BEGIN."""
    time = datetime.fromtimestamp(BEGIN + ended, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    usual = {"v": 1, "time": time, "route": "all", "pool": "web", "backend": "a", "attempts": 1, "method": "GET"}
    ending = {"target": "/", "status": 200, "reason": "ok", "first_byte_ms": total_ms, "total_ms": total_ms}
    return msgspec.json.encode(usual | ending | fields).decode() + "\n"


def simulated_log(scenario: Scenario, pool: model.Pool, seed: int = 1) -> list[str]:
    """Return one line for each attempt that a server has answered."""
    lines: list[str] = []
    servers = {name: partial(_LoggingServer, name, make, lines) for name, make in scenario.servers.items()}
    simulate(msgspec.structs.replace(scenario, servers=servers), pool, seed=seed)
    return lines


class _LoggingServer:
    def __init__(
        self, name: str, make: Callable[[Timeline, Random], Server], lines: list[str], timeline: Timeline, rng: Random
    ) -> None:
        self.name = name
        self.lines = lines
        self.timeline = timeline
        self._server = make(timeline, rng)

    def receive(self, job: Job) -> None:
        self._server.receive(_LoggedJob(job, self))


class _LoggedJob:
    def __init__(self, job: Job, server: _LoggingServer) -> None:
        self.request = job.request
        self.luck = job.luck
        self._job = job
        self._server = server
        self._began = server.timeline.now

    def reply(self, outcome: Outcome, status: int) -> None:
        now, route = self._server.timeline.now, self.request.route
        total_ms, first_byte_ms = (round((now - since) * 1000, 2) for since in (self.request.time, self._began))
        ending = {"status": status or outcome.status, "reason": outcome.reason, "first_byte_ms": first_byte_ms}
        self._server.lines.append(log_line(now, total_ms, backend=self._server.name, route=route, **ending))
        self._job.reply(outcome, status)
