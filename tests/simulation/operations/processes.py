"""A process in virtual time: an event loop and threads that can be paused and killed.

The threads are real, so the code that blocks in them runs unchanged. Invariant: only one thread runs at a time, and the
timeline decides which one. So a history is the same in each run.
"""

import asyncio
import itertools
import queue
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, cast

from balancer.errors import BalancerError
from tests.simulation.virtual_time import Planned, Timeline, WorkerLoop

if TYPE_CHECKING:
    from tests.simulation.operations.network import End, Listener, Network


class Killed(BaseException):
    """Ends the code of a process that is dead."""


class _Task(asyncio.Task[Any]):
    """A task whose place in a set does not depend on its address in memory."""

    number = 0

    def __hash__(self) -> int:
        return self.number


class Process(WorkerLoop):
    """The event loop of one process on the machine `host`. `failed` gets each exception that is a bug."""

    def __init__(self, timeline: Timeline, network: Network, host: int, failed: Callable[[BaseException], None]):
        super().__init__(timeline, cast("Any", None))  # `create_connection` is replaced
        self.host = host
        self.threads: list[Thread] = []
        self.listeners: list[Listener] = []
        self._network = network
        self._failed = failed
        self._pauses = 0
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._numbers = itertools.count(1)

    def run(self, callback: Callable[..., object], *args: Any) -> None:
        """Make a call, and all calls that follow from it without a delay. In a pause, they wait."""
        self.call_soon(callback, *args)
        before, ready = asyncio._get_running_loop(), self._ready
        if before is self:
            return
        asyncio._set_running_loop(cast("Any", self))
        try:
            while ready and self.alive and not self._pauses:
                ready.popleft().make()
        except Killed:
            pass
        finally:
            asyncio._set_running_loop(before)

    def pause(self) -> None:
        """Make no call until `resume`. Pauses may overlap."""
        self._pauses += 1

    def resume(self) -> None:
        self._pauses -= 1
        self._timeline.at(self._timeline.now, lambda: None, loop=self)

    def bury(self) -> None:
        """End the threads and tasks of a dead process. Otherwise their cleanup would run at a garbage collection."""
        self.alive = False
        asyncio._set_running_loop(cast("Any", self))
        try:
            while self.threads or self._tasks:
                for thread in [*self.threads]:
                    thread.proceed()
                for task in [*self._tasks]:
                    task.cancel()
                while self._ready:
                    try:
                        self._ready.popleft().make()
                    except Killed:
                        continue
        finally:
            asyncio._set_running_loop(None)

    # ---- the interface of an event loop

    def create_task(self, coro: Any, *, name: str | None = None) -> asyncio.Task[Any]:
        task = _Task.__new__(_Task)
        task.number = next(self._numbers)
        task.__init__(coro, loop=cast("Any", self), name=name)  # type: ignore[misc]
        self._tasks[task] = None
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        error = None if task.cancelled() else task.exception()
        if self.alive and error is not None and not isinstance(error, BalancerError | OSError):
            self._failed(error)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.alive and "future" not in context:  # asyncio reports a future at a garbage collection
            self._failed(context.get("exception") or RuntimeError(context["message"]))

    def call_soon_threadsafe(self, callback: Callable[..., object], *args: Any) -> Planned:
        return self.call_soon(callback, *args)

    def run_in_executor(self, _: None, work: Callable[..., object], *args: Any) -> asyncio.Future[Any]:
        done = self.create_future()

        def finish(set_outcome: Callable[[Any], None], outcome: object) -> None:
            if not done.cancelled():
                set_outcome(outcome)

        def run() -> None:
            try:
                self.call_soon(finish, done.set_result, work(*args))
            except (BalancerError, OSError) as error:
                self.call_soon(finish, done.set_exception, error)

        Thread(target=run).start()
        return done

    async def create_connection(self, protocol_factory: Any, host: str, port: int, **_: Any) -> Any:
        end = await self._network.connect(self, host, port)
        return end, end.attach(protocol_factory())

    async def connect_accepted_socket(self, protocol_factory: Any, end: End) -> None:
        end.attach(protocol_factory())

    async def create_server(self, protocol_factory: Any, *, sock: Listener, backlog: int) -> Listener:
        sock.watch(lambda: sock.accept()[0].attach(protocol_factory()))
        return sock

    def add_reader(self, descriptor: int, readable: Callable[[], None]) -> None:
        self.listeners[descriptor].watch(readable)

    def remove_reader(self, descriptor: int) -> None:
        self.listeners[descriptor].watch(None)


class Thread:
    """Replaces `threading.Thread`. `running` is the thread that runs now, or None while an event loop runs."""

    running: ClassVar[Thread | None] = None

    def __init__(self, *, target: Callable[[], None], name: str = "", daemon: bool = True) -> None:
        self.process = cast("Process", asyncio.get_running_loop())
        self.joined = False  # the event loop waits for this thread, so no time can pass
        self._target = target
        self._timer: Planned | None = None
        self._go, self._back = threading.Lock(), threading.Lock()
        self._go.acquire()
        self._back.acquire()

    def start(self) -> None:
        self.process.threads.append(self)
        threading.Thread(target=self._run, daemon=True).start()
        self.wake()

    def is_alive(self) -> bool:
        return self in self.process.threads

    def join(self, timeout: float | None = None) -> None:
        self.joined = True
        while self.is_alive():
            self.proceed()

    def wake(self) -> None:
        """End the wait of this thread soon."""
        self._plan(self.process.call_soon(self.proceed))

    def proceed(self) -> None:
        """Let this thread run until it waits or ends."""
        self._plan(None)
        if self.is_alive():
            Thread.running = self
            self._go.release()
            self._back.acquire()
            Thread.running = None

    def wait(self, seconds: float | None = None) -> None:
        """Block until `wake` is called or the time has passed. Only this thread may call it."""
        if self.process.alive:
            if seconds is not None:
                self._plan(self.process.call_later(seconds, self.proceed))
            self._back.release()
            self._go.acquire()
        if not self.process.alive:
            raise Killed

    def _plan(self, timer: Planned | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = timer

    def _run(self) -> None:
        self._go.acquire()
        try:
            with suppress(Killed):
                if self.process.alive:
                    self._target()
        finally:
            if error := sys.exception():
                self.process.call_exception_handler({"exception": error})
            self.process.threads.remove(self)
            self._back.release()


class Queue:
    """Replaces `queue.SimpleQueue` for one reading thread."""

    def __init__(self) -> None:
        self._items: deque[Any] = deque()
        self._reader: Thread | None = None

    def put(self, item: object) -> None:
        self._items.append(item)
        if self._reader is not None:
            self._reader.wake()

    def get(self, timeout: float | None = None) -> Any:
        if not self._items:
            reader = self._reader = Thread.running
            assert reader is not None
            reader.wait(timeout)
            self._reader = None
        if not self._items:
            raise queue.Empty
        return self._items.popleft()

    def empty(self) -> bool:
        return not self._items
