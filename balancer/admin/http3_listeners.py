"""How much the listeners with HTTP/3 use it, and what keeps clients from using it."""

from collections.abc import Iterator

import msgspec

from balancer.admin.problems.kinds import HTTP3_HANDSHAKES_FULL, HTTP3_MISSING, Problem
from balancer.config.model import Config
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.transport.quic import libraries


class Http3Status(msgspec.Struct, frozen=True):
    """The counts of the last minute. `connections` are new ones."""

    listener: str
    requests: int
    connections: int
    failed_handshakes: int

    @property
    def summary(self) -> str:
        if not (self.requests or self.connections or self.failed_handshakes):
            return "no client in the last minute; if that stays so, check that the firewall lets its UDP port through"
        return (
            f"requests {self.requests:,}, new connections {self.connections:,}, "
            f"failed handshakes {self.failed_handshakes:,} in the last minute"
        )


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
