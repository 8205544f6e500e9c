"""Finds UDP backends that answer no session while their neighbours do.

Silence alone shows nothing: many protocols have no answers, and servers ignore the datagrams of strangers.
"""

from collections.abc import Iterator
from typing import NamedTuple

from balancer.admin.problems.kinds import BACKEND_SILENT, Problem
from balancer.config import model
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute

SESSIONS_MIN = 3
CHANCE = 0.002  # as for the silence of HTTP backends
_TAKEN = metrics.CODES.index("1xx")


class Sessions(NamedTuple):
    """The last minute of a backend. `in_a_row` are the unanswered sessions since its last datagram."""

    taken: int
    answered: int
    in_a_row: int


def silent_backends(pool: str, backends: dict[str, Sessions]) -> Iterator[Problem]:
    """A burst of junk leaves sessions unanswered at all backends, so only clearly shorter streaks are witnesses."""
    longest = max((each.in_a_row for each in backends.values()), default=0)
    witnesses = {name: each for name, each in backends.items() if each.answered and 4 * each.in_a_row <= longest}
    taken, answered = sum(each.taken for each in witnesses.values()), sum(each.answered for each in witnesses.values())
    if not answered:
        return
    unanswered_share = (taken - answered + 1) / (taken + 2)  # never 0, because few sessions prove little
    for name, each in backends.items():
        if name not in witnesses and each.in_a_row >= SESSIONS_MIN and unanswered_share**each.in_a_row <= CHANCE:
            yield BACKEND_SILENT.problem(
                f"silent: it has answered none of its last {each.in_a_row:,} sessions, while other backends answered "
                f"{answered:,} of {taken:,} in the last minute",
                pool=pool,
                backend=name,
            )


class SilentBackends:
    """`attempts` has BACKEND_REQUESTS and BACKEND_DURATION. The caller must keep it and `counts` up to date."""

    def __init__(self, counted: Aggregate, now: float, attempts: LastMinute) -> None:
        self._counted = counted
        self._attempts = attempts
        self._datagrams = LastMinute(counted, now, metrics.UDP_DATAGRAMS)
        self.counts = (self._datagrams,)
        self._pools: list[model.Pool] = []

    def configure(self, config: model.Config) -> None:
        names = {each.udp.pool for each in config.listeners if each.udp is not None and each.udp.mode != "query"}
        self._pools = [pool for pool in config.pools if pool.name in names]

    def problems(self) -> list[Problem]:
        found: list[Problem] = []
        for pool in self._pools:
            backends = {each.name: self._sessions(pool.name, each.name) for each in pool.backends}
            found += silent_backends(pool.name, backends)
        return found

    def _sessions(self, *labels: str) -> Sessions:
        cells = self._attempts.of(*labels)
        if cells is None:
            return Sessions(0, 0, 0)
        taken = round(cells[_TAKEN])
        # The times may be those of TCP connections in the same pool, or of refusals.
        timed = sum(cells[len(metrics.CODES) : -1]) - (sum(cells[: len(metrics.CODES)]) - taken)
        answered = min(max(round(timed), 0), taken) if self._datagrams.of(*labels, "out") else 0
        in_a_row = round(self._counted.values(metrics.UDP_UNANSWERED, labels)[0])
        return Sessions(taken, answered, min(in_a_row, taken - answered))
