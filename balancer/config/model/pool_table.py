"""A configuration whose pools can be read and replaced one by one.

A *part* is a configuration with only some of the pools, and without listeners and routes. A change of backends takes a
part through the same steps as a reload, so its cost does not depend on the other pools.
"""

from collections.abc import Iterable

import msgspec

from balancer.config.model import Config, Pool, ResolvedBackend


def by_pool(pools: Iterable[Pool], backends: Iterable[ResolvedBackend]) -> dict[str, list[ResolvedBackend]]:
    grouped: dict[str, list[ResolvedBackend]] = {pool.name: [] for pool in pools}
    for backend in backends:
        grouped[backend.pool].append(backend)
    return grouped


class PoolTable:
    def __init__(self, config: Config) -> None:
        self.pools = {pool.name: pool for pool in config.pools}
        self._config = config
        self._is_current = True

    @property
    def config(self) -> Config:
        if not self._is_current:
            self._config = msgspec.structs.replace(self._config, pools=tuple(self.pools.values()))
            self._is_current = True
        return self._config

    def part(self, pools: Iterable[Pool]) -> Config:
        return msgspec.structs.replace(self._config, listeners=(), routes=(), pools=tuple(pools))

    def update(self, pools: Iterable[Pool]) -> None:
        for pool in pools:
            self.pools[pool.name] = pool
        self._is_current = False

    def with_other_backends(self, other: Config) -> list[Pool] | None:
        """Return the pools of `other` whose backends differ, or None if anything else differs too. O(size)."""
        replace, own = msgspec.structs.replace, self.config
        if len(own.pools) != len(other.pools) or replace(other, pools=own.pools) != own:
            return None
        changed = [(was, now) for was, now in zip(own.pools, other.pools, strict=True) if was != now]
        if any(replace(was, backends=now.backends) != now for was, now in changed):
            return None
        return [now for _, now in changed]
