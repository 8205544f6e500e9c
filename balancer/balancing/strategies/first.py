"""The strategy `first`: the first usable backend in the order of the file gets all requests."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState, LoadTable

if TYPE_CHECKING:
    from random import Random


class First:
    """The strategy object. It has no memory, so all workers and balancers agree. A pick costs O(skipped backends)."""

    __slots__ = ("_backends",)

    name: ClassVar[str] = "first"
    description: ClassVar[str] = "the first usable backend with room gets the request"
    honours_weights: ClassVar[bool] = False
    rotates: ClassVar[bool] = False

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> First:
        return First()

    def __init__(self) -> None:
        self._backends: list[BackendState] = []

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        self._backends = list(eligible)

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        for backend in self._backends:
            if not exclude or backend not in exclude:
                return backend
        return None
