"""The strategy `random`: each backend has the same chance."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.balancing.backend import BackendState, LoadTable

if TYPE_CHECKING:
    from random import Random

# After this number of unsuccessful draws, the remaining backends are listed, because this is cheaper than more draws.
DRAWS_MAX: Final = 8


class RandomChoice:
    """The strategy object. A pick costs O(1), or O(n) if `exclude` has most of the backends. Weights are ignored."""

    __slots__ = ("_backends",)

    name: ClassVar[str] = "random"
    description: ClassVar[str] = "each request gets a backend at random"
    honours_weights: ClassVar[bool] = False
    rotates: ClassVar[bool] = False

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> RandomChoice:
        return RandomChoice()

    def __init__(self) -> None:
        self._backends: list[BackendState] = []

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        self._backends = list(eligible)

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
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
