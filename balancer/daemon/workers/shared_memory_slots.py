"""The columns of the shared memory: which backend or listener has which column, and when a column becomes free.

Invariant: a column gets a new owner (a backend or a listener) when two conditions are met: all workers have left the
generations that contain the previous owner, and the column counts no more requests or connections. When a column has
become free, the metrics of its previous owner are deleted, too. For a change of some pools, `retiring_slots` has the
first condition, and keeps the counters longer.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection

import msgspec

from balancer.config.model import Config, ResolvedBackend
from balancer.config.model.pools import REGISTERED_MAX
from balancer.config.reading.files import Texts
from balancer.config.reading.shared_parts import shared_in
from balancer.config.renames import NO_RENAMES, Renames
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.workers.backend_slots import Resolution, is_name, with_slots
from balancer.daemon.workers.retiring_slots import RetiringSlots
from balancer.daemon.workers.shared_memory import (
    CONNECTION_COLUMNS,
    ROWS_MIN,
    Allocator,
    Area,
    SharedMemory,
    SlotAllocator,
    SlotsExhaustedError,
)
from balancer.daemon.workers.usable_cores import usable_cores
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.registry import FULL_SWEEP_AFTER, Known
from balancer.transport.scheduling.ticks import sleep_about

EVERY = 1.0  # seconds between two checks for columns that have become free
# One eighth of the columns is reserved for later changes of the file; optional backends never get these columns.
RESERVED = 8
SERVERS_OF_A_SERVICE = 200  # there is room for this many servers in the SRV records of each service
CONTAINERS = 4000  # there is room for this many containers; one machine usually has fewer than 200
# There is room for this many addresses of each host name. Each address is a backend with its own column.
ADDRESSES_OF_A_NAME = 16
# The room for all pools with `backends_from` together. Each backend takes 23 KB of address space in each worker.
FOUND_MAX = 50_000
SHARED_BACKENDS = 10_000  # the room for the backends of later versions of shared configurations


def room_for(config: Config) -> int:
    """Return the number of backends for which the shared memory needs room. O(backends).

    `config` is the configuration at the start of the daemon.
    """
    backends = [backend for pool in config.pools for backend in pool.backends]
    written = sum(ADDRESSES_OF_A_NAME if is_name(one) else 1 for one in backends)
    services = SERVERS_OF_A_SERVICE * sum(bool(one.service) for one in backends)
    containers = 0 if config.containers is None else CONTAINERS
    found = min(REGISTERED_MAX * sum(pool.backends_from is not None for pool in config.pools), FOUND_MAX)
    return written + services + containers + found


def memory_for(config: Config, texts: Texts, socket_slots: int) -> SharedMemory:
    rows = max(config.workers, ROWS_MIN, socket_slots)
    backends = room_for(config)
    if shared_in(texts):  # the start may not know the version that it will serve
        rows = max(rows, usable_cores())
        backends += SHARED_BACKENDS
    return SharedMemory.create(rows=rows, backends=backends, clients=config.rate_limit_clients)


class SharedMemorySlots:
    """Gives columns to backends and listeners. Before metrics are deleted, `pull` fetches the last counts."""

    def __init__(
        self, memory: SharedMemory, counted: Aggregate, pull: Callable[[], Awaitable[None]], retiring: RetiringSlots
    ) -> None:
        self._retiring = retiring
        self._memory = memory
        self._counted = counted
        self._pull = pull
        self._backends: SlotAllocator = Allocator(memory.backend_columns)
        self._listeners: Allocator[str] = Allocator(CONNECTION_COLUMNS - 1, "listeners")
        self._series_due = False
        self._retired = 0  # slots from `retiring` since all metrics were last checked
        self._known: Known | None = None  # while metrics are deleted: those that stay

    def take(
        self, generation: int, config: Config, resolution: Resolution, renames: Renames = NO_RENAMES
    ) -> tuple[tuple[ResolvedBackend, ...], dict[str, int]]:
        """Return the backends and the listeners of a generation, with their columns.

        If there are not enough free columns, this raises SlotsExhaustedError, and no column is taken.
        """
        self._known = None
        return self._take(generation, config, resolution, renames)

    def take_for_pools(self, generation: int, part: Config, resolution: Resolution) -> tuple[ResolvedBackend, ...]:
        """Like `take`, for a change of some pools. Call `update_pools` or `release` next."""
        backends, _ = self._take(generation, part, resolution, NO_RENAMES)
        if self._known is not None:
            self._known.add((pool.name, one.name) for pool in part.pools for one in pool.backends)
        return backends

    def update_pools(self, old: Prepare, new: Prepare) -> None:
        """Let the generation of the part `new` continue that of the part `old`."""
        replaced = [(one.pool, one.name, one.address) for one in old.backends]
        self._backends.inherit(new.generation, old.generation, replaced)
        self._listeners.inherit(new.generation, old.generation, ())
        kept = {one.slot for one in new.backends}
        self._retiring.add([one for one in old.backends if one.slot not in kept], new.generation)

    def _take(
        self, generation: int, config: Config, resolution: Resolution, renames: Renames
    ) -> tuple[tuple[ResolvedBackend, ...], dict[str, int]]:
        backends = with_slots(config, resolution, self._backends, generation, renames)
        names = [listener.name for listener in config.listeners]
        try:
            columns = self._listeners.take(generation, names)
        except SlotsExhaustedError:
            self._backends.release(generation, self._busy_backend)
            raise
        return backends, {name: column + 1 for name, column in zip(names, columns, strict=True)}

    def rename(self, renames: Renames) -> None:
        """Complete `take`, when its generation can no longer be refused."""
        self._backends.rename(renames.servers)

    def fitting(
        self, config: Config, resolution: Resolution, optional: Collection[tuple[str, str]]
    ) -> tuple[Config, Resolution]:
        """Return `config` and `resolution`, reduced to the backends and addresses that fit into the columns.

        Only two things can be left out: `optional` backends, and the surplus addresses of a host name that has more
        than ADDRESSES_OF_A_NAME addresses. Backends and addresses that already have columns are never left out. New
        backends and addresses get the free columns in the order of the configuration. They never get reserved columns.
        O(backends).
        """
        if not optional and all(len(each) <= ADDRESSES_OF_A_NAME for each in resolution.addresses.values()):
            return config, resolution
        # For each backend, the number of columns that it needs in addition to its present columns.
        needed: dict[tuple[str, str], int] = {}
        many = []
        for place, addresses in resolution.addresses.items():
            new = self._backends.new((*place, address) for address in addresses)
            if new:
                needed[place] = new
                if len(addresses) > ADDRESSES_OF_A_NAME and place not in optional:
                    many.append(place)
        left = self._backends.left - self._backends.capacity // RESERVED
        left -= sum(count for place, count in needed.items() if place not in optional)
        if left < 0 and many:
            resolution = self._with_fewer(resolution, many)
        if not optional:
            return config, resolution
        without = set()
        for place, count in needed.items():
            if place in optional:
                if count > left:
                    without.add(place)
                else:
                    left -= count
        return _without(config, without) if without else config, resolution

    def _with_fewer(self, resolution: Resolution, places: Collection[tuple[str, str]]) -> Resolution:
        """Return `resolution` with fewer addresses for the backends listed in `places`.

        Each of these backends keeps all addresses that already have a column, and at least ADDRESSES_OF_A_NAME
        addresses in total.
        """
        addresses, left_out = dict(resolution.addresses), {}
        for place in places:
            known = [address for address in addresses[place] if not self._backends.new([(*place, address)])]
            new = [address for address in addresses[place] if address not in known]
            kept = (*known, *new[: max(ADDRESSES_OF_A_NAME - len(known), 0)])
            left_out[place] = len(addresses[place]) - len(kept)
            addresses[place] = kept
        # Version -1 matches no real lookup result. So the daemon treats this result as out of date, and tries again.
        return msgspec.structs.replace(resolution, addresses=addresses, version=-1, left_out=left_out)

    def release(self, generation: int) -> None:
        """Forget `generation`, because it is not used any more, or was never used."""
        self._backends.release(generation, self._busy_backend)
        self._listeners.release(generation, self._busy_listener)
        self._series_due = True

    def check_series(self) -> None:
        """Delete the metrics without an owner soon. A predecessor reports backends that never had a column here."""
        self._series_due = True

    async def tidy(self, current: Callable[[], tuple[int, Config]], oldest: Callable[[], int]) -> None:
        """Check every second whether columns are not used any more, and free them. Runs until cancelled.

        `current()` returns the generation in use with its configuration. `oldest()` returns the oldest generation that
        any worker still uses.
        """
        while True:
            await sleep_about(EVERY)
            retired = self._retiring.sweep()
            self._retired += len(retired)
            if not self._series_due and self._backends.settled() and self._listeners.settled():
                continue
            limit = min(oldest(), current()[0])
            for generation in [each for each in self._backends.living() if each < limit]:
                self.release(generation)
            freed = set(self._backends.sweep(self._busy_backend)) - retired
            if self._listeners.sweep(self._busy_listener) or freed or self._retired >= FULL_SWEEP_AFTER:
                self._series_due = True
            if self._series_due and len(self._backends.living()) == 1:
                self._series_due, self._retired = False, 0
                await self._forget(current)

    async def _forget(self, current: Callable[[], tuple[int, Config]]) -> None:
        await self._pull()
        if len(self._backends.living()) > 1:
            self._series_due = True
            return
        known = self._known = Known(current()[1], [(pool, name) for pool, name, _ in self._backends.names()])
        known.add(self._retiring.last_counts)
        for _ in self._counted.forget(known):
            await asyncio.sleep(0)
            if self._known is not known:
                self._series_due = True  # there is a new configuration, so `known` is out of date
                return
        self._known = None

    def _busy_backend(self, slot: int) -> bool:
        return slot in self._retiring or self._memory.total(Area.IN_FLIGHT, slot) > 0

    def _busy_listener(self, slot: int) -> bool:
        return self._memory.total(Area.CONNECTIONS, slot + 1) > 0


def _without(config: Config, backends: Collection[tuple[str, str]]) -> Config:
    """Return `config` without the backends in `backends`, which has pairs of pool and name."""
    pools = tuple(
        msgspec.structs.replace(
            pool, backends=tuple(one for one in pool.backends if (pool.name, one.name) not in backends)
        )
        for pool in config.pools
    )
    return msgspec.structs.replace(config, pools=pools)
