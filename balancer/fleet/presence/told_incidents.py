"""Lets the balancers of a cluster agree on what `notify` has told.

    /balancer/notify/told  {"version": 1, "open": {ID: SUMMARY}, "ended": [ID]}
    /balancer/notify/turn  a lock

`open` has the incidents whose beginning was told, but not their end. `ended` has the ends of the last message. There is
no fixed sender: whoever has news takes the lock, leaves out what was told, posts the rest, and writes the key.

Invariant: a failure can repeat a message, but never suppresses one. The key is written after the message, and a
balancer that does not get the lock posts without it.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Final

import msgspec

from balancer.admin.problems.kinds import Problem
from balancer.cluster.store.errors import CoordinationError
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.link import ClusterLink
from balancer.fleet.presence.incidents import UNNAMED, Incidents, summaries
from balancer.fleet.presence.nodes import Nodes

KEY: Final = "/balancer/notify/told"
LOCK: Final = "/balancer/notify/turn"
VERSION: Final = 1
OPEN_MAX: Final = 5000  # each balancer tells further incidents itself
SUMMARY_BYTES: Final = 64 * 1024
TURN_WITHIN: Final = 15.0  # seconds; the holder's webhook may take 10
TURN_WITHIN_CUT_OFF: Final = 3.0  # enough for an election
_LOCK_TTL: Final = 5.0


class _Told(msgspec.Struct, frozen=True, kw_only=True):
    version: int = VERSION
    open: Incidents = {}
    ended: tuple[str, ...] = ()


class ToldIncidents:
    def __init__(self, link: ClusterLink, nodes: Nodes) -> None:
        self._link = link
        self._nodes = nodes
        self._mirror = KeyMirror(KEY, "notify", str, _read, changed=self._changed, most=1)
        self._told: _Told | None = None
        self._unsaved: Incidents = {}  # what this balancer has told since its last write; None stands for an end
        self._wanted = asyncio.Event()
        self._on_ended: Callable[[Collection[str]], None] = lambda _ids: None

    def follow(self, on_ended: Callable[[Collection[str]], None]) -> None:
        """Begin to watch the key. `on_ended` gets the incidents whose end another balancer has told."""
        self._on_ended = on_ended
        self._wanted.set()

    async def run(self) -> None:
        await self._wanted.wait()
        await self._link.keep_following("notify", KEY, read=self._mirror.read, apply=self._mirror.apply)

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
        client = self._link.client
        try:
            async with asyncio.timeout(TURN_WITHIN_CUT_OFF if self._nodes.lease is None else TURN_WITHIN):
                await stack.enter_async_context(client.lock(LOCK, ttl=_LOCK_TTL, interrupt=False))
                found = await client.get(KEY)
        except CoordinationError, TimeoutError:
            return False
        if found is not None:  # the watch may be behind
            with suppress(UnreadableJsonError):
                self._mirror.wrote("", _read("", found.value), found.mod_revision)
        return True

    async def _save(self) -> None:
        still_open = summaries(self.open(), self._link.name, most=OPEN_MAX, room=SUMMARY_BYTES)
        told = _Told(open=still_open, ended=tuple(key for key, problem in self._unsaved.items() if problem is None))
        answer = await self._link.client.put(KEY, msgspec.json.encode(told))
        self._mirror.wrote("", told, answer.header.revision)
        self._unsaved = {}

    def _changed(self, names: Collection[str]) -> None:
        before, told = self._told, self._mirror.values.get("")
        self._told = told or _Told()
        if "" in names and before is not None and told is not None:  # at the first read, `ended` is history
            self._on_ended({*told.ended, *before.open}.difference(told.open, self._unsaved))


def _read(_name: str, value: bytes) -> _Told:
    return decode(value, _Told, VERSION)
