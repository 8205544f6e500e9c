"""The way from blocking code to one asyncio client: its calls, and its `async with` blocks.

Invariant: a caller that is interrupted while it enters a block holds nothing afterwards. Ctrl-C, Celery's time limits
and gevent's timeouts are such interruptions.
"""

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Hashable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, NamedTuple

from balancer.client.background import LAST_TRY, cancel_all
from balancer.client.blocking.loop_thread import Call, Work, is_running
from balancer.client.coordination import Coordination
from balancer.client.errors import ClosedError, LockLostError
from balancer.client.interruption.interrupter import raise_if_due
from balancer.client.lease import Lease
from balancer.client.loop_local import LoopLocal, Process, this_process
from balancer.client.program_end import at_program_end, hook_child_exit
from balancer.client.shutdown import CLIENT_CLOSED, announce_close, release_all
from balancer.client.threads import caller_id

type Block[T] = AbstractAsyncContextManager[T]

_exiting_threads: dict[Process, Hashable] = {}  # the thread that runs the exit handlers, once the program ends


class _Entered(NamedTuple):
    value: object
    portal: Portal  # an open block keeps its client from the garbage collection


class Portal:
    """Runs the work of `client` in the loop's thread, and closes the client when nobody refers to it any more."""

    def __init__(self, client: Coordination) -> None:
        self._client = client
        self._closed = False
        self._blocks: LoopLocal[dict[Block[Any], _Entered]] = LoopLocal(dict)
        self._waits: LoopLocal[set[asyncio.Task[Any]]] = LoopLocal(set)
        finalizer = weakref.finalize(self, _close_unused, client)
        finalizer.atexit = False

    def __reduce__(self) -> tuple[type[Portal], tuple[Coordination]]:
        return Portal, (self._client,)

    @property
    def is_closed(self) -> bool:
        return self._closed

    def call[T](self, work: Work[T]) -> T:
        """Run work that has a time limit of its own. The loss of a block around the call cancels it."""
        if self._closed:
            raise ClosedError
        raise_if_due()
        call = Call(work)
        try:
            return call.run(raise_if_due)
        except BaseException:
            if is_running():
                Call(call.cancel).run()
            raise

    def wait[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Run work that may wait for ever. `close` ends it with ClosedError."""
        try:
            return self.call(partial(self._until_closed, work, caller_id()))
        except ClosedError:
            end_thread_at_exit()
            raise

    def enter[T](self, block: Block[T]) -> T:
        async def enter() -> T:
            value = await block.__aenter__()
            self._blocks.get()[block] = _Entered(value, self)
            return value

        return self.obtain(enter, lambda _: self._leave(block))

    def obtain[T](self, work: Callable[[], Awaitable[T]], give_back: Callable[[T], Awaitable[None]]) -> T:
        """Like `wait`. If the caller is interrupted although the work has a result, `give_back` gets that."""
        results: list[T] = []

        async def obtain() -> T:
            results.append(await work())
            return results[0]

        async def undo() -> None:
            if results:
                with suppress(LockLostError):  # nobody has worked under the lock
                    await give_back(results[0])
            await self._client.flush()  # the process may end next, and our key would block the queue for a TTL

        try:
            return self.wait(obtain)
        except BaseException:
            self.finish(undo)
            raise

    def finish[T](self, work: Work[T]) -> T | None:
        """Run a release. It also runs after `close`, and goes on if its caller is interrupted."""
        return Call(work).run() if is_running() else None

    def start(self, work: Work[None]) -> None:
        """Like `finish`, without waiting."""
        if is_running():
            Call(work).start()

    def leave(self, block: Block[Any]) -> None:
        """Leave a block, unless `close` has done that, or a parent process entered it."""
        self.finish(partial(self._leave, block))

    def close(self, grace: float | None) -> None:
        each_step = self._client._endpoints.timeout if grace is None else grace
        patience = 2 * each_step + LAST_TRY  # first, so that a `grace` of a wrong type closes nothing
        self._closed = True
        if not is_running():
            return
        call = Call(partial(self._close, grace, caller_id()))
        # A signal handler may have interrupted a log handler, for which the loop's thread then waits. The close goes
        # on once we have returned.
        if call.run_for(patience):
            call.result()

    async def _until_closed[T](self, work: Callable[[], Awaitable[T]], caller: Hashable) -> T:
        if self._closed or _outlives_program(caller):
            raise ClosedError
        _portals.get().add(self)
        task = asyncio.current_task()
        assert task is not None
        waits = self._waits.get()
        waits.add(task)
        task.add_done_callback(waits.discard)
        return await work()

    async def _leave(self, block: Block[Any]) -> None:
        if self._blocks.get().pop(block, None) is not None:
            await block.__aexit__(None, None, None)

    async def _close(self, grace: float | None, closer: Hashable) -> None:
        await cancel_all(self._waits.get())
        announce_close(self._client._context)  # leaving the other blocks can take seconds
        blocks = self._blocks.get()
        for value, _ in blocks.values():
            if isinstance(value, Lease):
                value.lose(CLIENT_CLOSED, warn=False)  # another thread may still work under it
        with suppress(TimeoutError):
            async with asyncio.timeout(grace):
                await asyncio.gather(*map(self._leave, blocks))
        await self._client._close(grace, closer)

    async def _release_all(self) -> None:
        """Unlike `_close`, this leaves the client usable for later exit handlers."""
        await cancel_all(self._waits.get())
        await release_all(self._client._context)


def end_thread_at_exit() -> None:
    """End a daemon thread without a traceback, if its lock or its wait has ended with the program."""
    if _outlives_program(caller_id()):
        raise SystemExit


def _outlives_program(thread: Hashable) -> bool:
    return bool(_exiting_threads) and _exiting_threads.get(this_process(), thread) != thread


@at_program_end
def _release_at_exit() -> None:
    async def release() -> None:
        await asyncio.gather(*(portal._release_all() for portal in _portals.get()))

    if is_running():
        _exiting_threads[this_process()] = caller_id()
        Call(release).run()


def _track_portals() -> weakref.WeakSet[Portal]:
    hook_child_exit()
    return weakref.WeakSet()


_portals = LoopLocal(_track_portals)  # those that this process has used


def _close_unused(client: Coordination) -> None:
    if is_running():
        Call(client.close).start()
