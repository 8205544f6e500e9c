"""Pairs the start of a `with` block with its end, although many blocks share one lock object.

`with`, `async with` and the exit stacks look up the exit method before they call the enter method. So each lookup makes
an exit for a new Block, and the enter method claims that Block. A program that calls both methods itself has no Block.

Invariant: a Block is claimed at most once, and never after its exit was called.
"""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., object])

_next_block: ContextVar["Block | None"] = ContextVar("next_block", default=None)


class Block:
    """One run of a `with` block. `grant` is None again if the program calls `lock.release()` inside it."""

    def __init__(self) -> None:
        self.grant: Any = None
        self._lock: object = None
        self._is_new = True

    @staticmethod
    def claim(lock: object) -> "Block | None":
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
        self._is_new = False
        self._lock = None
        return is_paired


class _ExitDescriptor:
    def __init__(self, method: Callable[..., object]) -> None:
        self._method = method

    def __get__(self, lock: object, kind: type | None = None) -> Callable[..., object]:
        block = Block()
        _next_block.set(block)
        if lock is None:
            return partial(self._method, block=block)
        return partial(self._method, lock, block=block)


def exit_per_block(method: F) -> F:
    """Decorate `__exit__` or `__aexit__`, which then gets the keyword argument `block`."""
    return cast("F", _ExitDescriptor(method))
