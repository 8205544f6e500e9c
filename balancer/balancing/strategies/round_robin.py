"""Round robin among equal weights: the backends get requests one after the other, in the order of the file."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState

if TYPE_CHECKING:
    from random import Random


class RoundRobin:
    """The strategy object. A pick costs O(1), plus the number of skipped backends.

    While the list does not change and no backend is skipped, the numbers of picks of any two backends differ by at most
    one. Weights are ignored.
    """

    __slots__ = ("_backends", "_next", "_offset")

    honours_weights: ClassVar[bool] = False
    rotates: ClassVar[bool] = True

    def __init__(self, offset: float = 0.0) -> None:
        """`offset` in [0, 1) selects where in the first list to begin.

        Each worker passes a random value, so that the first requests of the workers go to different backends.
        """
        self._offset = offset
        self._backends: list[BackendState] = []
        self._next = 0

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        """Use a new list of backends. The backend that was next stays next. If that backend was removed, the rotation
        continues with its nearest remaining successor. O(n).
        """
        old, turn = self._backends, self._next
        self._backends = list(eligible)
        if not old:
            self._next = int(self._offset * len(self._backends))
            return
        place = {backend: index for index, backend in enumerate(self._backends)}
        in_turn = old[turn:] + old[:turn]
        self._next = next((place[backend] for backend in in_turn if backend in place), 0)

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        backends = self._backends
        index = self._next
        for _ in backends:
            backend = backends[index]
            index += 1
            if index == len(backends):
                index = 0
            if not exclude or backend not in exclude:
                self._next = index
                return backend
        return None
