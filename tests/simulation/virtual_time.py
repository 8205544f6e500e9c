"""A virtual clock, and an event loop for each worker that runs on it. Time passes only between two planned calls.

The code of the daemon runs unchanged, because this module replaces `clock.monotonic` in every module that uses it.
"""

import asyncio
import heapq
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Any, cast

import structlog

from balancer import clock
from tests.support.virtual.clock import replaced_everywhere

# A connection to a backend. The protocol factory and the port lead to a transport and a protocol.
type Dial = Callable[
    [Callable[[], asyncio.Protocol], int], Coroutine[Any, Any, tuple[asyncio.Transport, asyncio.Protocol]]
]


class Planned:
    """A planned call."""

    __slots__ = ("args", "callback", "context", "due", "loop")

    def __init__(
        self,
        loop: WorkerLoop | None,
        callback: Callable[..., object],
        args: tuple[Any, ...],
        context: Context | None = None,
    ) -> None:
        self.loop = loop
        self.callback: Callable[..., object] | None = callback
        self.args = args
        self.context = context
        self.due = 0.0

    def when(self) -> float:
        return self.due

    def cancel(self) -> None:
        self.callback = None
        self.args = ()

    def make(self) -> None:
        callback = self.callback
        if callback is None:
            return
        if self.context is None:
            callback(*self.args)
        else:
            self.context.run(callback, *self.args)


class Timeline:
    """All planned calls. Calls for the same time are made in the order in which they were planned."""

    def __init__(self) -> None:
        self.now = 0.0
        self._heap: list[tuple[float, int, Planned]] = []
        self._count = 0

    def time(self) -> float:
        """Return the seconds since the schedule began."""
        return self.now

    def at(self, when: float, callback: Callable[..., object], *args: Any, loop: WorkerLoop | None = None) -> Planned:
        """Plan a call. If it belongs to the loop of a worker, it is made only while this worker lives."""
        planned = Planned(loop, callback, args)
        self.plan(when, planned)
        return planned

    def plan(self, when: float, planned: Planned) -> None:
        """Plan a call that exists already."""
        self._count += 1
        planned.due = when
        heapq.heappush(self._heap, (max(when, self.now), self._count, planned))

    def step(self) -> bool:
        """Make the next call, and all calls that must follow at once. Return False if the call was cancelled."""
        when, _, planned = heapq.heappop(self._heap)
        if planned.callback is None or (planned.loop is not None and not planned.loop.alive):
            return False
        self.now = when
        if planned.loop is None:
            planned.make()
        else:
            planned.loop.run(planned.make)
        return True


class WorkerLoop:
    """The part of an event loop that a worker needs. The loop of a killed worker makes no further call."""

    def __init__(self, timeline: Timeline, dial: Dial) -> None:
        self.alive = True
        self.ran = False  # whether a call was made since a test set this to False
        self.errors: list[BaseException] = []  # the exceptions of tasks
        self._timeline = timeline
        self._dial = dial
        self._ready: deque[Planned] = deque()

    def run(self, callback: Callable[..., object], *args: Any) -> None:
        """Make a call, and all calls that follow from it without a delay."""
        self.ran = True
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(cast("Any", self))
        try:
            callback(*args)
            while self._ready:
                self._ready.popleft().make()
        finally:
            asyncio._set_running_loop(before)

    def time(self) -> float:
        return self._timeline.now

    def get_debug(self) -> bool:
        return False

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Planned:
        planned = Planned(self, callback, args, context)
        self._ready.append(planned)
        return planned

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Planned:
        return self.call_at(self._timeline.now + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Planned:
        planned = Planned(self, callback, args, context)
        self._timeline.plan(when, planned)
        return planned

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=cast("Any", self))

    def create_task(self, coro: Any) -> asyncio.Task[Any]:
        """Create a task. If it fails, `errors` gets the exception."""
        task: asyncio.Task[Any] = asyncio.Task(coro, loop=cast("Any", self))
        task.add_done_callback(self._ended)
        task._log_destroy_pending = False  # type: ignore[attr-defined]  # a worker may be killed at any time
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.errors.append(error)

    async def create_connection(self, protocol_factory: Any, host: str, port: int, **_: Any) -> Any:
        return await self._dial(protocol_factory, port)


@contextmanager
def virtual_clock(now: Callable[[], float]) -> Iterator[None]:
    """Let every module of the daemon use the clock `now`, and log nothing."""
    logging_before = structlog.get_config()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    try:
        with replaced_everywhere("monotonic", clock.monotonic, now):
            yield
    finally:
        structlog.configure(**logging_before)
