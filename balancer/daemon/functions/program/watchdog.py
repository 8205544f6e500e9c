"""Tells stuck calls from calls that are late because they share the CPU.

- A plain call is stuck when its own time exceeds the timeout. Calls that compute at once share the time between them.
- The event loop is stuck when one task keeps it for the timeout.
- An async call is stuck when it outlasts its cancellation by the timeout.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
import traceback
from contextlib import suppress
from traceback import FrameSummary
from typing import Any

TICK = 0.5  # seconds between two inspections; each limit is this much above the timeout
STANDSTILL = 30.0  # further seconds in which some call must end; many endless loops share the time, too


class PlainCall:
    """`clock` is the CPU clock of its thread. It also advances while the thread waits for the GIL, which is polled."""

    def __init__(self, clock: int) -> None:
        self.began = time.monotonic()
        self.own_time = 0.0
        self._clock = clock
        self._cpu_time: float | None = None

    def take_cpu_time(self) -> float:
        """Return the seconds since the last call of this method, or 0 at the first."""
        before = self._cpu_time
        with suppress(OSError):  # the thread has just ended
            self._cpu_time = time.clock_gettime(self._clock)
        return 0.0 if before is None or self._cpu_time is None else self._cpu_time - before


class Watchdog:
    """Calls report from their own threads. One further thread inspects them."""

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout: float) -> None:
        self._loop = loop
        self._timeout = timeout
        self._limit = timeout + TICK
        self._calls: dict[int, PlainCall] = {}  # by thread
        self._cancelled: dict[asyncio.Task[None], float] = {}
        self._inspected_at = self._ended_at = self._loop_moved_at = time.monotonic()
        self._loop_answered = threading.Event()
        self._loop_answered.set()
        self._loop_task: asyncio.Task[Any] | None = None

    def begin_call(self, thread: int, clock: int) -> None:
        self._calls[thread] = PlainCall(clock)

    def end_call(self, thread: int) -> None:
        del self._calls[thread]
        self._ended_at = time.monotonic()

    def note_cancelled(self, task: asyncio.Task[None]) -> None:
        if not task.done():
            self._cancelled[task] = time.monotonic()
            task.add_done_callback(self._cancelled.pop)

    def late_calls(self, now: float) -> int:
        return sum(now - call.began > self._timeout for call in self._calls.copy().values())

    def inspect_threads(self, now: float) -> list[FrameSummary]:
        """Return the stack of a stuck call, or nothing."""
        elapsed = min(now - self._inspected_at, 2 * TICK)  # what has delayed this thread has delayed the calls, too
        self._inspected_at = now
        calls = self._calls.copy()
        cpu_times = {thread: call.take_cpu_time() for thread, call in calls.items()}
        computing = sum(map(bool, cpu_times.values()))
        for thread, call in calls.items():
            if cpu_times[thread]:
                call.own_time += max(cpu_times[thread], elapsed / computing)
            else:
                call.own_time += min(now - call.began, elapsed)
            if call.own_time > self._limit or now - max(call.began, self._ended_at) > self._limit + STANDSTILL:
                return _stack_of_thread(thread)
        return []

    def inspect_loop(self, now: float) -> list[FrameSummary]:
        """Return the stack of a stuck task, or nothing. A task in the background can block the loop, too."""
        task = asyncio.current_task(self._loop)
        if task is not self._loop_task or self._loop_answered.is_set():
            self._loop_task = task
            self._loop_moved_at = now
        if not self._loop_answered.is_set():
            is_stuck = now - self._loop_moved_at > self._limit
            return _stack_of_thread(threading.main_thread().ident or 0) if is_stuck else []
        self._loop_answered.clear()
        self._loop.call_soon_threadsafe(self._loop_answered.set)
        for cancelled, since in self._cancelled.copy().items():
            if now - since > self._limit:
                return _stack_of_task(cancelled)
        return []


def _stack_of_thread(thread: int) -> list[FrameSummary]:
    frame = sys._current_frames().get(thread)
    return [] if frame is None else traceback.extract_stack(frame)


def _stack_of_task(task: asyncio.Task[None]) -> list[FrameSummary]:
    frames = []
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append(FrameSummary(frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name))
        coroutine = coroutine.cr_await
    return frames
