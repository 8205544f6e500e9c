"""A lost lock stops its block in three phases. `threads` and `tasks` add what is special to the two clients.

1. Gentle, only for blocking code: the exception comes between two rounds of the outermost loop, or at a call of the
   client. This begins a fifth of the TTL before the lease's deadline, or at a sudden loss, and lasts that long.
2. Firm: the exception comes before each step of the program's own code, until the block has ended. Waits are woken.
3. Overrun: just before the next holder can begin, work that still runs is logged, or ends the process.

PyThreadState_SetAsyncExc would raise wherever a thread is by then: perhaps behind the block, or in another greenlet. So
the thread decides itself: `sys.monitoring` calls `_on_step` before each instruction of the functions in a due block.
The exit method turns the exception into LockLostError, and the exits of inner blocks let it pass.

Invariant: check and `raise` happen in the thread of the block, so the block cannot end between them.
"""

import asyncio
import math
import sys
from contextlib import suppress
from functools import lru_cache
from itertools import count, dropwhile
from types import CodeType, FrameType
from typing import ClassVar

from balancer.client.errors import LockLostInterrupt
from balancer.client.grant import Grant
from balancer.client.interruption.body import Body, Place, Stack
from balancer.client.interruption.layout import layout_of
from balancer.client.interruption.monitor import Monitor
from balancer.client.interruption.overrun import Overrun
from balancer.client.interruption.own_code import OwnCode, is_client, package_of
from balancer.client.interruption.statement import frames_from
from balancer.client.loop_local import at_fork, running_loop
from balancer.client.retries import log
from balancer.client.shutdown import CLIENT_CLOSED, PROGRAM_ENDS

REPEAT = 0.1  # seconds
_TICK = 0.001  # seconds; a shorter timer may fire before the clock has moved, again and again
_CLEAN_UP_SHARE = 0.9  # of the margin; the rest is for the end of the process

_numbers = count()


class Wake(LockLostInterrupt, KeyboardInterrupt):
    """Ends a wait. Libraries know Ctrl-C: psycopg cancels its query, and an event loop stops.

    The program must not take it for a request to exit, so it becomes a plain LockLostInterrupt in its own code.
    """


class Interrupter:
    """Interrupts one block. Create it where the block is entered; `caller` has called the enter method."""

    _GENTLE_SHARE: ClassVar[float]  # of the TTL

    def __init__(self, caller: FrameType, *, exits: bool) -> None:
        self.number = next(_numbers)
        self.body = Body(caller)
        self.is_firm = False
        self.is_repeated = False  # events in all functions slow the process, so they begin with the second attempt
        self._overrun = Overrun(self.body, exits=exits)
        self._has_ended = False
        self._is_reported = False
        self._lost_at = math.inf
        self._timer: asyncio.TimerHandle | None = None
        if gap := self.body.gap():
            self._warn(gap, caller)
        elif not Monitor.is_available():
            self._warn("all tool ids of sys.monitoring are in use", caller)

    def watch(self, grant: Grant) -> None:
        """Call this in the event loop of the grant."""
        self.grant = grant
        self._lease = grant._lease
        self._loop = asyncio.get_running_loop()
        grant.on_give_up = self._advance
        grant.on_loss(self._on_loss)

    def end(self, error: BaseException | None) -> bool:
        """The block ends with `error`. Returns whether that is its interruption."""
        if self.grant.why and self._until_due() <= 0 and self._is_active():
            self._note_left_behind()
        self._has_ended = True
        self.body.close()
        return self._has_raised(error)

    def exception(self, kind: type[LockLostInterrupt] = LockLostInterrupt) -> BaseException:
        interrupt = kind(str(self.grant.loss()))
        interrupt._interrupter = self
        return interrupt

    def may_interrupt(self, place: Place) -> bool:
        """Call this in the thread of the block."""
        return self._is_active() and not self._handles_loss() and not self.body.must_finish(place)

    def confirm_loss(self) -> bool:
        """The block is between two rounds. Returns False if it may go on."""
        return True

    def _has_raised(self, error: BaseException | None) -> bool:
        if isinstance(error, BaseExceptionGroup):  # as from a task group
            return any(map(self._has_raised, error.exceptions))
        return isinstance(error, LockLostInterrupt) and error._interrupter is self

    # ---- methods that threads and tasks override

    def _stacks(self) -> list[Stack]:
        """Return the stacks on which the block may be."""
        raise NotImplementedError

    def _wake(self) -> None:
        """End a wait of the block. This is repeated in the firm phase."""
        raise NotImplementedError

    def _handles_loss(self) -> bool:
        return self.body.is_unwinding(sys.exception())

    def _note_left_behind(self) -> None:
        self._overrun.note_threads()

    def _left_behind(self) -> list[Stack]:
        return self._overrun.threads()

    # ---- the phases

    def _is_active(self) -> bool:
        return not (self._has_ended or self.grant.given_up or self.grant.inherited)

    def _until_firm(self) -> float:
        """After `close`, the lock stays taken, so only its deadline counts."""
        until_deadline = self._lease.until_deadline()
        if self.grant.why == PROGRAM_ENDS:
            return 0.0
        if self.grant.why == CLIENT_CLOSED:
            return until_deadline
        return min(until_deadline, self._lost_at + self._GENTLE_SHARE * self._lease.ttl - self._loop.time())

    def _until_due(self) -> float:
        seconds = self._until_firm() - self._GENTLE_SHARE * self._lease.ttl
        if self.grant.why:
            return seconds if self.grant.why == CLIENT_CLOSED else 0.0
        return max(seconds, self._lease._until_renewal_is_late())

    def _until_overrun(self) -> float:
        return self._until_firm() + _CLEAN_UP_SHARE * self._lease.margin

    def _on_loss(self) -> None:
        self._lost_at = min(self._lost_at, self._loop.time())
        self._advance()

    def _advance(self) -> None:
        """Do what is due, and set the timer for the next step."""
        if running_loop() is not self._loop:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._advance)
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        is_active = self._is_active()
        until_due = self._until_due()
        if is_active and until_due <= 0:
            self._attempt()
        else:
            _due.discard(self)
        if self.grant.why:
            self._check_overrun()
        if is_active and until_due > 0:
            self._timer = self._loop.call_later(max(until_due, _TICK), self._advance)
        elif is_active or (not self._is_reported and self._left_behind()):
            delay = min(seconds for seconds in (REPEAT, self._until_firm(), self._until_overrun()) if seconds > 0)
            self._timer = self._loop.call_later(max(delay, _TICK), self._advance)

    def _attempt(self) -> None:
        self.is_firm = bool(self.grant.why) and self._until_firm() <= 0
        if self.is_firm and self in _due.frames:
            _monitor.add_starts(restart=not self.is_repeated)
            self.is_repeated = True
        _due.add(self)
        added = set[int]()
        while functions := [code for code in self._running_functions() if id(code) not in added]:  # it may go on
            for code in functions:
                _monitor.add(code, every_step=self.is_firm)
                added.add(id(code))
        if self.is_firm:
            self._wake()

    def _running_functions(self) -> list[CodeType]:
        frames = [statement.frame for statement in self.body.statements]
        for place in filter(None, map(self.body.find, self._stacks())):
            frames += place.frames
        return [frame.f_code for frame in frames if frame in self.body.own_code]

    def _check_overrun(self) -> None:
        if self._is_reported or self._until_overrun() > 0:
            return
        stacks = self._stacks_of_block() if self._is_active() else self._left_behind()
        if stacks:
            self._is_reported = True
            self._overrun.report(self._lease.subject, stacks)

    def _stacks_of_block(self) -> list[Stack]:
        statements = [statement.frame for statement in self.body.statements]
        stacks = self._stacks()
        running = [stack for stack in stacks if any(frame in statements for frame in stack)]
        return running[:1] or [statements or stacks[0]]

    def _warn(self, gap: str, caller: FrameType) -> None:
        if not self._overrun.exits:  # the end of the process needs no interruption
            frames = dropwhile(lambda frame: package_of(frame) == "contextlib", frames_from(caller))
            frame = next(frames, caller)
            _warn_once(frame.f_code.co_filename, frame.f_lineno, gap)


class _DueBlocks:
    """The blocks in the gentle or firm phase. An outage can end thousands at once, so no step visits all of them."""

    def __init__(self) -> None:
        self.frames: dict[Interrupter, set[FrameType]] = {}  # those of their statements
        self.in_frame: dict[FrameType, frozenset[Interrupter]] = {}
        self.own_code = OwnCode(())

    def add(self, block: Interrupter) -> None:
        self.own_code.update(block.body.own_code)
        for frame in self.frames.setdefault(block, {statement.frame for statement in block.body.statements}):
            self.in_frame[frame] = self.in_frame.get(frame, frozenset()) | {block}

    def discard(self, block: Interrupter) -> None:
        if block not in self.frames:
            return
        for frame in self.frames.pop(block):
            self.in_frame[frame] = self.in_frame.get(frame, frozenset()) - {block}
            if not self.in_frame.get(frame):
                self.in_frame.pop(frame, None)
        if not self.frames:
            _monitor.clear()

    def clear(self) -> None:
        for block in self.frames.copy():
            self.discard(block)


@lru_cache(maxsize=1024)
def _warn_once(file: str, line: int, gap: str) -> None:
    advice = 'check `grant.held` and pass interrupt=False, or pass interrupt="exit"'
    log.warning("%s:%s: a loss of this lock may not interrupt its work, because %s; %s", file, line, gap, advice)


def due_blocks(top: FrameType | None) -> list[tuple[Interrupter, Place]]:
    """Return the due blocks on the stack that ends with `top`, outermost first."""
    blocks = {each for frame in frames_from(top) for each in _due.in_frame.get(frame, ())}
    ordered = sorted(blocks, key=lambda each: each.number)
    return [(each, place) for each in ordered if (place := each.body.find(frames_from(top)))]


def raise_if_due() -> None:
    """Let a call of the client end with the interruption of a lost block around it."""
    if not _due.frames:
        return
    for each, place in due_blocks(next(dropwhile(is_client, frames_from(sys._getframe())), None)):
        if each.grant.why and each.may_interrupt(place):
            raise each.exception()


def is_in_debugger() -> bool:
    """Python sends no events while a trace function runs, such as the prompt of pdb. This needs a repeated block."""
    try:
        _probe()
    except Wake:
        return False
    return True


def _probe() -> None:
    """`_on_start` raises here."""


def _on_step(code: CodeType, offset: int) -> object:
    if type(error := sys.exception()) is Wake:  # it has reached a handler of the program
        error.__class__ = LockLostInterrupt  # type: ignore[assignment]
    layout = layout_of(code)
    ends_round = any(offset in loop.ends for loop in layout.loops)
    blocks = due_blocks(sys._getframe(1)) if layout.begins_step(offset) else []
    is_needed = id(code) in _monitor.every_step or (ends_round and not blocks)  # perhaps by another thread
    for each, place in blocks:
        is_gentle_point = ends_round and each.body.ends_round(place)
        is_needed |= is_gentle_point
        is_point = is_gentle_point or (each.is_firm and place.frames[0] in each.body.own_code)
        if is_point and each.may_interrupt(place) and each.confirm_loss():
            raise each.exception()
    return None if is_needed else sys.monitoring.DISABLE  # a short job must not become slow


def _on_start(code: CodeType, offset: int) -> object:
    """Find the functions that a library calls in a due block, such as the jobs of a scheduler."""
    if code is _probe.__code__:
        raise Wake
    frame = sys._getframe(1)
    if frame not in _due.own_code:
        return sys.monitoring.DISABLE
    if blocks := due_blocks(frame):
        _monitor.add(code, every_step=any(each.is_firm for each, _ in blocks))
    return None


_due = _DueBlocks()
_monitor = Monitor(_on_step, _on_start)
at_fork(after_in_child=_due.clear)
