"""State that belongs to one event loop of one process, as a thread-local belongs to one thread.

Connections, sessions and tasks are such state. So one client works in several event loops, and after a fork.

Invariant: a forked child never uses or closes a value of its parent.
"""

import asyncio
import os
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, WeakSet


class Process(NamedTuple):
    """A process. Ids are reused, and a server in C may fork without Python's hooks, so neither field is enough."""

    pid: int
    forks: int


class LoopLocal[T]:
    """One value for each event loop. `create` makes it at its first use, and `close` gets it when the loop ends."""

    def __init__(self, create: Callable[[], T], close: Callable[[T], Awaitable[None]] | None = None) -> None:
        self._create = create
        self.close = close

    def get(self) -> T:
        values = _scope_of(asyncio.get_running_loop()).values
        value: T | None = values.get(self)
        if value is None:
            value = values[self] = self._create()
        return value

    def peek(self) -> T | None:
        """Return the value if a loop runs and has one."""
        scope: _Scope | None = getattr(running_loop(), __name__, None)
        if scope is None or scope.process != this_process():
            return None
        return scope.values.get(self)


class _Scope:
    """All values of one event loop."""

    def __init__(self) -> None:
        self.process = this_process()
        self.values: WeakKeyDictionary[LoopLocal[Any], Any] = WeakKeyDictionary()
        # asyncio has no hook for the end of a loop, but `asyncio.run` closes the generators that have started.
        self._lifetime = self._close_at_end()
        if sys.get_asyncgen_hooks().firstiter is not None:
            with suppress(StopIteration):
                self._lifetime.asend(None).send(None)

    async def _close_at_end(self) -> AsyncGenerator[None]:
        try:
            yield
        finally:
            while self.values and self.process == this_process():  # closing one value may create another
                local, value = next(self.values.items())
                if local.close is not None:
                    await local.close(value)
                del self.values[local]


_process = Process(os.getpid(), 0)
_scopes: WeakSet[_Scope] = WeakSet()
_inherited: list[_Scope] = []  # kept, because a garbage collection would run the `finally` blocks of the parent's tasks


def this_process() -> Process:
    pid = os.getpid()
    return _process if pid == _process.pid else Process(pid, _process.forks)


def running_loop() -> asyncio.AbstractEventLoop | None:
    """This catches no RuntimeError, because that could be the exception of a signal handler."""
    return asyncio._get_running_loop()


def at_fork(**hooks: Callable[[], None]) -> None:
    """Call `os.register_at_fork` on systems that can fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**hooks)


def _scope_of(loop: asyncio.AbstractEventLoop) -> _Scope:
    # The loop owns its scope. Values refer to their loop, so even a weak table would keep each loop alive.
    scope: _Scope | None = getattr(loop, __name__, None)
    if scope is None or scope.process != this_process():
        scope = _Scope()
        setattr(loop, __name__, scope)
        _scopes.add(scope)
    return scope


def _begin_child() -> None:
    global _process
    _process = Process(os.getpid(), _process.forks + 1)
    _inherited[:] = _scopes


at_fork(after_in_child=_begin_child)
