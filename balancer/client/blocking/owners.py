"""Finds the grant that a bare `release()` or `lock.grant` means. Nothing else infers an owner from the stack.

A grant's owner is the innermost generator or coroutine on the stack that acquires it, or else the thread. A generator
may go on in any thread, as FastAPI's dependencies do. Add no rule here: other programs name their grant.

Invariant: a release that matches no owner is only counted. The grants end when there is such a release for each.
"""

import inspect
import sys
import threading
from types import FrameType
from typing import NamedTuple

from balancer.client.block import Block
from balancer.client.loop_local import Process, this_process
from balancer.client.threads import caller_id

_RESUMABLE = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class _Use[G](NamedTuple):
    grant: G
    block: Block | None
    is_entered: bool  # by `__enter__`, which a wrapper calls without a Block
    process: Process
    thread: int
    generators: list[FrameType]  # those on the stack that has acquired
    position: int  # where the innermost of them was in its code


class _Unmatched:
    """The releases whose grants are not known."""

    def __init__(self) -> None:
        self.count = 0
        self.mutex = threading.RLock()  # the garbage collector can end a generator at any point


class Owners[G]:
    """The grants of one lock object, with their owners. The caller releases those that a method takes out."""

    def __init__(self) -> None:
        self._uses: dict[G, _Use[G]] = {}
        self._unmatched: dict[Process, _Unmatched] = {}

    def grants(self) -> list[G]:
        return list(self._uses.copy())

    def add(self, grant: G, block: Block | None, *, is_entered: bool) -> None:
        generators = _generators_at(sys._getframe(1))
        position = generators[0].f_lasti if generators else 0
        self._uses[grant] = _Use(grant, block, is_entered, this_process(), caller_id(), generators, position)
        if block is not None:
            block.grant = grant

    def remove(self, grant: G) -> list[G]:
        """Forget a grant, and take out those whose unmatched releases have waited for it."""
        self._uses.pop(grant, None)
        return self._settle(releases=0)

    def visible_to_caller(self) -> G | None:
        uses = self._snapshot()
        uses = _of_generator(uses, sys._getframe(1)) or _of_thread(uses)
        return uses[-1].grant if uses else None

    def owned_by_caller(self, *, is_exit: bool) -> G | None:
        """Return the caller's newest grant. A direct call of `__exit__` prefers those of `__enter__`."""
        frame = sys._getframe(1)
        uses = self._snapshot()
        entered = [use for use in uses if is_exit and use.is_entered]
        owned = _owned(entered, frame) or _owned(uses, frame)
        return owned[-1].grant if owned else None

    def take(self, grant: G) -> None:
        """Take out a grant, also from its block."""
        if use := self._uses.get(grant):
            self._take(use)

    def may_count_release(self, *, is_exit: bool, in_any_thread: bool) -> bool:
        """Whether a caller that owns nothing can mean one of the grants."""
        frame = sys._getframe(1)
        uses = self._snapshot()
        ends_a_block = is_exit and any(use.is_entered for use in uses)
        candidates = uses if in_any_thread or ends_a_block else _of_thread(uses)
        return not all(_is_of_another_run(use, frame) for use in candidates)

    def count_release(self) -> list[G]:
        """Count an unmatched release, and take out all grants if nobody can need one any more."""
        self._unmatched.setdefault(this_process(), _Unmatched())
        return self._settle(releases=1)

    def has_unmatched_releases(self) -> bool:
        unmatched = self._unmatched.get(this_process())
        return unmatched is not None and unmatched.count > 0

    def _settle(self, releases: int) -> list[G]:
        process = this_process()
        unmatched = self._unmatched.get(process)
        if unmatched is None:
            return []
        with unmatched.mutex:
            unmatched.count += releases
            uses = [use for use in self._snapshot() if use.process == process]
            if unmatched.count < len(uses):
                return []
            unmatched.count = 0
            return [self._take(use) for use in uses]

    def _take(self, use: _Use[G]) -> G:
        self._uses.pop(use.grant, None)
        if use.block is not None:
            use.block.grant = None
        return use.grant

    def _snapshot(self) -> list[_Use[G]]:
        return list(self._uses.copy().values())


def _generators_at(frame: FrameType | None) -> list[FrameType]:
    """Return the generators and coroutines on a stack, innermost first. A generator expression acts for its caller."""
    generators = []
    while frame is not None:
        if frame.f_code.co_flags & _RESUMABLE and frame.f_code.co_name != "<genexpr>":
            generators.append(frame)
        frame = frame.f_back
    return generators


def _owned[G](uses: list[_Use[G]], frame: FrameType) -> list[_Use[G]]:
    return _of_generator(uses, frame) or [use for use in _of_thread(uses) if not use.generators]


def _of_thread[G](uses: list[_Use[G]]) -> list[_Use[G]]:
    return [use for use in uses if use.thread == caller_id()]


def _of_generator[G](uses: list[_Use[G]], frame: FrameType) -> list[_Use[G]]:
    """A generator without a grant of its own answers for its helpers, such as a wrapper's `__aenter__`."""
    for generator in _generators_at(frame):
        below = [use for use in uses if generator in use.generators]
        if below:
            return [use for use in below if use.generators[0] is generator] or below
    return []


def _is_of_another_run[G](use: _Use[G], frame: FrameType) -> bool:
    """Two runs of one generator are two requests. One whose `acquire` has failed may still release in `finally`.

    A generator that releases before it acquires is different: it interrupts the block of its caller.
    """
    generators = _generators_at(frame)
    if not generators or not use.generators or generators[0].f_lasti < use.position:
        return False
    code = generators[0].f_code
    return code is use.generators[0].f_code and bool(code.co_flags & inspect.CO_GENERATOR)
