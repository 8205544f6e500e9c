"""Tells the keeper when a supervisor is frozen: its heartbeats are missing, and it is not just slow.

The watchdog counts the keeper's ticks, and reads no clock. So a pause of the whole machine counts as one second.
"""

from typing import Final

_IDLE: Final = 0.01  # a process that uses less CPU time than this in a tick waits for something
_BUSY_FACTOR: Final = 2


class Watchdog:
    """A supervisor may wait for `patience` ticks without a heartbeat, or compute for twice as many CPU seconds.

    With a patience of 0, it is not watched.
    """

    def __init__(self, patience: float = 0) -> None:
        self._patience = patience
        self._idle_ticks = 0
        self._computed = 0.0
        self._cpu_time: float | None = None

    def tick(self, cpu_time: float) -> None:
        if self._cpu_time is not None:
            used = cpu_time - self._cpu_time
            self._computed += used
            self._idle_ticks += used < _IDLE
        self._cpu_time = cpu_time

    @property
    def is_frozen(self) -> bool:
        return 0 < self._patience <= max(self._idle_ticks, self._computed / _BUSY_FACTOR)
