"""Finds the names whose addresses are all unreachable, which suggests that their servers have moved. No I/O.

An address is unreachable from a failed connection or health check until its next success. A name is dead if this holds
for all addresses that it has in one pool. One failing address is not enough: its server may only restart, and an early
lookup could remove it together with its sessions.
"""

from collections.abc import Callable, Iterable, Sequence

from balancer.config.model import SERVICE, Config, ResolvedBackend
from balancer.daemon.workers.backend_slots import is_name

QUIET = 60.0
"""A failure after this many seconds without one begins a new outage. An idle server cannot show that it was back."""


class _Use:
    """A name in one pool. `reachable` has slots. `dead_since` is None while the name is not dead there."""

    __slots__ = ("dead_since", "name", "reachable")

    def __init__(self, name: str) -> None:
        self.name = name
        self.reachable: set[int] = set()
        self.dead_since: float | None = None


class DeadNames:
    """`serves(slot)` is false for a backend that is drained or has weight 0. No request would find it dead."""

    def __init__(self, serves: Callable[[int], bool]) -> None:
        self._serves = serves
        self._backends: dict[str, list[ResolvedBackend]] = {}  # by pool
        self._uses: dict[str, dict[object, _Use]] = {}  # by pool
        self._of_slot: dict[int, list[_Use]] = {}
        self._of_name: dict[str, set[_Use]] = {}
        self._failed_at: dict[int, float] = {}  # by slot, for unreachable addresses

    def configure(self, config: Config, backends: Iterable[ResolvedBackend]) -> None:
        """An address that keeps its slot keeps its state. O(backends)."""
        self._replace(list(self._backends), config, backends)

    def update_pools(self, part: Config, backends: Iterable[ResolvedBackend]) -> None:
        """Like `configure`, but the other pools stay as they are."""
        self._replace([pool.name for pool in part.pools], part, backends)

    def _replace(self, pools: Sequence[str], config: Config, backends: Iterable[ResolvedBackend]) -> None:
        entries = {(pool.name, each.name): each for pool in config.pools for each in pool.backends if is_name(each)}
        named = {one.slot: one for one in backends if (one.pool, one.name) in entries}
        for one in (one for pool in pools for one in self._backends.pop(pool, ())):
            self._of_slot.pop(one.slot, None)
            if one.slot not in named or named[one.slot].address != one.address:
                self._failed_at.pop(one.slot, None)
        former = [(pool, key, use) for pool in pools for key, use in self._uses.pop(pool, {}).items()]
        for backend in named.values():
            self._backends.setdefault(backend.pool, []).append(backend)
            entry = entries[backend.pool, backend.name]
            self._add(backend, entry.host, entry.name)
            if entry.service:  # backups that work do not show that the other records are valid
                self._add(backend, SERVICE + entry.service, (entry.service, entry.backup))
        for pool, key, was in former:
            self._of_name[was.name].remove(was)
            if not self._of_name[was.name]:
                del self._of_name[was.name]
            use = self._uses.get(pool, {}).get(key)
            if use is not None and was.dead_since is not None and self._is_dead(use):
                use.dead_since = was.dead_since

    def _add(self, backend: ResolvedBackend, name: str, key: object) -> None:
        slot, uses = backend.slot, self._uses.setdefault(backend.pool, {})
        use = uses.get(key)
        if use is None:
            use = uses[key] = _Use(name)
            self._of_name.setdefault(name, set()).add(use)
        self._of_slot.setdefault(slot, []).append(use)
        if slot not in self._failed_at:
            use.reachable.add(slot)

    def failed(self, slot: int, now: float) -> list[str]:
        """Record a failed connection or check. Return the names that have just died."""
        if slot not in self._of_slot:
            return []
        was_quiet = now >= self._failed_at.get(slot, now) + QUIET
        self._failed_at[slot] = now
        died = []
        for use in self._of_slot[slot]:
            use.reachable.discard(slot)
            if (use.dead_since is None or was_quiet) and self._is_dead(use):
                use.dead_since = now
                died.append(use.name)
        return died

    def succeeded(self, slot: int, at: float) -> None:
        """Record a success. Workers report late, so it may be older than the last failure."""
        if at > self._failed_at.get(slot, at):
            del self._failed_at[slot]
            for use in self._of_slot[slot]:
                use.reachable.add(slot)
                use.dead_since = None

    def since(self, name: str) -> float | None:
        """Return when the name last died in a pool, or None if it is dead in none."""
        return max((use.dead_since for use in self._of_name.get(name, ()) if use.dead_since is not None), default=None)

    def _is_dead(self, use: _Use) -> bool:
        return not any(map(self._serves, use.reachable))
