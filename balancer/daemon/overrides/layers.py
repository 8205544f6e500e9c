"""The weight, drain and origin of each backend, from the layers: file, deployment, this balancer, the cluster."""

from collections.abc import Collection, Mapping
from typing import Literal, Protocol

from balancer.config import model
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import Place
from balancer.daemon.overrides.deployment import names_of
from balancer.daemon.overrides.live_changes import LiveChanges


class Everywhere(Protocol):
    """The settings that operators made for all balancers of the cluster."""

    def weight(self, pool: str, name: str) -> int | None:
        """Return the weight of a backend, or None if the cluster has no weight for it."""

    def drained(self, pool: str, name: str) -> bool:
        """Whether the backend is drained."""

    def keeps_sessions(self, pool: str, name: str) -> bool:
        """Whether sticky sessions stay at the backend during its drain."""


class Layers:
    """The live settings of this balancer and of the whole cluster together. A backend uses the first of these weights
    that is set: the cluster-wide weight, the live weight of this balancer, the weight in its entry.

    A backend is drained if either the whole cluster or this balancer drains it.
    """

    def __init__(
        self,
        here: LiveChanges,
        everywhere: Everywhere | None = None,
        registered: Collection[Place] = (),
        file: Mapping[str, model.Pool] | None = None,
    ) -> None:
        self._here = here
        self._everywhere = LiveChanges() if everywhere is None else everywhere
        self._registered = registered
        self._file = file or {}

    def weight(self, pool: str, name: str) -> int | None:
        wide = self._everywhere.weight(pool, name)
        return self._here.weight(pool, name) if wide is None else wide

    def drained(self, pool: str, name: str) -> bool:
        return self._here.drained(pool, name) or self._everywhere.drained(pool, name)

    def weight_by(self, pool: str, name: str) -> Literal["balancer", "cluster"] | None:
        if self._everywhere.weight(pool, name) is not None:
            return "cluster"
        return None if self._here.weight(pool, name) is None else "balancer"

    def drained_by(self, pool: str, name: str) -> tuple[Literal["balancer", "cluster"], ...]:
        here: tuple[Literal["balancer"], ...] = ("balancer",) if self._here.drained(pool, name) else ()
        return (*here, "cluster") if self._everywhere.drained(pool, name) else here

    def source(self, pool: str, name: str) -> Literal["file", "api", "cluster", "container"]:
        if (pool, name) in self._registered:
            return "cluster"
        is_unwritten = self.is_deployed(pool, name) and name not in names_of(self._file[pool].backends)
        if is_unwritten or (pool, name) in self._here.added:
            return "api"
        return "container" if pool.endswith(SUFFIX) else "file"

    def is_deployed(self, pool: str, name: str) -> bool:
        """Whether the backend serves only because of a deployment."""
        if pool not in self._file:
            return False
        deployment = self._here.deployments.get(pool)
        if deployment is not None and name in names_of(deployment.new):
            return True
        record = self._here.deployed.get(pool)
        return record is not None and name in names_of(record.brought_into(self._file[pool]))

    def deployment(self, pool: str) -> str:
        return str(self._here.deployments.get(pool, ""))

    def in_use(self, pool: str, entry: model.Backend) -> tuple[int, bool]:
        """Return the weight in use, and whether the backend is drained."""
        weight = self.weight(pool, entry.name)
        return entry.weight if weight is None else weight, self.drained(pool, entry.name)

    def allows_work(self, pool: str, entry: model.Backend) -> bool:
        weight, drained = self.in_use(pool, entry)
        return weight > 0 and not drained

    def keeps_sessions(self, pool: str, entry: model.Backend) -> bool:
        """Whether sessions stay at a drained backend. True only if every drain of the backend allows it."""
        draining = [layer for layer in (self._here, self._everywhere) if layer.drained(pool, entry.name)]
        return bool(draining) and all(layer.keeps_sessions(pool, entry.name) for layer in draining)
