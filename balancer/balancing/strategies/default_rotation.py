"""The strategy `round_robin`, which is the default: turns that follow the weights, as in nginx and HAProxy."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.round_robin import RoundRobin
from balancer.balancing.strategies.weighted import Weighted

if TYPE_CHECKING:
    from random import Random


class DefaultRotation:
    """`Weighted` while the weights differ. Otherwise `RoundRobin`, whose picks cost less."""

    __slots__ = ("_round_robin", "_weighted")

    name: ClassVar[str] = "round_robin"
    description: ClassVar[str] = "the backends take turns"
    honours_weights: ClassVar[bool] = True
    rotates: ClassVar[bool] = True

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> DefaultRotation:
        return DefaultRotation(rng.random())

    def __init__(self, offset: float) -> None:
        self._round_robin = RoundRobin(offset)
        self._weighted: Weighted | None = None

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        self._round_robin.rebuild(eligible, weights)
        if len(set(weights)) > 1:
            weighted = self._weighted or Weighted()
            weighted.rebuild(eligible, weights)
            self._weighted = weighted
        else:
            self._weighted = None

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        if self._weighted is None:
            return self._round_robin.pick(now, key, exclude, rng)
        return self._weighted.pick(now, key, exclude, rng)
