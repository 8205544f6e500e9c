"""The signal that wakes the main thread. Only that thread can set a handler, so it has one while it is in a block.

Invariant: no handler of the program is replaced, and a late signal does nothing, because its default is to be ignored.
"""

import signal
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from weakref import WeakSet

from balancer.client.threads import unpatched

_SIGNALS = [getattr(signal, name) for name in ("SIGURG", "SIGWINCH") if hasattr(signal, name)]


class WakeSignal:
    def __init__(self, handler: Callable[[int, FrameType | None], None]) -> None:
        self._handler = handler
        self._users: WeakSet[object] = WeakSet()
        self._thread = 0

    def find(self) -> int | None:
        """Return a signal that is ours, or else one that is free."""
        choices = (self._handler, signal.SIG_DFL)
        return next((number for handler in choices for number in _SIGNALS if signal.getsignal(number) is handler), None)

    def borrow(self, user: object) -> None:
        if (number := self.find()) is None:
            return
        with suppress(ValueError):  # another thread
            signal.signal(number, self._handler)
            self._thread = unpatched("_thread", "get_ident")()
            self._users.add(user)

    def give_back(self, user: object) -> None:
        if user not in self._users:
            return
        self._users.discard(user)
        if not self._users and (number := self._installed()):
            with suppress(ValueError):  # a generator has moved to another thread
                signal.signal(number, signal.SIG_DFL)

    def send(self, user: object) -> None:
        if user in self._users and (number := self._installed()):
            signal.pthread_kill(self._thread, number)

    def _installed(self) -> int | None:
        return next((number for number in _SIGNALS if signal.getsignal(number) is self._handler), None)
