"""The store of the cache while it is open: its memory, its index, and one channel to each worker.

Invariant: the supervisor never reads or writes a head or a body. When the channel of a worker closes, the fills of that
worker end.
"""

import asyncio
import contextlib
import itertools
import os
import socket
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec

from balancer.cache.store.index import Index
from balancer.cache.store.memory import PLACE, Memory
from balancer.cache.store.messages import Batch, Heard, Report
from balancer.cache.store.record import Record
from balancer.cache.store.space import Space
from balancer.clock import monotonic
from balancer.config import model
from balancer.transport.ipc.message_channel import Channel, ChannelError, Received, pair
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.containment import keep_running

TICK: Final = 0.1  # seconds; how often the index looks for slow fills that must be replaced
_PER_TURN: Final = 1000  # the number of keys or records per turn of the event loop; they take a few milliseconds


class _Piece(msgspec.Struct, frozen=True):
    """A part of the index for a successor. Only the last piece has `last_id`."""

    stored: list[Record] = []
    busy: list[Record] = []
    last_id: int | None = None


class OpenStore:
    """The open store. If `inherited` is true, the store comes from the previous supervisor. Workers then get no answers
    until `inherit` has received all pieces of the index.
    """

    def __init__(self, memory: Memory, settings: model.CacheStore, *, inherited: bool = False) -> None:
        self.memory = memory
        self.space = Space(memory.cells, memory.free, settings.size)
        self.has_index = not inherited
        self._index = Index(self.space, 0)
        self._loop = asyncio.get_running_loop()
        self._channels: dict[int, Channel[Batch]] = {}
        self._numbers = itertools.count()
        self._postponed: list[Callable[[], None]] = []
        self._removals = Background()
        self._ending = False
        self._timer = self._loop.call_later(TICK, self._tick)
        self.configure(settings)

    def configure(self, settings: model.CacheStore) -> None:
        self.space.size = settings.size
        self._index.largest = min(settings.max_response, settings.size // 2, PLACE // 2)

    def connect(self) -> socket.socket:
        """Create a channel for a worker, and return the worker's end of it. The caller must close that end."""
        ours, theirs = pair()
        worker = next(self._numbers)
        received, lost = partial(self._received, worker), partial(self._lost, worker)
        self._channels[worker] = Channel(ours, Batch, received=received, lost=lost)
        return theirs

    async def purge(self, matches: Callable[[bytes], bool]) -> int:
        """Remove the entries and fills whose keys match, and return the number of entries. O(keys)."""
        keys, count = self._index.keys(), 0
        for first in range(0, len(keys), _PER_TURN):
            now = monotonic()
            count += sum(self._index.purge(key, now) for key in filter(matches, keys[first : first + _PER_TURN]))
            self._flush()
            await asyncio.sleep(0)
        return count

    def purge_in_background(self, matches: Callable[[bytes], bool]) -> None:
        self._removals.start(keep_running("cache", self.purge, matches))

    def invalidate(self, urls: Sequence[bytes] | None) -> None:
        """End the entries and fills of these URLs, or of all URLs if `urls` is None. This needs no index, so it also
        works after `hand_over`.
        """
        stamps, stamp = self.memory.cells.stamps, os.urandom(4)
        if urls is None:
            stamps[:] = memoryview(stamp * len(stamps)).cast("I")
        for url in urls or ():
            stamps[self.memory.url_cell(url)] = int.from_bytes(stamp, "little")

    def end(self) -> None:
        """Remove all entries in the background, and close the store when the last reader has finished."""
        self._ending = True

    def close(self) -> None:
        self._timer.cancel()
        self._removals.cancel()
        for channel in self._channels.values():
            channel.close()
        self._channels.clear()
        self._postponed.clear()

    # ---- upgrades

    def hand_over(self) -> Iterator[bytes]:
        """Stop changing the store, and yield its index in pieces for `inherit`."""
        self._index.hand_over()
        self._flush()
        stored = list(self.space.queues)
        for first in range(0, len(stored), _PER_TURN):
            yield msgspec.msgpack.encode(_Piece(stored[first : first + _PER_TURN]))
        yield msgspec.msgpack.encode(_Piece(busy=list(self.space.busy.values()), last_id=self.space.last_id))

    def inherit(self, encoded: bytes) -> None:
        piece, now = msgspec.msgpack.decode(encoded, type=_Piece), monotonic()
        for records, stored in ((piece.stored, True), (piece.busy, False)):
            for record in records:
                self.space.inherit(record, stored=stored, now=now)
        if piece.last_id is not None:
            self.space.last_id, self.has_index = piece.last_id, True
            while self._postponed:
                self._postponed.pop(0)()

    # ---- the channels

    def _received(self, worker: int, received: Received[Batch]) -> None:
        if not self.has_index:
            self._postponed.append(partial(self._received, worker, received))  # a worker sends one batch at a time
            return
        now = monotonic()
        for report in received.message if worker in self._channels else ():
            assert isinstance(report, Report)
            self._index.handle(worker, report, now)
        self._index.answers[worker].append(Heard())
        self._flush()

    def _lost(self, worker: int, _reason: str) -> None:
        del self._channels[worker]
        self._index.worker_gone(worker, monotonic())
        self._flush()

    def _flush(self) -> None:
        while self._index.answers:
            worker, batch = self._index.answers.popitem()
            if worker in self._channels:
                # This fails only if the worker hangs, and the supervisor then kills it.
                with contextlib.suppress(ChannelError):
                    self._channels[worker].send(batch)

    def _tick(self) -> None:
        self._timer = self._loop.call_later(TICK, self._tick)  # first, so that an error does not end the eviction
        now = monotonic()
        is_behind = self.has_index and self._index.tick(now)
        if self._ending:
            if not self.space.used:
                self.close()
                return
            for key in list(itertools.islice(self.space.stored, _PER_TURN)):
                self._index.purge(key, now)
            is_behind = bool(self.space.stored)
        if is_behind:
            self._timer.cancel()
            self._timer = self._loop.call_later(0.001, self._tick)
        self._flush()
