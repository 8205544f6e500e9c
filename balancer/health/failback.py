"""Finds the standbys whose connections `close_on_failback` ends. No I/O.

Backends with the same rank serve together. A backend is *superseded* while one of an earlier rank works.
"""

from collections.abc import Callable, Iterable

from balancer.config import model
from balancer.health.known_backend import KnownBackend


class Failback:
    __slots__ = ("_ranks", "superseded")

    def __init__(self, pool: model.Pool, backends: Iterable[KnownBackend]) -> None:
        self._ranks: dict[int, tuple[bool, int]] = {}  # by slot
        for place, known in enumerate(backends):
            has_own_rank = pool.is_ordered or (known.backup and pool.ordered_backups)
            self._ranks[known.slot] = known.backup, place if has_own_rank else 0
        self.superseded: set[int] = set()

    def update(self, works: Callable[[int], bool]) -> set[int]:
        """Return the slots that have joined or left `superseded`. O(backends)."""
        best = min((rank for slot, rank in self._ranks.items() if works(slot)), default=None)
        before = self.superseded
        self.superseded = {slot for slot, rank in self._ranks.items() if best is not None and rank > best}
        return before ^ self.superseded
