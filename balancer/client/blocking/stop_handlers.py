"""Tells whether the caller runs inside the program's handler of SIGTERM or a similar signal.

To have such a handler says nothing, because each worker of gunicorn, uvicorn and Celery has one.

Invariant: a handler that the stack cannot show counts as running. That delays the next holder, but causes no overlap.
"""

import inspect
import signal
import threading
from functools import partial
from types import CodeType

_NAMES = ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT")  # Windows lacks some
_STOP_SIGNALS = [number for number in signal.Signals if number.name in _NAMES]


class StopHandlers:
    """The handlers seen so far. The current ones are not enough, because a handler may first restore the default."""

    def __init__(self) -> None:
        self._codes: set[CodeType | None] = set()

    def note(self) -> None:
        for handler in map(signal.getsignal, _STOP_SIGNALS):
            if callable(handler) and handler is not signal.default_int_handler:
                self._codes.add(_code_of(handler))

    def may_be_running(self) -> bool:
        if threading.current_thread() is not threading.main_thread():
            return False
        self.note()
        frame = inspect.currentframe()
        while frame is not None:
            if frame.f_code in self._codes:
                return True
            frame = frame.f_back
        return None in self._codes


def _code_of(handler: object) -> CodeType | None:
    """Return the code that is on the stack while the signal is handled, if that is known."""
    if isinstance(handler, partial):
        return _code_of(handler.func)
    if inspect.ismethod(handler):
        return _code_of(handler.__func__)
    # `loop.add_signal_handler` installs a placeholder, and calls the real handler later.
    if inspect.isfunction(handler) and handler.__module__ != "asyncio.unix_events":
        return handler.__code__
    return None
