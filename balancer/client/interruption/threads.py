"""Interrupts the `with` block of a thread or greenlet.

A loss that is only near may not come. So the block then pauses between two rounds until that is decided.
In the firm phase, a signal ends a wait of the main thread, and gevent's hub that of a greenlet. Other threads cannot
be woken. Each has one repetition's time to return by itself, so a quick query is left alone.
"""

import asyncio
import sys
import threading
import time
from types import FrameType
from typing import NamedTuple

from balancer.client.errors import LockLostInterrupt
from balancer.client.grant import Grant
from balancer.client.interruption.body import Stack
from balancer.client.interruption.interrupter import REPEAT, Interrupter, Wake, due_blocks, is_in_debugger
from balancer.client.interruption.overrun import thread_stacks
from balancer.client.interruption.statement import frames_from
from balancer.client.interruption.tasks import handled_by
from balancer.client.interruption.wake_signal import WakeSignal
from balancer.client.loop_local import running_loop
from balancer.client.threads import ThreadEvent, current_greenlet

_POLL = 0.01  # seconds
_WAITING_LOAD = 0.2  # a thread that uses more of a core is computing


class _Sample(NamedTuple):
    instruction: tuple[int, int]
    time: float
    cpu_time: float


class ThreadInterrupter(Interrupter):
    _GENTLE_SHARE = 0.2

    def __init__(self, caller: FrameType, *, exits: bool) -> None:
        super().__init__(caller, exits=exits)
        self._greenlet, self._hub = current_greenlet()
        self._thread = threading.get_ident()
        self._is_unwinding = False  # for the hub, which cannot see the exception of a greenlet
        self._sample: _Sample | None = None
        self._has_tried_to_wake = False
        if self.body.statements and self.body.statements[-1].can_await():
            self._warn("only the asyncio client can end an `await`", caller)
        if _signal.find() is None and threading.current_thread() is threading.main_thread():
            self._warn("no signal is free to end a wait", caller)

    def watch(self, grant: Grant) -> None:
        super().watch(grant)
        self._advance()

    def begin(self) -> None:
        """Call this in the thread of the block, once it has the lock."""
        _signal.borrow(self)

    def end(self, error: BaseException | None) -> bool:
        is_interruption = super().end(error)
        _signal.give_back(self)
        return is_interruption

    def exception(self, kind: type[LockLostInterrupt] = LockLostInterrupt) -> BaseException:
        self._is_unwinding = True
        if (loop := running_loop()) is not None and kind is not Wake:  # only one of its tasks may end
            loop.call_later(max(self._until_firm(), 0) + REPEAT, self._end_event_loop)
        return super().exception(kind)

    def confirm_loss(self) -> bool:
        if not self.grant.why:
            sys.call_tracing(self._pause, ())  # other greenlets need their events meanwhile
        return bool(self.grant.why) and self._is_active() and self._until_due() <= 0

    def is_waiting(self, top: FrameType) -> bool:
        """Whether the calling thread has idled at one instruction since the last signal."""
        last = self._sample
        now = _Sample((id(top.f_code), top.f_lasti), time.monotonic(), time.thread_time())
        if last is not None and now.time - last.time < REPEAT / 2:  # the signal of another block
            return False
        self._sample = now
        if last is None or last.instruction != now.instruction:
            return False
        return now.cpu_time - last.cpu_time < _WAITING_LOAD * (now.time - last.time)

    def awaits_clean_up(self) -> bool:
        """Whether an event loop inside the block waits for a task that cleans up. Call this in its thread."""
        if running_loop() is None or asyncio.current_task() is not None:
            return False
        return any(self.body.is_unwinding(error) for task in asyncio.all_tasks() for error in handled_by(task).values())

    def _pause(self) -> None:
        while self.grant.held and self._until_due() <= 0:
            ThreadEvent().wait(_POLL)

    def _handles_loss(self) -> bool:
        self._is_unwinding = super()._handles_loss()
        return self._is_unwinding

    def _stacks(self) -> list[Stack]:
        top = getattr(self._greenlet, "gr_frame", None) or sys._current_frames().get(self._thread)
        stack = list(frames_from(top))
        return [stack] if self.body.find(stack) else [stack, *thread_stacks()]  # generators change threads

    def _wake(self) -> None:
        _signal.send(self)
        if self._hub is not None and self._has_tried_to_wake:
            self._hub.loop.run_callback_threadsafe(self._wake_greenlet)
        self._has_tried_to_wake = True

    def _end_event_loop(self) -> None:
        """End an event loop that runs inside the block, in any thread."""
        place = self.body.find(frames_from(sys._getframe(1)))
        if place and self.may_interrupt(place):
            if not self.awaits_clean_up():
                raise self.exception(Wake)
            asyncio.get_running_loop().call_later(REPEAT, self._end_event_loop)

    def _wake_greenlet(self) -> None:
        place = self.body.find(frames_from(self._greenlet.gr_frame))
        if place and self._is_active() and not self._is_unwinding and not self.body.must_finish(place):
            self._greenlet.throw(self.exception(Wake))


def _on_signal(number: int, top: FrameType | None) -> None:
    for each, place in due_blocks(top):
        if not isinstance(each, ThreadInterrupter) or not each.is_firm or not each.may_interrupt(place):
            continue
        if each.is_waiting(place.frames[0]) and not each.awaits_clean_up() and not is_in_debugger():
            raise each.exception(Wake)


_signal = WakeSignal(_on_signal)
