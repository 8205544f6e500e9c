"""Reads the `with` statements, `finally` clauses and loops of a function from its bytecode.

All that the client assumes about CPython's instructions is here. `statement.understands_python` tests it.
"""

import dis
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property, lru_cache
from inspect import CO_GENERATOR
from itertools import pairwise
from types import CodeType
from typing import Any, NamedTuple

# An exception comes before these. So `lock.acquire()` or `file = open(...)` still reaches the `try` that follows it.
_STEPS = ("LOAD_", "CALL")
_NO_FALL_THROUGH = ("JUMP_", "RETURN_VALUE", "RAISE_VARARGS", "RERAISE")

type Position = dis.Positions | None


class Loop(NamedTuple):
    """The offsets of a `for` or `while` statement, and those at which a round ends."""

    offsets: set[int]
    ends: set[int]


class Layout:
    """The structure of a function.

    The compiler copies clean-up code to each way out. All copies have the same positions in the source.
    """

    def __init__(self, code: CodeType) -> None:
        bytecode: Any = dis.Bytecode(code)
        self._code = code
        self.steps: dict[int, dis.Instruction] = {step.offset: step for step in bytecode}
        entries = bytecode.exception_entries
        self._handler = {offset: entry.target for entry in entries for offset in range(entry.start, entry.end, 2)}
        self.withs: dict[int, Position] = {}  # by the offset of their handler
        self._finally_clauses: list[set[Position]] = []
        tests = (step for step in self.steps.values() if step.opname in ("CHECK_EXC_MATCH", "CHECK_EG_MATCH"))
        after_except = {self._handler.get(step.offset) for step in tests}
        for first, second in pairwise(self.steps.values()):
            if first.opname != "PUSH_EXC_INFO":
                continue
            after = self._handler[first.offset]
            if second.opname == "WITH_EXCEPT_START":
                self.withs[first.offset] = second.positions
            elif second.opname != "POP_TOP" and after not in after_except:  # POP_TOP begins a bare `except:`
                self._finally_clauses.append(self._positions_between(first.offset, after))

    def handlers_at(self, offset: int) -> Iterator[int]:
        """Yield the handlers that an exception at `offset` passes, innermost first."""
        while offset in self._handler:
            offset = self._handler[offset]
            yield offset

    def is_in_body(self, offset: int, statement: Position) -> bool:
        return any(handler in self.withs and self.withs[handler] == statement for handler in self.handlers_at(offset))

    def finally_clauses_at(self, offset: int) -> list[set[Position]]:
        return [clause for clause in self._finally_clauses if self.steps[offset].positions in clause]

    def begins_step(self, offset: int) -> bool:
        """Whether an exception may come before this instruction."""
        step = self.steps[offset]
        if step.opname == "JUMP_BACKWARD":  # it has the position of the statement before it
            return True
        if step.positions in self.withs.values():  # it would skip an exit method
            return False
        return (step.opname.startswith(_STEPS) and step.opname != "LOAD_FAST_AND_CLEAR") or self._ends_body(offset)

    def variable_of(self, handler: int) -> str:
        """Return the name after `as` of a `with` statement, or ""."""
        first = next(step for step in self.steps.values() if self._handler.get(step.offset) == handler)
        if not first.opname.startswith("STORE_"):
            return ""
        return str(first.argval[0] if isinstance(first.argval, tuple) else first.argval)

    @cached_property
    def yields(self) -> list[int]:
        """The offsets at which a generator passes control to its caller. An `await` has another argument."""
        return [at for at in self.suspensions if self.steps[at].arg == 0 or self._code.co_flags & CO_GENERATOR]

    @cached_property
    def suspensions(self) -> list[int]:
        """The offsets of each `yield` and `await`."""
        return [step.offset for step in self.steps.values() if step.opname == "YIELD_VALUE"]

    @cached_property
    def loops(self) -> list[Loop]:
        """Outer loops come first. A comprehension is a part of a step, and no loop."""
        ends = defaultdict[int, set[int]](set)
        for step in self.steps.values():
            if step.opname == "JUMP_BACKWARD" and not self._is_in_comprehension(step.offset):
                ends[step.argval].add(step.offset)
        loops = [Loop(self._leading_to(jumps, head), jumps) for head, jumps in ends.items()]
        # Handlers lie at the end of the code, so a `break` there also jumps backward. The start leads to such a jump.
        return sorted((loop for loop in loops if 0 not in loop.offsets), key=lambda loop: -len(loop.offsets))

    def _is_in_comprehension(self, offset: int) -> bool:
        """The handler of an inlined comprehension restores the variables that it hides."""
        handler = self._handler.get(offset)
        return self._code.co_name == "<genexpr>" or (handler is not None and self.steps[handler].opname == "SWAP")

    def _leading_to(self, jumps: set[int], head: int) -> set[int]:
        """Return `head`, and the offsets from which one of `jumps` is reached without passing it."""
        offsets = {head}
        pending = set(jumps)
        while pending := pending - offsets:
            offsets |= pending
            pending = {before for offset in pending for before in self._predecessors[offset]}
        return offsets

    @cached_property
    def _predecessors(self) -> dict[int | None, list[int]]:
        predecessors = defaultdict[int | None, list[int]](list)
        for step in self.steps.values():
            following = None if step.opname.startswith(_NO_FALL_THROUGH) else step.end_offset
            for successor in (following, step.jump_target, self._handler.get(step.offset)):
                predecessors[successor].append(step.offset)
        return predecessors

    def _ends_body(self, offset: int) -> bool:
        """Whether this drops the last result in the body of a `with` statement. `with connection:` must not commit."""
        handler = self._handler.get(offset)
        if self.steps[offset].opname != "POP_TOP" or handler not in self.withs:
            return False
        return handler not in self.handlers_at(offset + 2)

    def _positions_between(self, clause: int, after: int) -> set[Position]:
        """An exception in the `try` block passes both handlers, and one in the clause only the second."""
        both = {clause, after}
        return {step.positions for step in self.steps.values() if both & {*self.handlers_at(step.offset)} == {after}}


layout_of = lru_cache(maxsize=256)(Layout)
