"""Finds the `with` statement that has entered a lock, and tells from the bytecode whether a frame is in its body.

Invariant: an exception that is raised while `Statement.is_open` reaches the exit method of the lock, unless the program
catches it. The proof is the table of exception handlers, which the interpreter itself follows.
"""

import dis
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any

_WRAPPERS = ("__enter__", "__aenter__")
_STACK_METHODS = ("_BaseExitStack.enter_context", "AsyncExitStack.enter_async_context")


class Layout:
    """The `with` statements and `finally` clauses of a function.

    The compiler copies clean-up code to each way out. All copies have the same positions in the source.
    """

    def __init__(self, code: CodeType) -> None:
        bytecode: Any = dis.Bytecode(code)
        self.steps: dict[int, dis.Instruction] = {step.offset: step for step in bytecode}
        entries = bytecode.exception_entries
        self._handler = {offset: entry.target for entry in entries for offset in range(entry.start, entry.end, 2)}
        self.withs: dict[int, dis.Positions | None] = {}  # by the offset of their handler
        self.finally_clauses: list[set[dis.Positions | None]] = []
        tests = (step for step in self.steps.values() if step.opname in ("CHECK_EXC_MATCH", "CHECK_EG_MATCH"))
        after_except = {self._handler.get(step.offset) for step in tests}
        for first, second in pairwise(self.steps.values()):
            if first.opname != "PUSH_EXC_INFO":
                continue
            after = self._handler[first.offset]
            if second.opname == "WITH_EXCEPT_START":
                self.withs[first.offset] = second.positions
            elif second.opname != "POP_TOP" and after not in after_except:  # POP_TOP begins a bare `except:`
                self.finally_clauses.append(self._positions_between(first.offset, after))

    def handlers_at(self, offset: int) -> Iterator[int]:
        """Yield the handlers that an exception at `offset` passes, innermost first."""
        while offset in self._handler:
            offset = self._handler[offset]
            yield offset

    def ends_body(self, offset: int) -> bool:
        """Whether this step drops the result of the last statement in the body of a `with` statement."""
        handler = self._handler.get(offset)
        if self.steps[offset].opname != "POP_TOP" or handler not in self.withs:
            return False
        return handler not in self.handlers_at(offset + 2)

    def variable_of(self, handler: int) -> str:
        """Return the name after `as` of a `with` statement, or ""."""
        first = next(step for step in self.steps.values() if self._handler.get(step.offset) == handler)
        if not first.opname.startswith("STORE_"):
            return ""
        return str(first.argval[0] if isinstance(first.argval, tuple) else first.argval)

    def _positions_between(self, clause: int, after: int) -> set[dis.Positions | None]:
        """An exception in the `try` block passes both handlers, and one in the clause only the second."""
        both = {clause, after}
        return {step.positions for step in self.steps.values() if both & {*self.handlers_at(step.offset)} == {after}}


layout_of = lru_cache(maxsize=256)(Layout)


class Statement:
    """One run of a `with` statement. `stack` is its context manager, if that is an exit stack."""

    def __init__(self, frame: FrameType, position: dis.Positions | None, stack: Any = None) -> None:
        self.frame = frame
        self.position = position
        self._stack = stack
        self._callbacks = getattr(stack, "_exit_callbacks", None)

    def is_open(self) -> bool:
        if getattr(self._stack, "_exit_callbacks", None) is not self._callbacks:  # `pop_all` has moved the lock
            return False
        layout = layout_of(self.frame.f_code)
        return self.position in map(layout.withs.get, layout.handlers_at(self.frame.f_lasti))


def find_statement(caller: FrameType) -> Statement | None:
    """`caller` has called the enter method. Returns None if no `with` statement is sure to call the exit method."""
    for frame in frames_from(caller):
        if frame.f_code.co_qualname in _STACK_METHODS:
            return _statement_of_stack(frame.f_locals["self"], frame)
        layout = layout_of(frame.f_code)
        position = layout.steps[frame.f_lasti].positions
        if position in layout.withs.values():
            return Statement(frame, position)
        if frame.f_code.co_name not in _WRAPPERS:
            break
    return None


def frames_from(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _statement_of_stack(stack: object, caller: FrameType) -> Statement | None:
    for frame in frames_from(caller):
        layout = layout_of(frame.f_code)
        for handler in layout.handlers_at(frame.f_lasti):
            if handler in layout.withs and frame.f_locals.get(layout.variable_of(handler)) is stack:
                return Statement(frame, layout.withs[handler], stack)
    return None
