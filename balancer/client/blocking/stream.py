"""Watches and other streams for blocking code: `with client.watch(key) as watch: for event in watch: ...`."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Self

from balancer.client.blocking.portal import Block, Portal
from balancer.client.loop_local import this_process
from balancer.client.watch import Watch as AsyncWatch
from balancer.cluster.store.responses import Event


class Stream[T]:
    """An iterator inside a `with` block. One thread at a time may read it."""

    def __init__(self, portal: Portal, block: Block[AsyncIterator[T]]) -> None:
        self._portal = portal
        self._block = block
        self._process = this_process()
        self._source: AsyncIterator[T] | None = None
        self._received: deque[T] = deque()  # keeps an item that arrives while its caller is interrupted

    def __enter__(self) -> Self:
        self._source = self._portal.enter(self._block)
        self._process = this_process()
        return self

    def __exit__(self, *_: object) -> None:
        self._source = None
        self._portal.leave(self._block)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self.next()

    def next(self, timeout: float | None = None) -> T:
        """Return the next item. Raises TimeoutError after `timeout` seconds, and StopIteration at the end."""
        if self._source is None or self._process != this_process():
            raise RuntimeError("a stream can be read only inside its `with` block, by the process that entered it")
        if not self._received or self._portal.is_closed:  # `wait` then raises ClosedError
            self._portal.wait(partial(self._receive, self._source, timeout))
        if not self._received:
            raise StopIteration
        return self._received.popleft()

    async def _receive(self, source: AsyncIterator[T], timeout: float | None) -> None:
        with suppress(StopAsyncIteration):
            async with asyncio.timeout(timeout):
                self._received.append(await anext(source))


class Watch(Stream[Event]):
    """The events of some keys."""

    _block: AsyncWatch

    @property
    def revision(self) -> int:
        """The caller has received all changes up to this revision."""
        if self._received:
            return self._received[0].kv.mod_revision - 1
        return self._block.revision

    async def _receive(self, source: AsyncIterator[Event], timeout: float | None) -> None:
        """Take all events that have arrived, because a change of threads costs far more than an event."""
        await super()._receive(source, timeout)
        self._received += self._block._take_arrived()
