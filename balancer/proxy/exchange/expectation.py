"""A client that waits for a 100 response before it sends its body (RFC 9110 section 10.1.1)."""

from collections.abc import Callable
from typing import Final

from balancer.transport.scheduling.timers import Deadline, Deadlines

CONTINUE_AFTER: Final = 1.0  # seconds; a backend may ignore `Expect`, so we then send the 100 response ourselves


class Expectation:
    __slots__ = ("_is_met_by_us", "_send_continue", "_timer")

    def __init__(self, deadlines: Deadlines, send_continue: Callable[[], None], now: float) -> None:
        self._send_continue = send_continue
        self._is_met_by_us = False
        self._timer: Deadline | None = deadlines.at(now + CONTINUE_AFTER, self.meet)

    def meet(self) -> None:
        """Send a 100 response, unless the client has one."""
        if self._timer is not None:
            self.stop()
            self._is_met_by_us = True
            self._send_continue()

    def met_by_backend(self) -> bool:
        """Called with a 100 response of the backend. Return whether the client gets it."""
        is_repetition, self._is_met_by_us = self._is_met_by_us, False
        self.stop()
        return not is_repetition

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
