"""The thread that runs the event loop of all blocking clients. Each process starts its own, at its first call.

Invariant: callers take no lock. So a fork or a signal handler in the middle of a call causes no deadlock.
"""

import asyncio
import selectors
import socket
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from balancer.client.errors import ClosedError
from balancer.client.loop_local import Process, running_loop, this_process
from balancer.client.threads import ThreadEvent, start_thread

type Work[T] = Callable[[], Coroutine[Any, Any, T]]

_IDLE = 0.25  # seconds
_SKIPS_MAX = 8  # turns of the event loop without a poll; enough to pass an answer on to its caller

_loops: dict[Process, asyncio.AbstractEventLoop] = {}
_tasks: set[asyncio.Task[Any] | None] = set()  # a loop refers to its tasks only weakly


class Call[T]:
    """A coroutine function that runs in the thread. Raises OSError if the thread cannot start."""

    def __init__(self, work: Work[T]) -> None:
        self._work = work
        self._process = this_process()
        self._loop = _loops.get(self._process) or _start_loop()
        self._done = ThreadEvent()
        self._task: asyncio.Task[Any] | None = None
        self._outcome: asyncio.Future[T] | None = None

    def start(self) -> None:
        self._loop.call_soon_threadsafe(self._create_task)

    def run(self, on_idle: Callable[[], None] | None = None) -> T:
        """Start the work and wait for its result. After an interruption, as by `on_idle`, the work goes on."""
        self.run_for(None if on_idle is None else _IDLE)
        while on_idle is not None and not self._done.is_set():
            on_idle()
            self._done.wait(_IDLE)
        return self.result()

    def run_for(self, timeout: float | None) -> bool:
        """Start the work, and return whether it has ended in time."""
        self.start()
        if running_loop() is self._loop:
            raise RuntimeError("a password function or log handler cannot wait for the client that calls it")
        return self._done.wait(timeout)

    def result(self) -> T:
        if self._process != this_process() or self._outcome is None:
            raise RuntimeError("the call has no result, because the process has forked or is ending")
        if self._outcome.cancelled():
            raise ClosedError
        return self._outcome.result()

    async def cancel(self) -> None:
        """Cancel the work, and wait for its end. Only the thread calls this."""
        if self._task is not None and self._process == this_process():
            self._task.cancel()
            await asyncio.wait([self._task])

    def _create_task(self) -> None:
        self._loop.create_task(self._run_work(), eager_start=True)

    async def _run_work(self) -> None:
        """The task starts at once and wakes the caller itself, because each turn of the loop delays a lock's handover.

        The caller must not free the task, because its finalizer would drop the exception of a signal handler.
        """
        self._task = asyncio.current_task()
        _tasks.add(self._task)
        outcome: asyncio.Future[T] = self._loop.create_future()
        try:
            outcome.set_result(await self._work())
        except asyncio.CancelledError:
            outcome.cancel()
        except GeneratorExit:  # the interpreter ends
            raise
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            outcome.set_exception(error)
        _tasks.discard(self._task)
        self._task = None
        self._outcome = outcome
        self._done.set()


class _Loop(asyncio.SelectorEventLoop):
    _csock: socket.socket
    _ssock: socket.socket

    def _read_from_self(self) -> None:
        """asyncio reads until the socket is empty, and each read gives the GIL away. This loop handles no signals."""
        with suppress(BlockingIOError):
            self._ssock.recv(4096)

    def _write_to_self(self) -> None:
        """asyncio ignores each OSError here, and so also the TimeoutError of a caller's signal handler."""
        with suppress(BlockingIOError):  # enough wake-ups are waiting
            self._csock.send(b"\0")


def is_running() -> bool:
    """Whether this process has the thread. Without it, no blocking client has anything to clean up."""
    return not sys.is_finalizing() and this_process() in _loops


def _lazy_selector() -> selectors.BaseSelector:
    """Return a selector that lets ready callbacks run without a poll between them.

    Each poll gives the GIL away, and a busy program may keep it for seconds. The class is made here, because gevent
    replaces its base.
    """

    class LazySelector(selectors.DefaultSelector):
        _skips = 0

        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            if timeout == 0 and self._skips < _SKIPS_MAX:
                self._skips += 1
                return []
            self._skips = 0
            return super().select(timeout)

    return LazySelector()


def _start_loop() -> asyncio.AbstractEventLoop:
    eventlet = sys.modules.get("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        raise RuntimeError("eventlet is not supported, because renewals need a real thread; use gevent or threads")
    process = this_process()
    started = ThreadEvent()
    failure = OSError("the process has forked or is ending")

    def serve() -> None:
        nonlocal failure
        try:
            # The loop is made here, because gevent binds sockets to their thread.
            loop = _Loop(_lazy_selector())
            winner = _loops.setdefault(process, loop)  # several callers may start a thread at once
        except OSError as error:
            failure = error
            return
        finally:
            started.set()
        while winner is loop:
            with suppress(SystemExit, KeyboardInterrupt):  # from a password function; its caller gets it too
                loop.run_forever()
        loop.close()

    start_thread(serve)
    started.wait()
    if this_process() not in _loops:
        raise failure
    return _loops[this_process()]
