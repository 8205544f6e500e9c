"""Raises an exception in blocking code whose lock is lost. `balancer.client.interruption` says when.

PyThreadState_SetAsyncExc aims at a thread, and the exception arrives wherever that thread is by then: perhaps behind
the block, or in another greenlet. So the thread decides itself. After a loss, `sys.monitoring` calls `_on_step` before
each instruction of the functions that run in the block, and that raises if the stack allows it. Until a loss, nothing
is monitored. C code has no such instructions, so a call like `time.sleep` returns first. A waiting greenlet gets the
exception from its hub, and the client's own waits call `raise_if_due`. uvloop would give the exception to any of its
tasks, so its main task is cancelled instead, as Ctrl-C does.

The exception waits for the end of clean-up code: `finally` clauses, handlers of a loss, and `_UNDIVIDED` functions.

Invariant: check and `raise` happen in the thread of the block, so the block cannot end between them.
"""

import asyncio
import sys
from contextlib import suppress
from functools import cache
from itertools import count, dropwhile
from types import CodeType, FrameType
from typing import Any

from balancer.client.errors import LockLostError
from balancer.client.interruption import Interrupter
from balancer.client.loop_local import at_fork
from balancer.client.retries import log
from balancer.client.statement import Statement, frames_from, layout_of
from balancer.client.threads import current_greenlet

_CLIENT = __name__.removesuffix("blocking.interruption")
_UNDIVIDED = ("__enter__", "__exit__", "__del__")
_SWALLOWING = "Handle._run"  # an event loop inside the block would log the exception, and go on
# Their state is shared with other threads, and an exception between two of their own instructions could corrupt it.
_FRAGILE = ("asyncio", "concurrent", "contextlib", "gevent", "importlib", "logging", "queue", "threading", "weakref")
# The exception comes before these. So `lock.acquire()` or `file = open(...)` still reaches the `try` that follows it.
_STEPS = ("LOAD_", "CALL", "JUMP_BACKWARD")
_NO_STEPS = ("LOAD_FAST_AND_CLEAR", "JUMP_BACKWARD_NO_INTERRUPT")

_due: dict[ThreadInterrupter, dict[int, CodeType]] = {}  # with their functions by id, because equal ones may differ
_numbers = count()
_monitored: dict[int, CodeType] = {}  # only the loop's thread changes this


class LockLostInterrupt(BaseException):
    """Unwinds a block whose lock is lost. As with KeyboardInterrupt, `except Exception` does not catch it."""

    interrupter: ThreadInterrupter | None = None

    def __del__(self) -> None:
        """Python drops the exceptions of finalizers and weak references. The last frame has then not gone on."""
        last = self.__traceback__
        if self.interrupter and self.interrupter.statement and last and last.tb_frame.f_lasti == last.tb_lasti:
            self.interrupter.repeat()


class ThreadInterrupter(Interrupter):
    """Interrupts a `with` block. Create it in the thread or greenlet that enters the block."""

    def __init__(self, statement: Statement) -> None:
        super().__init__(statement)
        self.number = next(_numbers)
        self._greenlet, self._hub = current_greenlet()
        self._handled = sys.exception()
        self._handles_loss = False
        self._has_come = False
        self._cancelled: asyncio.Task[Any] | None = None

    def end(self, error: BaseException | None) -> bool:
        self.statement = self._handled = None
        if self._cancelled is not None and isinstance(error, asyncio.CancelledError):
            return True
        return isinstance(error, LockLostInterrupt) and error.interrupter is self

    def repeat(self) -> None:
        self._has_come = False
        self._loop.call_soon_threadsafe(self._attempt)

    def may_interrupt(self, top: FrameType | None, *, in_hub: bool = False) -> bool:
        """Whether the stack that ends with `top` runs the work of this block."""
        statement = self.statement
        if statement is None or self._has_come or self.grant.given_up or self.grant.inherited:
            return False
        frames = _frames_in(statement, top)
        if not frames or not statement.is_open():
            return False
        if not in_hub:  # the hub cannot see the exception of a greenlet
            error = sys.exception()
            self._handles_loss = error is not self._handled and isinstance(error, LockLostError | LockLostInterrupt)
        if self._handles_loss:
            return False
        callees = [top, *frames]
        return not any(_must_finish(frame, callee, statement) for frame, callee in zip(frames, callees, strict=False))

    def exception(self) -> LockLostInterrupt:
        self._has_come = True
        interrupt = LockLostInterrupt(str(self.grant.loss()))
        interrupt.interrupter = self
        return interrupt

    def _attempt(self) -> None:
        super()._attempt()
        if (self.statement is None or self._has_come) and _due.pop(self, None) is not None:
            _monitor()

    def _interrupt(self, statement: Statement) -> bool:
        if self._has_come:
            return True
        functions = _due.setdefault(self, {})
        while running := self._running_functions(statement).items() - functions.items():  # the thread may go on
            functions.update(running)
            _monitor()
        if self._hub is not None:
            self._hub.loop.run_callback_threadsafe(self._wake_greenlet)
        for frame in (frame for top in sys._current_frames().values() for frame in _frames_in(statement, top)):
            task = _uvloop_task(frame)
            if task and task is not self._cancelled and self.may_interrupt(frame.f_back, in_hub=True):
                self._cancelled = task
                with suppress(RuntimeError):  # the loop has just been closed
                    task.get_loop().call_soon_threadsafe(task.cancel)
        return False

    def _running_functions(self, statement: Statement) -> dict[int, CodeType]:
        tops = [*sys._current_frames().values(), getattr(self._greenlet, "gr_frame", None)]  # generators change threads
        frames = [frame for top in tops for frame in _frames_in(statement, top) if not _is_fragile(frame)]
        return {id(frame.f_code): frame.f_code for frame in (statement.frame, *frames)}

    def _wake_greenlet(self) -> None:
        if self.may_interrupt(self._greenlet.gr_frame, in_hub=True):
            self._greenlet.throw(self.exception())


def call_program(function: Any, /, *args: Any, **options: Any) -> Any:
    """The client calls a function of the program through this, so that the function is not taken for its own work."""
    return function(*args, **options)


def raise_if_due() -> None:
    """Let a wait of the client end with the interruption of a block around it."""
    if _due:
        _raise_in(next(dropwhile(_is_client, frames_from(sys._getframe())), None))


def _on_step(code: CodeType, offset: int) -> None:
    frame = sys._getframe(1)
    if not _due or _is_fragile(frame):
        return
    layout = layout_of(code)
    step = layout.steps[offset]
    calls_manager = step.positions in layout.withs.values()  # an exception here would skip its exit method
    is_step = step.opname.startswith(_STEPS) and step.opname not in _NO_STEPS
    if (is_step or layout.ends_body(offset)) and not calls_manager:  # `with connection:` must not commit
        _raise_in(frame)


def _raise_in(top: FrameType | None) -> None:
    if lost := [each for each in _due.copy() if each.may_interrupt(top)]:
        raise min(lost, key=lambda each: each.number).exception()  # the outermost block


def _frames_in(statement: Statement, top: FrameType | None) -> list[FrameType]:
    """Return the frames from `top` down to that of the statement, or none if it is not on this stack."""
    frames = list(frames_from(top))
    return frames[: frames.index(statement.frame) + 1] if statement.frame in frames else []


def _must_finish(frame: FrameType, callee: FrameType | None, statement: Statement) -> bool:
    code = frame.f_code
    if _is_client(frame):
        return callee is None or call_program.__code__ not in (code, callee.f_code)
    is_outermost = frame is statement.frame
    if not is_outermost and (code.co_name in _UNDIVIDED or code.co_qualname == _SWALLOWING or _uvloop_task(frame)):
        return True
    layout = layout_of(code)
    clauses = [clause for clause in layout.finally_clauses if layout.steps[frame.f_lasti].positions in clause]
    return any(not is_outermost or statement.position not in clause for clause in clauses)


def _uvloop_task(frame: FrameType) -> asyncio.Task[Any] | None:
    """Return the main task, if the frame runs an event loop that is not written in Python."""
    task: asyncio.Task[Any] | None = frame.f_locals.get("task") if frame.f_code is asyncio.Runner.run.__code__ else None
    return None if task is None or isinstance(task.get_loop(), asyncio.BaseEventLoop) else task


def _is_client(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(_CLIENT)


def _is_fragile(frame: FrameType) -> bool:
    return _is_client(frame) or str(frame.f_globals.get("__name__")).partition(".")[0] in _FRAGILE


def _monitor() -> None:
    if (tool := _tool()) is None:
        return
    wanted = {key: code for functions in _due.values() for key, code in functions.items()}
    for code in wanted.values():
        sys.monitoring.set_local_events(tool, code, sys.monitoring.events.INSTRUCTION)
    _monitored.update(wanted)
    for key in _monitored.keys() - wanted.keys():
        sys.monitoring.set_local_events(tool, _monitored.pop(key), 0)


@cache
def _tool() -> int | None:
    for tool in (4, 3, 5, 2, 1, 0):  # the first two are not reserved
        with suppress(ValueError):  # it is in use
            sys.monitoring.use_tool_id(tool, "balancer.client")
            sys.monitoring.register_callback(tool, sys.monitoring.events.INSTRUCTION, _on_step)
            return tool
    log.warning("lost locks cannot interrupt their blocks, because all tool ids of sys.monitoring are in use")
    return None


at_fork(after_in_child=_due.clear)
