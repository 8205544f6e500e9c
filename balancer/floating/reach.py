"""Finds out which pools this machine reaches, so that the address can leave a machine that is cut off from backends.

A machine reaches a pool if one backend accepts a connection. What the backend answers does not count, so a broken
release is equally bad everywhere. Neither do drains and maintenance.

Invariant: only suspect pools are tested: those whose backends all fail here, and those that some machine has lost.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final
from zlib import crc32

from balancer.floating.rules import LOST_MAX, Reach
from balancer.transport.probes.open_port import accepts

TIMEOUT: Final = 1.5  # seconds; it allows for one lost packet
TRIED_MAX: Final = 8  # backends of one pool
_POOLS_AT_ONCE: Final = 25

type Server = tuple[str, int, str]  # as in `ResolvedBackend`


class ReachFinder:
    """`servers()` has the addresses of each pool. `failing()` returns the pools without a backend that works."""

    def __init__(
        self, servers: Callable[[], Mapping[str, Sequence[Server]]], failing: Callable[[], Collection[str]]
    ) -> None:
        self.reach = Reach()
        self._servers = servers
        self._failing = failing

    async def look(self, lost_by_peers: Collection[int]) -> None:
        """O(1) while no pool is suspect."""
        suspects = {*self.reach.lost, *lost_by_peers, *map(_checksum, self._failing())}
        if not suspects:
            self.reach = Reach()
            return
        pools = {_checksum(name): servers for name, servers in self._servers().items()}
        tested = sorted(suspects & pools.keys())[: 2 * LOST_MAX]
        room = asyncio.Semaphore(_POOLS_AT_ONCE)
        results = await asyncio.gather(*(_reaches(pools[each], room) for each in tested))
        reached = {pool for pool, result in zip(tested, results, strict=True) if result}
        lost = [pool for pool in tested if pool not in reached][:LOST_MAX]
        self.reach = Reach(sum(pools), frozenset(lost), frozenset(reached.intersection(lost_by_peers)))


def _checksum(pool: str) -> int:
    return crc32(pool.encode())


async def _reaches(servers: Sequence[Server], room: asyncio.Semaphore) -> bool:
    async with room:
        tried = sorted(servers)[:TRIED_MAX]  # the same ones at each machine
        return any(await asyncio.gather(*(accepts(host, port, TIMEOUT, path=path) for host, port, path in tried)))
