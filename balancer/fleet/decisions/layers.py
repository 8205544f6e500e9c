"""The weight, drain and origin of each backend, as the standings and the admin API need them."""

from collections.abc import Collection, Mapping
from typing import Literal

from balancer.config import model
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import Place
from balancer.fleet.decisions.deployment import names_of
from balancer.fleet.decisions.record import DecisionRecord


class Layers:
    def __init__(
        self, live: DecisionRecord, registered: Collection[Place] = (), file: Mapping[str, model.Pool] | None = None
    ) -> None:
        self._live = live
        self._registered = registered
        self._file = file or {}

    def weight(self, pool: str, name: str) -> int | None:
        change = self._live.in_effect.get((pool, name))
        return None if change is None else change.weight

    def drained(self, pool: str, name: str) -> bool:
        change = self._live.in_effect.get((pool, name))
        return change is not None and change.drained

    def weight_by(self, pool: str, name: str) -> Literal["balancer", "cluster"] | None:
        if self.weight(pool, name) is None:
            return None
        decision = self._live.in_force("weight", pool, name)
        return "cluster" if decision is not None and decision.is_shared else "balancer"

    def drained_by(self, pool: str, name: str) -> tuple[Literal["balancer", "cluster"], ...]:
        if not self.drained(pool, name):
            return ()
        shared = self._live.of_cluster.get(("drain", pool, name, None))
        if shared is None:
            return ("balancer",)
        return ("cluster",) if shared == self._live.in_force("drain", pool, name) else ("balancer", "cluster")

    def source(self, pool: str, name: str) -> Literal["file", "api", "cluster", "container"]:
        if (pool, name) in self._registered:
            return "cluster"
        is_unwritten = self.is_deployed(pool, name) and name not in names_of(self._file[pool].backends)
        if is_unwritten or (pool, name) in self._live.added:
            return "api"
        return "container" if pool.endswith(SUFFIX) else "file"

    def is_deployed(self, pool: str, name: str) -> bool:
        """Whether the backend serves only because of a deployment."""
        if pool not in self._file:
            return False
        deployment = self._live.deployments.get(pool)
        if deployment is not None and name in names_of(deployment.new):
            return True
        record = self._live.deployed.get(pool)
        return record is not None and name in names_of(record.brought_into(self._file[pool]))

    def deployment(self, pool: str) -> str:
        return str(self._live.deployments.get(pool, ""))

    def in_use(self, pool: str, entry: model.Backend) -> tuple[int, bool]:
        """Return the weight in use, and whether the backend is drained."""
        weight = self.weight(pool, entry.name)
        return entry.weight if weight is None else weight, self.drained(pool, entry.name)

    def allows_work(self, pool: str, entry: model.Backend) -> bool:
        weight, drained = self.in_use(pool, entry)
        return weight > 0 and not drained
