"""Programs that write, read and take a lock while the operator works. They use the real client."""

import asyncio
import itertools
from base64 import b64encode
from contextlib import suppress
from typing import TYPE_CHECKING

from balancer.client import Coordination, put
from balancer.client.errors import CoordinationError
from tests.simulation.cluster.history import Operation
from tests.simulation.operations.laws import POSITION, PREFIX

if TYPE_CHECKING:
    from tests.simulation.operations.world import World

SHARED, LOCK = PREFIX + b"shared", PREFIX + b"lock"


class Clients:
    """The clients begin operations while `active` is set. `operations` are those on the key SHARED."""

    def __init__(self, world: World) -> None:
        self.active = asyncio.Event()
        self.operations: list[Operation] = []
        self.restored = False  # the key SHARED has gone back, so its history ends
        self._world = world
        self._numbers = itertools.count(1)

    def start(self) -> None:
        self.active.set()
        self._world.network.lateness = self._lateness
        for work in (self._write, self._write, self._lock, self._lock):
            asyncio.get_running_loop().create_task(work())

    async def burst(self, count: int) -> None:
        """Make the log longer. Writes that arrive together are cheap."""
        async with self._world.client() as client:
            await asyncio.gather(*(self.put(client) for _ in range(count)))

    async def put(self, client: Coordination) -> bool:
        """Write a new key. Return whether the write was acknowledged."""
        key, laws = PREFIX + b"%d" % next(self._numbers), self._world.laws
        try:
            laws.written(key, (await client.put(key, b"x" * 40)).header.revision)
        except CoordinationError:
            return False
        return True

    def _lateness(self, request: bytes) -> float:
        """Some requests about the lock arrive after their client has sent them to another member."""
        rng = self._world.rng
        is_about_lock = b64encode(LOCK + b"/") in request or request.startswith(b"POST /v3/lease/")
        if not is_about_lock or rng.random() > 0.1:
            return 0.0
        self._world.counts["late requests"] += 1
        return rng.uniform(2.5, 4.0)

    async def _turn(self, pause: float) -> None:
        await asyncio.sleep(self._world.rng.expovariate(1 / pause))
        await self.active.wait()

    async def _write(self) -> None:
        world = self._world
        while True:
            members = [*world.members]
            async with world.client() as client:
                while members == world.members:
                    await self._turn(world.dials.pause)
                    await (self.put(client) if self.restored or world.rng.random() < 0.6 else self._share(client))

    async def _share(self, client: Coordination) -> None:
        timeline, number = self._world.timeline, next(self._numbers)
        value = b"%d" % number if number % 2 else None
        operation = Operation(0, "put" if value else "get", SHARED, timeline.now, value)
        self.operations.append(operation)
        with suppress(CoordinationError):
            if value:
                await client.put(SHARED, value)
            elif found := await client.get(SHARED):
                operation.found = found.value
            if not self.restored:
                operation.returned = timeline.now

    async def _lock(self) -> None:
        world = self._world
        while True:
            members = [*world.members]
            async with world.client() as client:
                while members == world.members:
                    await self._turn(4 * world.dials.pause)
                    with suppress(CoordinationError):
                        async with client.lock(LOCK, ttl=4, timeout=4) as grant:
                            world.laws.granted(grant)
                            for _ in range(2):
                                await grant.write(put(POSITION, b"%d" % next(self._numbers)))
                            await asyncio.sleep(world.rng.expovariate(1 / world.dials.pause))
