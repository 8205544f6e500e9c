"""The code that runs under a lock: which frames belong to it, and whether an exception may come there now.

Invariant: only code in the body of a `with` statement is interrupted. Clean-up code finishes: `finally` clauses,
`_UNDIVIDED` methods, signal handlers, and handlers of a loss or of an exception that `except Exception` lets pass.
"""

import signal
import sys
from collections.abc import Iterable
from functools import cached_property
from itertools import pairwise
from types import FrameType
from typing import Any, NamedTuple

from balancer.client.errors import LockLostError
from balancer.client.interruption.own_code import OwnCode, is_client, is_installed, package_of
from balancer.client.interruption.statement import ENTER_METHODS, Statement, find_statements, understands_python

_UNDIVIDED = (*ENTER_METHODS, "__exit__", "__aexit__", "__del__")

type Stack = list[FrameType]
"""Frames, innermost first."""


class Place(NamedTuple):
    """Where a block is. `frames` ends with that of the statement."""

    statement: Statement
    frames: Stack


class Body:
    """The body of one block. Create it where the block is entered; `caller` has called the enter method."""

    def __init__(self, caller: FrameType) -> None:
        self.statements = find_statements(caller) if understands_python() else []
        self._handled = sys.exception()

    @cached_property
    def own_code(self) -> OwnCode:
        return OwnCode(statement.frame for statement in self.statements)

    def gap(self) -> str:
        """Return why a loss may leave the work running, or ""."""
        if not understands_python():
            return "the client does not understand the bytecode of this Python"
        if not self.statements:
            return "no `with` statement has entered it"
        first = self.statements[0].frame
        last = self.statements[-1].frame
        if self.statements[-1].can_yield():
            return "a generator holds it, and other code runs while that is suspended"
        if is_installed(last) and package_of(last) != package_of(first):
            return f"its block is in {package_of(last)}, and tasks or threads that have started go on"
        return ""

    def close(self) -> None:
        """Drop the frames, which refer to the lock."""
        self.statements = []
        self._handled = None

    def find(self, stack: Iterable[FrameType]) -> Place | None:
        """Return None unless `stack` runs this body."""
        statements = {statement.frame: statement for statement in self.statements}
        frames = []
        for frame in stack:
            frames.append(frame)
            if frame in statements:
                return Place(statements[frame], frames) if statements[frame].is_open() else None
        return None

    def is_unwinding(self, handled: object) -> bool:
        """Whether a handler of this exception is clean-up code."""
        kind = type(handled)
        is_ordinary = issubclass(kind, Exception) and not issubclass(kind, LockLostError)
        return issubclass(kind, BaseException) and not is_ordinary and handled is not self._handled

    def cleans_up(self, place: Place) -> bool:
        statement, frames = place
        called = (frame.f_code for frame in frames if frame is not statement.frame)
        is_undivided = any(code.co_name in _UNDIVIDED or id(code) in self._signal_handlers for code in called)
        return is_undivided or any(map(statement.is_in_finally, frames))

    def must_finish(self, place: Place) -> bool:
        """Whether clean-up code runs, or blocking work of the client."""
        calls = pairwise([place.frames[0], *place.frames])
        in_client = ((frame.f_code, callee.f_code) for callee, frame in calls if is_client(frame))
        return any(call_program.__code__ not in call for call in in_client) or self.cleans_up(place)

    def ends_round(self, place: Place) -> bool:
        """Whether the innermost frame is between two rounds of the program's outermost loop in the body."""
        for frame in reversed(place.frames):
            if frame in self.own_code and (loop := place.statement.outermost_loop(frame)):
                return frame is place.frames[0] and frame.f_lasti in loop.ends
        return False

    @cached_property
    def _signal_handlers(self) -> set[int]:
        handlers = map(signal.getsignal, range(1, signal.NSIG))
        return {id(getattr(getattr(handler, "func", handler), "__code__", None)) for handler in handlers}


def call_program(function: Any, /, *args: Any, **options: Any) -> Any:
    """The client calls a function of the program through this, so that the function is not taken for its own work."""
    return function(*args, **options)
