"""Looks up the host names in use regularly, and applies changed addresses.

`known_name` decides how an answer changes the addresses of a name. `look_up_schedule` decides when a name is looked up.
`dead_names` finds the names that cannot wait for their next regular lookup.
"""

import asyncio
from collections.abc import Sequence

from balancer.backoff import Backoff
from balancer.clock import monotonic
from balancer.config.model import Config, ResolvedBackend
from balancer.daemon.sources.found_backends import AGAIN_FIRST, AGAIN_MAX, REST, REST_MAX, UpdatePools
from balancer.daemon.sources.names.address_groups import Server
from balancer.daemon.sources.names.backend_names import TRIES_MAX, BackendNames
from balancer.daemon.sources.names.dead_names import DeadNames
from balancer.daemon.sources.names.known_name import KnownName, pause
from balancer.daemon.sources.names.look_up_schedule import Batch, LookUpSchedule
from balancer.daemon.sources.source import Source, SourceContext
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

SAVE_EVERY = 5.0  # seconds between two calls of `BackendNames.save`
TRY_EVERY = 1.0
"""The groups of a server's addresses are tested at this interval in seconds, until one group accepts a connection."""
LOOK_AT = 10
"""Each round checks only one in this many of the servers that have already chosen their group of addresses."""
ROOM_AGAIN = 10.0  # if there was no room for some addresses, the daemon tries to add them again after this many seconds


class NameRefresh(Source):
    """DNS as a source of backends. `counted` has the metrics of the backends."""

    def __init__(self, names: BackendNames, dead: DeadNames, counted: Aggregate) -> None:
        self._names = names
        self._dead = dead
        self._counted = counted
        self._schedule = LookUpSchedule()
        self._changed = asyncio.Event()
        self._failing: set[str] = set()  # the names that still have addresses, although their last lookup failed
        self._connects_failed: dict[Server, float] = {}  # the number of failed connections at the last check

    def configure(self, config: Config, backends: Sequence[ResolvedBackend]) -> None:
        self._dead.configure(config, backends)

    async def run(self, context: SourceContext) -> None:
        news, loop = self._names.news, asyncio.get_running_loop()
        self._schedule = LookUpSchedule()  # that of an interrupted run still counts its lookups as running
        for name, known in self._names.known().items():
            self._plan(name, known, monotonic())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._put_into_use(context.update_pools))
            tasks.create_task(self._try_servers())
            tasks.create_task(self._save(context))
            while True:
                news.clear()
                self._follow()
                now = monotonic()
                batch = self._schedule.take(now)
                if batch is not None:
                    tasks.create_task(self._look_up(batch))
                seconds = self._schedule.wait(now)
                timer = None if seconds is None else loop.call_later(seconds, news.set)
                await news.wait()
                if timer is not None:
                    timer.cancel()

    def unreachable(self, slot: int) -> None:
        """Report a failed connection or health check. A name without another address is looked up at once."""
        now = monotonic()
        for name in self._dead.failed(slot, now):
            known = self._names.known().get(name)
            if known is not None:
                self._plan(name, known, now)
                self._schedule.hurry(name, now)
                self._names.news.set()

    # ---- lookups

    def _follow(self) -> None:
        """Plan the lookups of the names in a new configuration. If addresses have changed, start to apply them."""
        known, now = self._names.known(), monotonic()
        for name in self._names.take_touched():
            if name in known:
                self._plan(name, known[name], now)
            else:
                self._schedule.forget(name)
                self._failing.discard(name)
        if self._names.outdated:
            self._changed.set()

    async def _look_up(self, batch: Batch) -> None:
        done = await self._names.look_up(batch.names)
        now = monotonic()
        self._schedule.ended(batch, now, left=set(batch.names).difference(done))
        for name in done:
            known = self._names.known().get(name)
            if known is not None:
                self._plan(name, known, now)
                self._log_failing(name, known)
        self._names.news.set()
        dead = {name for name in done if self._dead.since(name) is not None}
        if dead:  # another group of their addresses may work
            await self._names.try_again(server for server in self._names.servers if server[0] in dead)

    def _plan(self, name: str, known: KnownName, now: float) -> None:
        settings, dead_since = self._names.settings, self._dead.since(name)
        seconds = pause(known, now, refresh=settings.refresh, grace=settings.grace, dead_since=dead_since)
        failing = known.failed or not known.means or dead_since is not None
        self._schedule.plan(name, now, seconds, failing=failing)

    def _log_failing(self, name: str, known: KnownName) -> None:
        """Log when lookups begin to fail, and when all lookups work again."""
        before = len(self._failing)
        if known.failed and known.means:
            self._failing.add(name)
        else:
            self._failing.discard(name)
        if self._failing and not before:
            log.warning(events.LOOK_UPS_FAIL, host=name, error=known.error)
        elif before and not self._failing:
            log.info(events.LOOK_UPS_WORK)

    # ---- applying changes

    async def _put_into_use(self, update: UpdatePools) -> None:
        """Apply each change as soon as possible. The longer a change takes, the longer the pause after it."""
        backoff = Backoff(AGAIN_FIRST, AGAIN_MAX)
        while True:
            await self._changed.wait()
            self._changed.clear()
            if not self._names.outdated:
                continue  # a reload has already applied the change
            began = monotonic()
            if (await update(set(self._names.outdated))).ok:
                backoff.reset()
                rest = min(REST * (monotonic() - began), REST_MAX)
                await asyncio.sleep(rest if self._names.is_complete else ROOM_AGAIN)
            else:
                await asyncio.sleep(backoff.next_pause())
                self._changed.set()

    async def _save(self, context: SourceContext) -> None:
        while True:
            if context.owns_files:
                self._names.save()
            await sleep_about(SAVE_EVERY)

    # ---- servers with several groups of addresses

    async def _try_servers(self) -> None:
        turn = 0
        while True:
            await sleep_about(TRY_EVERY)
            names, turn = self._names, turn + 1
            servers = list(names.servers)
            self._connects_failed = {each: self._connects_failed.get(each, 0.0) for each in servers}
            due = [each for each in servers if not names.is_settled(each)]
            # If there are too many servers for one round, the others are tested in later rounds.
            first = turn * TRIES_MAX % max(len(due), 1)
            settled = servers[turn % LOOK_AT :: LOOK_AT]
            failing = [each for each in settled if names.is_settled(each) and self._fails(each)]
            await names.try_again([*failing, *due[first:], *due[:first]])

    def _fails(self, server: Server) -> bool:
        """Whether a backend on this server is not up, or connections to the server have failed since the last call."""
        places = self._names.servers[server]
        failed = sum(
            self._counted.values(metrics.UPSTREAM_CONNECTS, (*place, result))[0]
            for place in places
            for result in ("failed", "timeout")
        )
        before, self._connects_failed[server] = self._connects_failed[server], failed
        return failed > before or any(not self._counted.values(metrics.BACKEND_UP, place)[0] for place in places)
