"""The way from blocking code to one asyncio client: its calls, and its `async with` blocks.

Invariant: a caller that is interrupted while it enters a block holds nothing afterwards. Ctrl-C, Celery's time limits
and gevent's timeouts are such interruptions.
"""

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

from balancer.client.background import cancel_all
from balancer.client.blocking.loop_thread import Call, Work, is_running
from balancer.client.claim import Grant
from balancer.client.coordination import Coordination
from balancer.client.errors import ClosedError, LockLostError
from balancer.client.lease import Lease
from balancer.client.loop_local import LoopLocal

T = TypeVar("T")
Block = AbstractAsyncContextManager[T]


class _Entered(NamedTuple):
    value: object
    portal: "Portal"  # an open block keeps its client from the garbage collection


class Portal:
    """Runs the work of `client` in the loop's thread, and closes the client when nobody refers to it any more."""

    def __init__(self, client: Coordination) -> None:
        self._client = client
        self._closed = False
        self._blocks: LoopLocal[dict[Block[Any], _Entered]] = LoopLocal(dict)
        self._waits: LoopLocal[set[asyncio.Task[Any]]] = LoopLocal(set)
        finalizer = weakref.finalize(self, _close_unused, client)
        finalizer.atexit = False

    def call(self, work: Work[T]) -> T:
        """Run work that has a time limit of its own."""
        if self._closed:
            raise ClosedError
        call = Call(work)
        try:
            return call.run()
        except BaseException:
            if is_running():
                Call(call.cancel).run()
            raise

    def wait(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run work that may wait for ever. `close` ends it with ClosedError."""
        return self.call(partial(self._until_closed, work))

    def enter(self, block: Block[T]) -> T:
        entered = False

        async def enter() -> T:
            nonlocal entered
            value = await block.__aenter__()
            self._blocks.get()[block] = _Entered(value, self)
            entered = True
            return value

        async def undo() -> None:
            if entered:
                await self._leave(block)
            await self._client.flush()  # the process may end next, and our key would block the queue for a TTL

        try:
            return self.wait(enter)
        except BaseException:
            if is_running():
                Call(undo).run()
            raise

    def leave(self, block: Block[Any]) -> None:
        """Leave a block, unless `close` has done that, or a parent process entered it."""
        if is_running():
            Call(partial(self._leave, block)).run()

    def close(self, grace: float | None) -> None:
        self._closed = True
        if is_running():
            Call(partial(self._close, grace)).run()

    async def _until_closed(self, work: Callable[[], Awaitable[T]]) -> T:
        if self._closed:
            raise ClosedError
        task = asyncio.current_task()
        assert task is not None
        waits = self._waits.get()
        waits.add(task)
        task.add_done_callback(waits.discard)
        return await work()

    async def _leave(self, block: Block[Any]) -> None:
        if self._blocks.get().pop(block, None) is not None:
            with suppress(LockLostError):  # the blocking lock raises it, in the holder's thread
                await block.__aexit__(None, None, None)

    async def _close(self, grace: float | None) -> None:
        await cancel_all(self._waits.get())
        blocks = self._blocks.get()
        for value, _ in blocks.values():
            lease = value.lease if isinstance(value, Grant) else value
            if isinstance(lease, Lease):
                lease.lose("its client was closed")  # another thread may still work under it
        with suppress(TimeoutError):
            async with asyncio.timeout(grace):
                await asyncio.gather(*map(self._leave, blocks))
        await self._client.close(grace)


def _close_unused(client: Coordination) -> None:
    if is_running():
        Call(client.close).start()
