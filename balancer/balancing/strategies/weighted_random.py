"""The strategy `weighted_random`: a random choice in proportion to the weights, by an alias table.

The idea: each of the n backends gets a column of height 1, and the weights are scaled to an average of 1. A backend
with a scaled weight below 1 leaves room in its column. A backend with a scaled weight above 1 fills this room with a
part of its weight. Then each column has at most two backends, and one random number selects the column and the position
in it (Walker 1977; the exact linear construction is by Vose, 1991).
"""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.balancing.backend import BackendState, LoadTable

if TYPE_CHECKING:
    from random import Random

# After this number of unsuccessful draws, the remaining backends are listed, because this is cheaper than more draws.
DRAWS_MAX: Final = 8


def alias_table(weights: Sequence[int]) -> tuple[list[float], list[int]]:
    """Return two lists with one value per column. The first list has the share that the column's own backend fills. The
    second list has the index of the backend that fills the rest.

    O(n). The shares are computed with integers, so rounding errors do not add up.
    """
    count, total = len(weights), sum(weights)
    room = [weight * count for weight in weights]  # the scaled weights; `total` is the height of one column
    alias = list(range(count))
    share = [1.0] * count
    small = [index for index, height in enumerate(room) if height < total]
    large = [index for index, height in enumerate(room) if height > total]
    while small:
        low, high = small.pop(), large[-1]
        share[low] = room[low] / total
        alias[low] = high
        room[high] -= total - room[low]
        if room[high] <= total:
            large.pop()
            if room[high] < total:
                small.append(high)
    return share, alias


class WeightedRandom:
    """The strategy object. A pick costs O(1), or O(n) with a large `exclude`."""

    __slots__ = ("_alias", "_backends", "_share", "_weights")

    name: ClassVar[str] = "weighted_random"
    description: ClassVar[str] = "each request gets a backend at random, by weight"
    honours_weights: ClassVar[bool] = True
    rotates: ClassVar[bool] = False

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> WeightedRandom:
        return WeightedRandom()

    def __init__(self) -> None:
        self._backends: list[BackendState] = []
        self._weights: list[int] = []
        self._share: list[float] = []
        self._alias: list[int] = []

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        self._backends = list(eligible)
        self._weights = list(weights)
        self._share, self._alias = alias_table(weights)

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        """The integer part of one random number selects the column, and its fraction the backend."""
        backends = self._backends
        count = len(backends)
        if not count:
            return None
        for _ in range(DRAWS_MAX):
            place = rng.random() * count
            column = int(place)
            backend = backends[column if place - column < self._share[column] else self._alias[column]]
            if backend not in exclude:
                return backend
        return self._pick_among_rest(exclude, rng)

    def _pick_among_rest(self, exclude: Collection[BackendState], rng: Random) -> BackendState | None:
        rest = [pair for pair in zip(self._backends, self._weights, strict=True) if pair[0] not in exclude]
        return rng.choices([backend for backend, _ in rest], [weight for _, weight in rest])[0] if rest else None
