"""Pairs the start of a `with` block with its end, although many blocks share one lock object.

`with`, `async with` and the exit stacks look up the exit method before they call the enter method. So each lookup makes
an exit for a new Block, and the enter method claims that Block. A program that calls both methods itself has no Block.

Invariant: a Block is claimed at most once, and never after its exit was called.

A signal handler can raise before the first line of an exit method, where no `try` helps. So C code counts the calls of
a blocking exit. If Python drops an exit that was called and has not finished, the lock object is told.
"""

import inspect
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from functools import lru_cache, partial
from typing import Any, cast

_next_block: ContextVar[Block | None] = ContextVar("next_block", default=None)


class Block:
    """One run of a `with` block."""

    def __init__(self) -> None:
        self.holding: Any = None
        self._lock: object = None
        self._is_new = True
        self._exit: weakref.ref[partial[object]] | None = None

    @staticmethod
    def claim(lock: object) -> Block | None:
        """Return the block that begins now."""
        block = _next_block.get()
        _next_block.set(None)
        if block is None or not block._is_new:
            return None
        block._is_new = False
        block._lock = lock
        return block

    def end(self, lock: object) -> bool:
        """Returns False unless `lock` has claimed this block."""
        is_paired = self._lock is lock
        if not is_paired:
            self.finish()  # this exit says nothing about the lock that has claimed the block
        self._is_new = False
        self._lock = None
        return is_paired

    def on_interrupted_exit(self, callback: Callable[[], None]) -> None:
        """Call `callback` if the exit is called, and does not reach `finish`. Only for blocking exits."""
        exit_call = None if self._exit is None else self._exit()
        if exit_call is not None:
            self._exit = weakref.ref(exit_call, partial(self._on_exit_dropped, exit_call.func, callback))

    def finish(self) -> None:
        self._exit = None

    def _on_exit_dropped(self, counted: Any, callback: Callable[[], None], _: object) -> None:
        self.finish()
        # A program may drop an ExitStack without closing it, and go on working under its lock.
        if hasattr(counted, "cache_info") and counted.cache_info().misses:
            callback()


class _ExitDescriptor:
    def __init__(self, method: Callable[..., object]) -> None:
        self._method = method
        self._is_blocking = not inspect.iscoroutinefunction(method)

    def __get__(self, lock: object, kind: type | None = None) -> Callable[..., object]:
        block = Block()
        _next_block.set(block)
        method = self._method
        if self._is_blocking:
            method = lru_cache(maxsize=0)(method)  # stores nothing, and counts each call as a miss
        exit_call = partial(method, block=block) if lock is None else partial(method, lock, block=block)
        block._exit = weakref.ref(exit_call)
        return exit_call


def exit_per_block[F: Callable[..., object]](method: F) -> F:
    """Decorate `__exit__` or `__aexit__`, which then gets the keyword argument `block`."""
    return cast("F", _ExitDescriptor(method))
