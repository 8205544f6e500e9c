"""Finds the `with` statements that have entered a lock, and tells whether a frame is in the body of one.

Invariant: an exception that is raised while `Statement.is_open` reaches the exit method of the lock, unless the program
catches it. The proof is the table of exception handlers, which the interpreter itself follows.
"""

import sys
from collections.abc import Iterator
from functools import cache
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR
from itertools import dropwhile
from types import FrameType
from typing import Any

from balancer.client.interruption.layout import Loop, Position, layout_of

ENTER_METHODS = ("__enter__", "__aenter__")
_STACK_METHODS = ("_BaseExitStack.enter_context", "AsyncExitStack.enter_async_context")


class Statement:
    """One run of a `with` statement. `stack` is its context manager, if that is an exit stack."""

    def __init__(self, frame: FrameType, position: Position, stack: Any = None) -> None:
        self.frame = frame
        self._position = position
        self._layout = layout_of(frame.f_code)
        self._stack = stack
        self._callbacks = getattr(stack, "_exit_callbacks", None)

    def is_open(self) -> bool:
        if getattr(self._stack, "_exit_callbacks", None) is not self._callbacks:  # `pop_all` has moved the lock
            return False
        return self._contains(self.frame.f_lasti)

    def can_yield(self) -> bool:
        """Whether the body passes control to the caller of a generator."""
        return any(map(self._contains, self._layout.yields))

    def can_await(self) -> bool:
        return any(self._contains(at) for at in self._layout.suspensions if at not in self._layout.yields)

    def is_in_finally(self, frame: FrameType) -> bool:
        """Whether `frame`, which runs in the body, is in a `finally` clause that does not enclose the statement."""
        clauses = layout_of(frame.f_code).finally_clauses_at(frame.f_lasti)
        return any(frame is not self.frame or self._position not in clause for clause in clauses)

    def outermost_loop(self, frame: FrameType) -> Loop | None:
        """Return the loop in which `frame` is, apart from those that enclose the statement."""
        loops = (loop for loop in layout_of(frame.f_code).loops if frame.f_lasti in loop.offsets)
        return next((loop for loop in loops if frame is not self.frame or all(map(self._contains, loop.ends))), None)

    def _contains(self, offset: int) -> bool:
        return self._layout.is_in_body(offset, self._position)


def find_statements(caller: FrameType) -> list[Statement]:
    """`caller` has called the enter method. Returns the statements that are sure to call the exit method.

    An enter method passes the lock on to the statement that has called it. It may keep the lock in an exit stack, or
    in a generator, as `@contextmanager` does.
    """
    if caller.f_code.co_qualname in _STACK_METHODS:
        statement = _statement_of_stack(caller.f_locals["self"], caller)
        consumer = caller.f_back if statement is None else statement.frame
    else:
        statement = _statement_at(caller)
        consumer = caller if statement is None else None
    found = [statement] if statement else []
    if statement and statement.can_yield():
        consumer = next(dropwhile(is_generator, frames_from(statement.frame)), None)
    if consumer and consumer.f_back and consumer.f_code.co_name in ENTER_METHODS:
        return found + find_statements(consumer.f_back)
    return found


def frames_from(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def is_generator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR))


def _statement_at(frame: FrameType) -> Statement | None:
    layout = layout_of(frame.f_code)
    position = layout.steps[frame.f_lasti].positions
    return Statement(frame, position) if position in layout.withs.values() else None


def _statement_of_stack(stack: object, caller: FrameType) -> Statement | None:
    for frame in frames_from(caller):
        layout = layout_of(frame.f_code)
        for handler in layout.handlers_at(frame.f_lasti):
            if handler in layout.withs and frame.f_locals.get(layout.variable_of(handler)) is stack:
                return Statement(frame, layout.withs[handler], stack)
    return None


class _Probe:
    """A context manager that records where the analysis sees its block."""

    def __init__(self) -> None:
        self.seen: list[set[str]] = []

    def __enter__(self) -> None:
        (self._statement,) = find_statements(sys._getframe(1))

    def __exit__(self, *_: object) -> None:
        self.look()

    def look(self) -> None:
        statement = self._statement
        frame = statement.frame
        facts = {
            "open": statement.is_open(),
            "no yield": not statement.can_yield(),
            "step": layout_of(frame.f_code).begins_step(frame.f_lasti),
            "loop": statement.outermost_loop(frame),
            "finally": statement.is_in_finally(frame),
        }
        self.seen.append({name for name, is_true in facts.items() if is_true})

    def run(self) -> Iterator[None]:
        with self:
            try:
                for _ in range(1):
                    self.look()
                yield
            finally:
                self.look()


@cache
def understands_python() -> bool:
    """Analyse a known block. Each release of Python can change the bytecode."""
    probe = _Probe()
    try:
        list(probe.run())
    except AttributeError, LookupError, TypeError, ValueError:
        return False
    return probe.seen == [{"open", "step", "loop"}, {"open", "step", "finally"}, set()]
