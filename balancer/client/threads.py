"""Threads of the operating system, and an event that passes between them, also in a program that gevent has patched.

gevent turns threads into greenlets. An event loop in a greenlet would stop while the application computes, and Django
would take the whole application for asynchronous code. So our threads are real ones, and only waiting is cooperative.
"""

import math
import sys
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from balancer.client.loop_local import this_process

# Seconds. A waiting greenlet survives a fork and must notice it. Also, gevent takes a wait without any timer for a
# deadlock, and Windows delivers Ctrl-C only between waits.
_WAIT_MAX = 1.0


def unpatched(module: str, name: str) -> Any:
    """Return a function of the standard library as it is without gevent."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None:
        return getattr(import_module(module), name)
    return monkey.get_original(module, name)


def start_thread(function: Callable[[], None]) -> None:
    """Start a thread that does not delay the program's exit. Raises OSError."""
    if _uses_gevent():
        import_module("gevent.hub").get_hub()  # two threads that make their first hubs at once deadlock in an import
    try:
        unpatched("_thread", "start_new_thread")(function, ())
    except RuntimeError as error:
        raise OSError(str(error)) from None


def caller_id() -> weakref.ref[Any]:
    """Return the calling thread, or the greenlet under gevent. A number would not do, because numbers are reused."""
    return weakref.ref(current_greenlet()[0] if _uses_gevent() else threading.current_thread())


def current_greenlet() -> tuple[Any, Any]:
    """Return the greenlet and its hub. Without gevent, both are None."""
    if not _uses_gevent():
        return None, None
    gevent = import_module("gevent.hub")
    return gevent.getcurrent(), gevent.get_hub()


class ThreadEvent:
    """An event that one of our threads sets, and that threads and greenlets wait for.

    It also counts as set where our threads are gone: in a forked child, and while the interpreter shuts down.
    """

    def __init__(self) -> None:
        self._process = this_process()
        self._is_set = False
        self._waiters: set[Callable[[], None]] = set()

    def is_set(self) -> bool:
        return self._is_set or sys.is_finalizing() or self._process != this_process()

    def set(self) -> None:
        self._is_set = True
        for wake in self._waiters.copy():
            wake()

    def wait(self, timeout: float | None = None) -> bool:
        """Wait at most `timeout` seconds, and return whether the event is set."""
        if self.is_set():
            return True
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        sleep, wake = _sleep_and_wake()
        self._waiters.add(wake)
        try:
            while not self.is_set():
                remaining = deadline - time.monotonic()
                if remaining <= 0:
                    return False
                sleep(min(remaining, _WAIT_MAX))
            return True
        finally:
            self._waiters.discard(wake)


def _uses_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and monkey.is_anything_patched()


def _sleep_and_wake() -> tuple[Callable[[float], object], Callable[[], None]]:
    """Return a function that suspends the caller for some seconds, and one with which any thread ends this early."""
    if not _uses_gevent():
        # threading.Event has a mutex. A signal handler that interrupts its holder would block the waking thread.
        asleep = threading.Lock()
        asleep.acquire()

        def wake() -> None:
            with suppress(RuntimeError):  # the event was set twice
                asleep.release()

        return partial(asleep.acquire, True), wake
    cooperative = import_module("gevent.event").Event()
    hub = import_module("gevent.hub").get_hub()
    return cooperative.wait, partial(hub.loop.run_callback_threadsafe, cooperative.set)
