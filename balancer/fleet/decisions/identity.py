"""Finds the pool and the backend that a decision names. No I/O.

Only names count: the present one, the `was` of the file, and the former one that the decision remembers. The address
chooses among these.

Invariant: a decision never goes to another server while its own one is in the pool.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property

from msgspec.structs import replace

from balancer.admin.status import address_text
from balancer.config.model import Backend, Pool
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import address_of
from balancer.fleet.decisions.decision import Decision


class Names:
    """`pools` are those of the file. `entries_of` returns all backends that one of them has in use."""

    def __init__(self, pools: Mapping[str, Pool], entries_of: Callable[[Pool], tuple[Backend, ...]]) -> None:
        self._pools = pools
        self._entries_of = entries_of
        self._entries: dict[str, dict[str, Backend]] = {}

    @cached_property
    def _renamed(self) -> dict[str, Pool]:
        return {pool.was: pool for pool in self._pools.values() if pool.was}

    def pool(self, name: str) -> Pool | None:
        return self._pools.get(name) or self._renamed.get(name)

    def pool_of(self, decision: Decision) -> Pool | None:
        """Return the pool of an added backend or of a deployment."""
        named, former = self.pool(decision.pool), self._pools.get((decision.was or decision.place)[0])
        deployed = decision.deployed
        if deployed is None or named is None or former is None:
            return named or former
        return former if deployed.is_contested(named) and not deployed.is_contested(former) else named

    def entries(self, pool: Pool) -> dict[str, Backend]:
        """Return the backends by their present and former names."""
        if pool.name not in self._entries:
            entries = self._entries_of(pool)
            former = {each.was: each for each in entries if each.was}
            self._entries[pool.name] = former | {each.name: each for each in entries}
        return self._entries[pool.name]

    def find(self, decision: Decision) -> tuple[Pool, Backend] | None:
        pool = self.pool(decision.pool)
        entry = None if pool is None else self.entries(pool).get(decision.name)
        named = None if pool is None or entry is None else (pool, entry)
        if decision.entry is None or is_discovered(decision, pool):
            return named or next(self._under_former_names(decision), None)
        address = address_of(decision.entry)
        if entry is not None and address_of(entry) == address:
            return named
        for former in self._under_former_names(decision):
            if address_of(former[1]) == address:
                return former
        if pool is not None and any(address_of(each) == address for each in self.entries(pool).values()):
            return None
        return named

    def _under_former_names(self, decision: Decision) -> Iterator[tuple[Pool, Backend]]:
        if decision.was is None:
            return
        for pool in filter(None, map(self.pool, (decision.pool, decision.was[0]))):
            for entry in filter(None, map(self.entries(pool).get, (decision.name, decision.was[1]))):
                yield pool, entry


def placed_at(decision: Decision, pool: Pool, entry: Backend) -> Decision:
    """Return `decision` with the names and the entry that its backend has now."""
    _, former_name = decision.was or decision.place
    was = _former_pool(decision, pool), entry.was or (former_name if decision.name == entry.name else decision.name)
    former_address = address_of(decision.entry or entry)
    is_told = entry.was in (decision.name, address_text(*former_address))  # another spelling of the same server
    has_moved = former_address != address_of(entry) and not is_told
    return replace(
        decision,
        pool=pool.name,
        name=entry.name,
        entry=entry,
        was=None if was == (pool.name, entry.name) else was,
        until=None if decision.is_on else decision.until,
        has_moved=decision.has_moved or (has_moved and not is_discovered(decision, pool)),
    )


def placed_in(deployment: Decision, pool: Pool) -> Decision:
    """Return a deployment with the names that its pool has now."""
    was = _former_pool(deployment, pool)
    return replace(deployment, pool=pool.name, was=None if was == pool.name else (was, ""))


def _former_pool(decision: Decision, pool: Pool) -> str:
    return pool.was or ((decision.was or decision.place)[0] if decision.pool == pool.name else decision.pool)


def is_discovered(decision: Decision, pool: Pool | None) -> bool:
    """Whether its backend came from a source that the pool still has."""
    if decision.pool.endswith(SUFFIX):  # such a pool leaves with its last container
        return True
    if pool is None or decision.kind == "backend":
        return False
    if decision.entry is not None and decision.entry.service:
        return any(each.service == decision.entry.service for each in pool.backends)
    return pool.backends_from is not None and not decision.is_written
