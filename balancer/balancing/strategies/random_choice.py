"""The strategy `random`: each backend has the same chance, unless the weights differ."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.weighted_random import DRAWS_MAX, WeightedRandom

if TYPE_CHECKING:
    from random import Random


class RandomChoice:
    """`WeightedRandom` while the weights differ. A pick costs O(1), or O(n) if `exclude` has most of the backends."""

    __slots__ = ("_backends", "_weighted")

    name: ClassVar[str] = "random"
    description: ClassVar[str] = "each request gets a backend at random"
    honours_weights: ClassVar[bool] = True
    rotates: ClassVar[bool] = False

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> RandomChoice:
        return RandomChoice()

    def __init__(self) -> None:
        self._backends: list[BackendState] = []
        self._weighted: WeightedRandom | None = None

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        self._backends = list(eligible)
        weighted = WeightedRandom() if len(set(weights)) > 1 else None
        if weighted is not None:
            weighted.rebuild(eligible, weights)
        self._weighted = weighted

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        if self._weighted is not None:
            return self._weighted.pick(now, key, exclude, rng)
        backends = self._backends
        if not backends:
            return None
        if not exclude:
            return backends[int(rng.random() * len(backends))]
        for _ in range(DRAWS_MAX):
            backend = backends[int(rng.random() * len(backends))]
            if backend not in exclude:
                return backend
        rest = [backend for backend in backends if backend not in exclude]
        return rest[int(rng.random() * len(rest))] if rest else None
