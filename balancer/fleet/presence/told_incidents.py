"""Lets the balancers of a cluster agree on what `notify` has told.

There is no fixed sender: whoever has news takes the lock, leaves out what was told, posts the rest, and writes the key.

Invariant: a failure can repeat a message, but never suppresses one. The key is written after the message, and a
balancer that does not get the lock posts without it.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Final

from balancer.admin.problems.kinds import Problem
from balancer.cluster.store.errors import CoordinationError
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import TOLD, TURN
from balancer.fleet.presence.incidents import UNNAMED, Incidents, summaries
from balancer.fleet.values import Told

OPEN_MAX: Final = 5000  # each balancer tells further incidents itself
SUMMARY_BYTES: Final = 64 * 1024
TURN_WITHIN: Final = 15.0  # seconds; the holder's webhook may take 10
TURN_WITHIN_CUT_OFF: Final = 3.0  # enough for an election


class ToldIncidents:
    def __init__(self, keys: KeySpace) -> None:
        self._keys = keys
        self._nodes = keys.nodes
        self._mirror = keys.mirror(TOLD, "notify", TOLD.decode, self._changed)
        self._told: Told | None = None
        self._unsaved: Incidents = {}  # what this balancer has told since its last write; None stands for an end
        self._wanted = asyncio.Event()
        self._on_ended: Callable[[Collection[str]], None] = lambda _ids: None

    def follow(self, on_ended: Callable[[Collection[str]], None]) -> None:
        """Begin to watch the key. `on_ended` gets the incidents whose end another balancer has told."""
        self._on_ended = on_ended
        self._wanted.set()

    async def run(self) -> None:
        await self._wanted.wait()
        await self._mirror.run()

    def open(self) -> dict[str, Problem]:
        """Return the incidents whose beginning was told, but not their end."""
        stored = {} if self._told is None else self._told.open
        began = {key: problem for key, problem in self._unsaved.items() if problem is not None}
        return {key: problem or UNNAMED for key, problem in stored.items() if key not in self._unsaved} | began

    @property
    def needs_turn(self) -> bool:
        """Whether the cluster can now learn what this balancer has told on its own."""
        return bool(self._unsaved) and self._nodes.lease is not None

    def note(self, began: Mapping[str, Problem], ended: Collection[str]) -> None:
        """Call this in a `turn`, after the webhook has accepted a message."""
        for key, problem in {**began, **dict.fromkeys(ended)}.items():
            if key in self._unsaved or len(self._unsaved) < 2 * OPEN_MAX:
                self._unsaved[key] = problem

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """In this block, `open` is current and no other balancer posts, unless the cluster does not answer."""
        with suppress(CoordinationError):  # what was not saved is saved in the next turn
            async with AsyncExitStack() as stack:
                has_lock = await self._lock(stack)
                yield
                if has_lock and self._unsaved:
                    await self._save()

    async def _lock(self, stack: AsyncExitStack) -> bool:
        try:
            async with asyncio.timeout(TURN_WITHIN_CUT_OFF if self._nodes.lease is None else TURN_WITHIN):
                await stack.enter_async_context(self._keys.link.client.lock(TURN.at(), ttl=TURN.lease, interrupt=False))
                await self._keys.read(TOLD)  # the watch may be behind
        except CoordinationError, TimeoutError:
            return False
        return True

    async def _save(self) -> None:
        still_open = summaries(self.open(), self._keys.name, most=OPEN_MAX, room=SUMMARY_BYTES)
        told = Told(open=still_open, ended=tuple(key for key, problem in self._unsaved.items() if problem is None))
        await self._keys.write(TOLD.put("", told))
        self._unsaved = {}

    def _changed(self, names: Collection[str]) -> None:
        before, told = self._told, self._mirror.values.get("")
        self._told = told or Told()
        if "" in names and before is not None and told is not None:  # at the first read, `ended` is history
            self._on_ended({*told.ended, *before.open}.difference(told.open, self._unsaved))
