"""The strategy `least_connections`: picks the backend with the fewest requests in flight, from all workers together.
Among equals, the least recently picked one wins. Requests abandoned at a hung backend still count (`abandoned`).

Two kinds of pools use a variant: `WeightedTurns` if the weights differ, and `TwoChoices` if the pool is large.
"""

from bisect import bisect
from collections.abc import Collection, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.two_choices import EXACT_MAX, TwoChoices
from balancer.balancing.strategies.weighted_turns import WeightedTurns

if TYPE_CHECKING:
    from random import Random


def pick_least_loaded(
    rotation: list[BackendState], loads: LoadTable, exclude: Collection[BackendState]
) -> BackendState | None:
    """`rotation` has the least recently picked backend first, so the winner moves to its end. O(n * workers)."""
    best: BackendState | None = None
    fewest = 0
    for backend in rotation:
        requests = loads.total_with_abandoned(backend.slot)
        if (best is None or requests < fewest) and backend not in exclude:
            best = backend
            fewest = requests
            if fewest == 0:
                break
    if best is not None:
        rotation.remove(best)
        rotation.append(best)
    return best


class LeastConnections:
    """The strategy object. It chooses the variant, and keeps each backend's place in the rotation across changes."""

    __slots__ = ("_loads", "_offset", "_rotation", "_variant")

    name: ClassVar[str] = "least_connections"
    description: ClassVar[str] = "the shares apply while the backends answer equally fast"
    honours_weights: ClassVar[bool] = True
    rotates: ClassVar[bool] = False

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> LeastConnections:
        return LeastConnections(loads, rng.random())

    def __init__(self, loads: LoadTable, offset: float = 0.0) -> None:
        """`offset` in [0, 1) selects the first backend, by weight. Each worker draws it, so that they start apart."""
        self._loads = loads
        self._offset = offset
        self._rotation: list[BackendState] = []
        self._variant: WeightedTurns | TwoChoices | None = None

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        if self._variant is not None:
            return self._variant.pick(exclude, rng)
        return pick_least_loaded(self._rotation, self._loads, exclude)

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        """Use a new list of backends. O(n log n)."""
        if len(eligible) > EXACT_MAX:
            self._variant = TwoChoices(self._loads, eligible, weights)
        elif len(set(weights)) > 1:
            # A light backend has rare turns, so it must not get one in each worker as soon as it joins.
            waits = self._next_waits(eligible, weights, for_new=self._offset)
            self._variant = WeightedTurns(self._loads, eligible, weights, waits)
        else:
            waits = self._next_waits(eligible, weights, for_new=-1.0)  # before all others
            self._rotation = sorted(eligible, key=waits.__getitem__)
            self._variant = None

    def _next_waits(
        self, eligible: Sequence[BackendState], weights: Sequence[int], *, for_new: float
    ) -> dict[BackendState, float]:
        current = self._waits()
        if current:
            return {backend: current.get(backend, for_new) for backend in eligible}
        count = len(eligible)
        first = bisect(list(accumulate(weights)), self._offset * sum(weights))
        return {backend: (index - first) % count / count for index, backend in enumerate(eligible)}

    def _waits(self) -> dict[BackendState, float]:
        """Return how far each backend is from its turn: 0 if it is next, and 1 if it was just picked."""
        if self._variant is not None:
            return self._variant.waits()
        count = len(self._rotation)
        return {backend: (rank + 0.5) / count for rank, backend in enumerate(self._rotation)}
