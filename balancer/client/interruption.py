"""A lost lock interrupts its block. This module decides when, and cancels tasks; `blocking.interruption` does the rest.

The interruption is due at the loss, which is `margin` seconds before the cluster can grant the lock again. After
`close`, it is due `margin` seconds before the last renewal runs out. It is tried until it has come once, or until the
grant has ended. The exit method turns it into LockLostError, and the exits of inner blocks let it pass.

Invariant: only code in the body of the `with` statement is interrupted. So a block that is suspended at a `yield` is
left alone, because its thread or task then runs other code.
"""

import asyncio
import gc
import inspect
from typing import Any
from weakref import WeakKeyDictionary

from balancer.client.grant import Grant
from balancer.client.loop_local import running_loop
from balancer.client.shutdown import CLIENT_CLOSED
from balancer.client.statement import Statement

_RETRY = 0.05  # seconds
_OPAQUE_AWAITABLES = ("async_generator_asend", "async_generator_athrow", "anext_awaitable")

# For each task that a loss has cancelled, the blocks that were lost during its clean-up.
_postponed: WeakKeyDictionary[asyncio.Task[Any], list[Interrupter]] = WeakKeyDictionary()


class Interrupter:
    """Interrupts one block. All methods but `end` run in the event loop of the grant."""

    def __init__(self, statement: Statement) -> None:
        self.statement: Statement | None = statement

    def watch(self, grant: Grant) -> None:
        self.grant = grant
        self._loop = asyncio.get_running_loop()
        grant.on_loss(self._attempt)

    def end(self, error: BaseException | None) -> bool:
        """The block ends with `error`. Returns whether that is its interruption."""
        raise NotImplementedError

    def _interrupt(self, statement: Statement) -> bool:
        """Returns False if it must be tried again."""
        raise NotImplementedError

    def _attempt(self) -> None:
        statement = self.statement
        if statement is None or self.grant.given_up or self.grant.inherited:
            self.statement = None
        elif running_loop() is not self._loop:
            self._loop.call_soon_threadsafe(self._attempt)
        elif self.grant.why == CLIENT_CLOSED and (left := self.grant._lease.until_deadline()) > 0:
            self._loop.call_later(left, self._attempt)
        elif not self._interrupt(statement):
            self._loop.call_later(_RETRY, self._attempt)


class TaskInterrupter(Interrupter):
    """Cancels the task of an `async with` block, and counts cancellations as `asyncio.timeout` does."""

    def __init__(self, statement: Statement, task: asyncio.Task[Any]) -> None:
        super().__init__(statement)
        self._task = task
        self._cancelling = task.cancelling()
        self._has_cancelled = False

    def end(self, error: BaseException | None) -> bool:
        self.statement = None
        if not self._has_cancelled:
            return False
        for other in _postponed.pop(self._task, ()):
            self._loop.call_soon(other._attempt)
        return self._task.uncancel() <= self._cancelling and isinstance(error, asyncio.CancelledError)

    def _interrupt(self, statement: Statement) -> bool:
        task = self._task
        if task.done() or task in self.grant.guarded_tasks:  # `while_held` cancels it
            return True
        if task is asyncio.current_task():  # its next `await` may lie behind the block
            self._loop.call_soon(self._attempt)
        elif not statement.is_open() or not _waits_in(task, statement):
            return False
        elif task in _postponed and task.cancelling() > self._cancelling:  # an outage ends all locks at once
            _postponed[task].append(self)
        else:
            _postponed.setdefault(task, [])
            self._has_cancelled = task.cancel()
        return True


def _waits_in(task: asyncio.Task[Any], statement: Statement) -> bool:
    """Only a generator can be suspended while its task goes on."""
    if not statement.frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
        return True
    awaited: Any = task.get_coro()
    while awaited is not None and getattr(awaited, "ag_frame", None) is not statement.frame:
        if type(awaited).__name__ in _OPAQUE_AWAITABLES:
            awaited = gc.get_referents(awaited)[0]
        else:
            awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)
    return awaited is not None
