"""What `balancer status` prints about a site with many pools: one line for each, or the tables of a few."""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from balancer.admin.problems.kinds import Problem
from balancer.admin.status import UNCHECKED, UP, BackendStatus, Lately, PoolStatus


class PoolSummary(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One pool in the last minute. `attempts` may be left out while none has failed."""

    name: str
    deployment: str = ""
    backends: int = 0
    up: int = 0
    unchecked: int = 0
    in_flight: int = 0
    attempts: int = 0
    failed_attempts: int = 0
    requests: int = 0
    per_second: float = 0.0
    errors: int = 0
    client_errors: int = 0

    def with_backends(self, further: Sequence[BackendStatus]) -> PoolSummary:
        words = [backend.health for backend in further]
        return replace(
            self,
            backends=self.backends + len(further),
            up=self.up + words.count(UP),
            unchecked=self.unchecked + words.count(UNCHECKED),
            in_flight=self.in_flight + sum(backend.in_flight for backend in further),
            attempts=self.attempts + sum(backend.last_minute.requests for backend in further),
            failed_attempts=self.failed_attempts + sum(backend.last_minute.errors for backend in further),
        )


class Excerpt(msgspec.Struct, frozen=True, kw_only=True):
    """All problems, with either some `pools` or the `summaries` of all."""

    problems: list[Problem]
    pools: list[PoolStatus] = []
    summaries: list[PoolSummary] = []
    last_minute: Lately | None = None


def summary_of(pool: PoolStatus) -> PoolSummary:
    clients = pool.last_minute
    summary = PoolSummary(
        name=pool.name,
        deployment=pool.deployment,
        requests=clients.requests,
        per_second=clients.per_second,
        errors=clients.errors,
        client_errors=clients.client_errors,
    )
    return summary.with_backends(pool.backends)
