"""Least connections for large pools, by the power of two choices: draw two backends by weight, and take the less
loaded one. This is almost as good as comparing all, and its cost does not grow with the pool.
"""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.weighted_random import WeightedRandom

if TYPE_CHECKING:
    from random import Random

EXACT_MAX: Final = 64
"""In a pool of up to this number of backends, each pick compares all of them."""


class TwoChoices:
    """A pick costs O(workers), or O(n) if `exclude` has most of the backends."""

    __slots__ = ("_loads", "_random", "_weights")

    def __init__(self, loads: LoadTable, backends: Sequence[BackendState], weights: Sequence[int]) -> None:
        self._loads = loads
        self._weights = dict(zip(backends, weights, strict=True))
        self._random = WeightedRandom()
        self._random.rebuild(backends, weights)

    def pick(self, exclude: Collection[BackendState], rng: Random) -> BackendState | None:
        first = self._random.pick(now=0.0, key=None, exclude=exclude, rng=rng)
        second = self._random.pick(now=0.0, key=None, exclude=exclude, rng=rng)
        if first is None or second is None:
            return None
        return second if self._is_less_loaded(second, first) else first

    def _is_less_loaded(self, backend: BackendState, other: BackendState) -> bool:
        """It must also hold after one more request. Otherwise a light backend, which is mostly idle, gets too many."""
        requests = self._loads.total_with_abandoned(backend.slot)
        other_requests = self._loads.total_with_abandoned(other.slot)
        weight = self._weights[backend]
        other_weight = self._weights[other]
        is_lower = requests / weight < other_requests / other_weight
        return is_lower and (requests + 1) / weight <= (other_requests + 1) / other_weight

    def waits(self) -> dict[BackendState, float]:
        """Random picks have no rotation to pass on."""
        return {}
