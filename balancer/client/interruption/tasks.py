"""Interrupts the `async with` block of a task. It cancels the task, and counts cancellations as `asyncio.timeout` does.

The first cancellation comes at the loss, wherever the task waits. Later ones spare clean-up code. They also go to tasks
that the block has started, if the first has reached them, as through `gather` or a task group, and they go on.
"""

import asyncio
import gc
import math
import sys
import threading
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any
from weakref import WeakSet

from balancer.client.errors import LockLostInterrupt
from balancer.client.grant import Grant
from balancer.client.interruption.body import Place, Stack
from balancer.client.interruption.interrupter import REPEAT, Interrupter
from balancer.client.interruption.statement import Statement, frames_from, is_generator
from balancer.client.loop_local import LoopLocal, running_loop
from balancer.client.threads import ThreadEvent, start_thread

type Task = asyncio.Task[Any]

_OPAQUE_AWAITABLES = ("async_generator_asend", "async_generator_athrow", "anext_awaitable", "coroutine_wrapper")

_open_blocks: ContextVar[Iterable[TaskInterrupter]] = ContextVar("open_blocks", default=())  # new tasks inherit them


class _StartedTasks:
    """The tasks of an event loop, by the blocks that have started them. Blocks that are lost together share a scan."""

    def __init__(self) -> None:
        self._tasks: dict[int, WeakSet[Task]] = {}
        self._valid_until = -math.inf

    def of(self, block: TaskInterrupter) -> list[Task]:
        now = asyncio.get_running_loop().time
        if now() >= self._valid_until:
            self._tasks = {}
            for task in asyncio.all_tasks():
                for each in task.get_context().get(_open_blocks, ()):
                    self._tasks.setdefault(each.number, WeakSet()).add(task)
            self._valid_until = now() + REPEAT / 2
        return list(self._tasks.get(block.number, ()))


_started_tasks = LoopLocal(_StartedTasks)


class TaskInterrupter(Interrupter):
    _GENTLE_SHARE = 0.0

    def __init__(self, caller: FrameType, task: Task, *, exits: bool) -> None:
        super().__init__(caller, exits=exits)
        self._task = task
        self._thread = threading.get_ident()
        self._cancelling = task.cancelling()
        self._cancellations = 0
        self._has_come = False
        self._tasks_left_behind: list[Task] = []
        self._ended = ThreadEvent()

    def watch(self, grant: Grant) -> None:
        _open_blocks.set(WeakSet([self, *(each for each in _open_blocks.get() if not each._has_ended)]))
        super().watch(grant)
        if self._overrun.exits:
            start_thread(self._guard)

    def end(self, error: BaseException | None) -> bool:
        super().end(error)
        self._ended.set()
        while self._cancellations:
            self._cancellations -= 1
            self._task.uncancel()
        is_only_ours = self._has_come and self._task.cancelling() <= self._cancelling
        return is_only_ours and isinstance(error, asyncio.CancelledError)

    def exception(self, kind: type[LockLostInterrupt] = LockLostInterrupt) -> BaseException:
        self._has_come = True
        return asyncio.CancelledError(str(self.grant.loss()))

    def _advance(self) -> None:
        if self.grant.why and running_loop() is self._loop and self._task is asyncio.current_task():
            self._loop.call_soon(self._advance)  # its next `await` may lie behind the block
        else:
            super()._advance()

    def _stacks(self) -> list[Stack]:
        return [_stack_of(self._task) or list(frames_from(sys._current_frames().get(self._thread)))]

    def _wake(self) -> None:
        task = self._task
        place = self._place()
        if place is None or task.done():
            return
        if not self._has_come and task in self.grant.guarded_tasks:  # `while_held` cancels it
            self._has_come = True
        elif not self._has_come and task.cancelling() <= self._cancelling:
            self._cancel()
        elif cancelled := [child for child in self._children() if child.cancelling()]:
            for child in cancelled:  # a cancellation of their parent would reach their clean-up
                self._cancel_again(child, place.statement)
        elif not self._cleans_up(task, place):
            self._cancel()

    def _cancel(self) -> None:
        self._has_come = True
        self._cancellations += self._task.cancel()

    def _cancel_again(self, child: Task, statement: Statement) -> None:
        if self.is_repeated and not self._cleans_up(child, Place(statement, _stack_of(child))):
            child.cancel()

    def _cleans_up(self, task: Task, place: Place) -> bool:
        handled = (error for frame, error in handled_by(task).items() if frame in place.frames)
        return any(map(self.body.is_unwinding, handled)) or self.body.cleans_up(place)

    def _place(self) -> Place | None:
        """Only a generator can be suspended while its task goes on. So other frames count even if they are hidden."""
        hidden = [each.frame for each in self.body.statements if not is_generator(each.frame)]
        return self.body.find([*_stack_of(self._task), *hidden])

    def _children(self) -> list[Task]:
        """Return the tasks that the block has started with the program's code."""
        stacks = {task: _stack_of(task) for task in _started_tasks.get().of(self) if task is not self._task}
        return [task for task, stack in stacks.items() if any(frame in self.body.own_code for frame in stack)]

    def _note_left_behind(self) -> None:
        super()._note_left_behind()
        self._tasks_left_behind = self._children()

    def _left_behind(self) -> list[Stack]:
        return [*super()._left_behind(), *(_stack_of(task) for task in self._tasks_left_behind if not task.done())]

    def _guard(self) -> None:
        """Run in a thread, because the block may keep its event loop from running."""
        while self._is_active() or self._left_behind():
            self._check_overrun()
            pause = ThreadEvent() if self._has_ended else self._ended
            pause.wait(min(max(self._until_overrun(), REPEAT / 10), self._lease.margin))


def handled_by(task: Task) -> dict[FrameType, object]:
    """The last object to which a suspended coroutine refers is the exception that it handles, if there is one."""
    return {frame: gc.get_referents(coroutine)[-1] for coroutine, frame in _awaits(task)}


def _awaits(task: Task) -> Iterator[tuple[object, FrameType]]:
    """Yield the coroutines and generators in which a task waits, outermost first."""
    awaited: Any = task.get_coro()
    while True:
        match awaited:
            case CoroutineType(cr_frame=frame, cr_await=inner) if frame:
                yield awaited, frame
            case AsyncGeneratorType(ag_frame=frame, ag_await=inner) if frame:
                yield awaited, frame
            case GeneratorType(gi_frame=frame, gi_yieldfrom=inner) if frame:
                yield awaited, frame
            case _ if type(awaited).__name__ in _OPAQUE_AWAITABLES:
                inner = gc.get_referents(awaited)[0]
            case _:
                return
        awaited = inner


def _stack_of(task: Task) -> Stack:
    """Return no frames if the task is running."""
    if getattr(task.get_coro(), "cr_running", False):
        return []
    return [frame for _, frame in _awaits(task)][::-1]
