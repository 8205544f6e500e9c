"""How much the listeners with HTTP/3 use it, and what keeps clients from using it."""

from collections.abc import Iterator

from balancer.admin.listener_status import Http3Status
from balancer.admin.problems.kinds import HTTP3_HANDSHAKES_FULL, HTTP3_MISSING, Problem
from balancer.config.model import Config
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.transport.quic import libraries


class Http3Listeners:
    """The caller must keep `counts` up to date."""

    def __init__(self, counted: Aggregate, now: float) -> None:
        self._requests = LastMinute(counted, now, metrics.HTTP3_REQUESTS)
        self._handshakes = LastMinute(counted, now, metrics.HTTP3_HANDSHAKES)
        self.counts = (self._requests, self._handshakes)

    def statuses(self, config: Config) -> list[Http3Status]:
        return [
            Http3Status(
                name,
                _count(self._requests, name),
                _count(self._handshakes, name, "completed"),
                _count(self._handshakes, name, "failed") + _count(self._handshakes, name, "timed_out"),
            )
            for name in _offering(config)
            if not libraries.missing()
        ]

    def problems(self, config: Config) -> Iterator[Problem]:
        for name in _offering(config):
            if why := libraries.missing():
                yield HTTP3_MISSING.problem(f"clients cannot use HTTP/3: {why}", listener=name)
            if dropped := _count(self._handshakes, name, "dropped"):
                text = f"too many handshakes of HTTP/3 were open, so {dropped:,} first packets got no answer"
                yield HTTP3_HANDSHAKES_FULL.problem(text, listener=name)


def _offering(config: Config) -> list[str]:
    return [listener.name for listener in config.listeners if listener.http3 is not None]


def _count(counts: LastMinute, *labels: str) -> int:
    return round(sum(counts.of(*labels) or ()))
