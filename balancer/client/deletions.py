"""Tells waiters and holders of locks which keys of their queue are deleted.

All users of a queue share one watch, which stays open for a while after its last use. So a handover needs no new
connection. A watch is never resumed: after any failure, its users read the queue again.

Invariant: a subscriber gets each deletion after its revision, in order and by whole revisions, until it is ended.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from balancer.client.background import Background
from balancer.client.calls import Calls
from balancer.client.errors import CoordinationError
from balancer.client.loop_local import LoopLocal
from balancer.client.watch import Watch, create_request
from balancer.cluster.store.requests import WatchFilter
from balancer.cluster.store.responses import EventType

WATCHES_MAX = 16
"""Each watch takes a descriptor. Only waiters open more than this many."""

_LINGER = 10.0  # seconds for which an unused watch stays open
_HISTORY = 32  # revisions; a deletion can arrive before the answer to the read that it follows
_UNUSED_MAX = 16  # revisions; to receive more of them without a subscriber costs more than a new watch
_LIFETIME_LEAST = 0.5  # seconds; the users of a watch that fails at once must not try again in a tight loop

type KeyRange = tuple[bytes, bytes]


class Subscription(NamedTuple):
    """`on_deleted` gets the keys of each revision after `revision`, and returns True when it has seen enough.

    `ended` is set then, and also if deletions may have been missed.
    """

    revision: int
    on_deleted: Callable[[list[bytes]], bool]
    ended: asyncio.Event

    def deliver(self, revision: int, keys: list[bytes]) -> None:
        if revision > self.revision and self.on_deleted(keys):
            self.ended.set()


class _Feed:
    """One watch and its subscribers."""

    def __init__(self, calls: Calls, background: Background, keys: KeyRange, revision: int) -> None:
        self.server = calls.endpoints.current
        self.subscriptions: dict[Subscription, None] = {}
        self._linger: asyncio.TimerHandle | None = None
        self._history: deque[tuple[int, list[bytes]]] = deque()
        self._complete_after = revision
        self._unused = 0  # revisions since the last subscription
        request = create_request(*keys, start_revision=revision + 1, filters=[WatchFilter.NOPUT])
        watch = Watch(calls, request, resume=False, seen=revision)
        self.task = background.unawaited(self._follow(watch), f"deletions of {keys[0]!r}")
        self.task.add_done_callback(self._end_subscriptions)

    @property
    def is_open(self) -> bool:
        return not self.task.done() and not self.task.cancelling()

    def subscribe(self, subscription: Subscription) -> None:
        if subscription.revision < self._complete_after:
            subscription.ended.set()
            return
        if self._linger is not None:
            self._linger.cancel()
        self._unused = 0
        self.subscriptions[subscription] = None
        for revision, keys in self._history:
            subscription.deliver(revision, keys)

    def unsubscribe(self, subscription: Subscription, linger: float) -> None:
        if subscription not in self.subscriptions:
            return
        del self.subscriptions[subscription]
        if self.is_open and not self.subscriptions:
            self._linger = self.task.get_loop().call_later(linger, self.task.cancel)

    async def _follow(self, watch: Watch) -> None:
        now = asyncio.get_running_loop().time
        began = now()
        keys = []
        with suppress(CoordinationError):  # if the cause lasts, the next read of a subscriber reports it
            async with watch:
                async for event in watch:
                    if event.type is EventType.DELETE:
                        keys.append(event.kv.key)
                    if watch.ends_revision(event):
                        self._publish(event.kv.mod_revision, keys)
                        keys = []
        self._history.clear()  # the store may have been restored
        await asyncio.sleep(began + _LIFETIME_LEAST - now())

    def _publish(self, revision: int, keys: list[bytes]) -> None:
        self._history.append((revision, keys))
        if len(self._history) > _HISTORY:
            self._complete_after, _ = self._history.popleft()
        for subscription in self.subscriptions:
            subscription.deliver(revision, keys)
        if not self.subscriptions:
            self._unused += 1
            if self._unused == _UNUSED_MAX:
                self.task.cancel()

    def _end_subscriptions(self, _: object) -> None:
        for subscription in self.subscriptions:
            subscription.ended.set()


class Deletions:
    """The watches of one client, by their ranges of keys."""

    def __init__(self, calls: Calls, background: Background) -> None:
        self._calls = calls
        self._background = background
        self._feeds: LoopLocal[dict[KeyRange, _Feed]] = LoopLocal(dict)

    def has_room(self, keys: KeyRange) -> bool:
        in_use = [each for each, feed in self._feeds.get().items() if feed.subscriptions]
        return len(in_use) < WATCHES_MAX or keys in in_use

    @contextmanager
    def follow(
        self, keys: KeyRange, revision: int, on_deleted: Callable[[list[bytes]], bool]
    ) -> Iterator[asyncio.Event]:
        """Subscribe for the time of the block. Yields `Subscription.ended`."""
        feeds = self._feeds.get()
        feed = feeds.get(keys)
        # If the client has moved to another member, the former one may hang.
        if feed is None or not feed.is_open or feed.server is not self._calls.endpoints.current:
            feed = self._open(keys, revision)
        subscription = Subscription(revision, on_deleted, asyncio.Event())
        feed.subscribe(subscription)
        try:
            yield subscription.ended
        finally:
            _, range_end = keys
            is_reusable = bool(range_end) and len(feeds) <= WATCHES_MAX  # a single key is waited for only once
            feed.unsubscribe(subscription, _LINGER if is_reusable else 0)

    def close(self, keys: KeyRange) -> None:
        """End the watch of `keys` and its subscriptions."""
        if feed := self._feeds.get().pop(keys, None):
            feed.task.cancel()

    def _open(self, keys: KeyRange, revision: int) -> _Feed:
        self.close(keys)
        feeds = self._feeds.get()
        for other_keys, other in [*feeds.items()]:
            if not other.is_open or (len(feeds) >= WATCHES_MAX and not other.subscriptions):
                self.close(other_keys)
        feeds[keys] = _Feed(self._calls, self._background, keys, revision)
        return feeds[keys]
