"""The balancers compare their clocks, and tell each other what is left of each block and maintenance.

A balancer asks whenever it may have missed something, and all others answer. Otherwise it writes only when its wall
clock was set, and once in an hour for the drift.

Invariant: a value counts only if it has just been written: it arrives through the watch while we have our lease.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from statistics import median_low
from typing import Final

from balancer.admin.problems.kinds import BALANCER_CLOCK, CLOCKS_MAY_DIFFER, Problem
from balancer.clock import monotonic, time_left
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import Event, EventType
from balancer.fleet.clock_reading import Reading, read_clocks
from balancer.fleet.countdowns import Countdown
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.record import DECISIONS_MAX
from balancer.fleet.host import Decisions
from balancer.fleet.key_space import LOOK_EVERY, KeySpace
from balancer.fleet.keys import CLOCKS, NODES_MAX
from balancer.fleet.link import Reached
from balancer.fleet.presence.report import TEXT_MAX
from balancer.fleet.values import Clock
from balancer.transport.scheduling.races import until_one_ends, until_set

# All times are in seconds.
_CHECK_EVERY: Final = 1.0
_TELL_EVERY: Final = 3600.0
_DENIED_FOR: Final = 60.0
_TOLD_MAX: Final = 4000  # countdowns of about 100 bytes; twice as many as may be in force


class Clocks:
    """`heard` has countdowns by the ids of their decisions. `on_heard` is called when it has changed."""

    def __init__(self, keys: KeySpace, live: Decisions, on_heard: Callable[[], None]) -> None:
        self.heard: dict[str, Countdown] = {}
        self._on_heard = on_heard
        self._keys = keys
        self._nodes = keys.nodes
        self._live = live
        self._offsets: dict[str, float] = {}  # the wall clock of each other balancer, minus our monotonic one
        self._due = asyncio.Event()
        self._must_ask = False

    # ---- countdowns

    def notice(self, decisions: Iterable[Decision], *, are_new: bool) -> None:
        """Call this for the cluster's decisions as they arrive. If they `are_new`, their durations begin now."""
        for each in decisions:
            if each.until is None or each.id in self._live.changes.countdowns or each.id in self.heard:
                continue
            if are_new and each.at and self._nodes.lease is not None:
                self._hear(each.id, Countdown(monotonic() + each.until - each.at))
            elif each.is_on:
                self._must_ask = True
                self._due.set()

    def _hear(self, name: str, countdown: Countdown) -> None:
        known = self.heard.pop(name, None)
        self.heard[name] = countdown if known is None else known.improved_by(countdown)
        if len(self.heard) > DECISIONS_MAX:
            del self.heard[next(iter(self.heard))]

    def forget_used(self) -> None:
        """The others stay, because their decisions may be on the way."""
        self.heard = {name: each for name, each in self.heard.items() if name not in self._live.changes.countdowns}

    async def until_answered(self) -> None:
        """Wait while another balancer may know better than a date whether a restriction has ended."""
        live = self._live
        while any(live.changes.countdowns[name].date is not None for name in self._restrictions()):
            is_alone = self._nodes.lease is not None and {*self._nodes.live} == {self._keys.name}
            if is_alone or (self._offsets and self.heard.keys().isdisjoint(self._restrictions())):
                return
            await asyncio.sleep(LOOK_EVERY)

    def _restrictions(self) -> Iterator[str]:
        shared = (each for each in reversed(self._live.changes.decisions) if each.is_shared and each.is_on)
        return islice((each.id for each in shared if each.id in self._live.changes.countdowns), _TOLD_MAX)

    # ---- the exchange

    @property
    def is_current(self) -> bool:
        return self._keys.published(CLOCKS) is not None

    async def run(self) -> None:
        await self._keys.link.keep("clocks", self._exchange)

    async def _exchange(self, reached: Reached) -> None:
        is_watching = asyncio.Event()

        def read(_: object) -> None:
            self._must_ask = True
            self._due.set()
            is_watching.set()

        following = self._keys.link.follow(CLOCKS.prefix, read=read, apply=self._apply, reached=reached)
        try:
            await until_one_ends(following, self._tell(is_watching))
        except CoordinationError as error:
            if error.code is not Code.PERMISSION_DENIED:
                raise
        reached()  # the role in an etcd is from before these keys, so dates stand in
        await asyncio.sleep(_DENIED_FOR)

    async def _tell(self, is_watching: asyncio.Event) -> None:
        await is_watching.wait()
        told = Reading()
        while True:
            now, has_lease = read_clocks(), self._nodes.lease is not None
            asks = self._must_ask or not self.is_current
            is_outdated = now.was_set_since(told) or now.monotonic > told.monotonic + _TELL_EVERY
            if has_lease and (asks or is_outdated or self._due.is_set()):
                self._due.clear()
                told, self._must_ask = now, False
                countdowns = {name: self._live.changes.countdowns[name] for name in self._restrictions()}
                await self._keys.publish(CLOCKS, Clock(clocks=now, asks=asks, countdowns=countdowns))
            await asyncio.sleep(LOOK_EVERY if has_lease else 2 * LOOK_EVERY)
            if has_lease:
                await until_set(self._due, _CHECK_EVERY)

    def _apply(self, event: Event) -> None:
        name, now = CLOCKS.name_of(event.kv), read_clocks()
        self._offsets.pop(name, None)
        clock = None if event.type is EventType.DELETE else CLOCKS.value_in(event.kv)
        if clock is None or name == self._keys.name or self._nodes.lease is None or len(self._offsets) >= NODES_MAX:
            return
        self._offsets[name] = clock.clocks.wall - now.monotonic
        for each, countdown in clock.countdowns.items():
            self._hear(each, countdown.moved(clock.clocks, now))
        if clock.countdowns:
            self._on_heard()
        if clock.asks:
            self._due.set()

    # ---- wall clocks

    def problems(self) -> Iterator[Problem]:
        """The median counts as right, so all balancers name the same machines."""
        offsets = {name: offset for name, offset in self._offsets.items() if name in self._nodes.live}
        offsets[self._keys.name] = read_clocks().offset
        median = median_low(offsets.values())
        right = [name for name in sorted(offsets) if abs(offsets[name] - median) <= CLOCKS_MAY_DIFFER]
        for name in sorted(offsets.keys() - right):
            difference, shown = offsets[name] - median, name[:TEXT_MAX]
            amount = f"{abs(difference):.0f} s" if abs(difference) < 120 else time_left(abs(difference) + 5)
            direction = "ahead of" if difference > 0 else "behind"
            text = f"the clock of {shown} is {amount} {direction} that of {right[0][:TEXT_MAX]}"
            yield BALANCER_CLOCK.problem(text, balancers=(shown,))
