"""The window of a response from an HTTP/2 backend: how many of its bytes may be on their way or wait for the client.

A stream carries at most one window per round trip. So the window grows while a fast response arrives with gaps, and
shrinks when the client or the application is the slower side. Times are arguments.

Invariant: credit cannot be taken back. So all that the backend may still send above FIRST_WINDOW, and all that waits in
the stream, is reserved in the `WindowBudget`.
"""

from typing import Final

from balancer.protocols.http2.client_session import STREAM_WINDOW

FIRST_WINDOW: Final[int] = STREAM_WINDOW
WINDOW_MAX: Final = 8 * 1024 * 1024  # allows 200 MB/s at a round trip of 40 ms
BUDGET: Final = 32 * 1024 * 1024  # for the additions of all streams of a worker, as for uploads
GROWTH: Final = 4
GAP: Final = 0.002  # seconds without data that can be a wait for credit
SLOW: Final = 0.5  # if half a window takes more seconds than this, then the window is not the cause


class WindowBudget:
    __slots__ = ("free",)

    def __init__(self) -> None:
        self.free = BUDGET

    def reserve(self, wanted: int) -> int:
        """Return at most `wanted`. A stream gets only a part of what is free, so that later streams get some, too."""
        granted = min(wanted, self.free // 4)
        self.free -= granted
        return granted

    def release(self, size: int) -> None:
        self.free += size


class Window:
    """`size` is decided once per *lap*, in which the client takes at least half of it."""

    __slots__ = ("_budget", "_former", "_lap_began", "_lap_bytes", "_lap_paused", "_last", "_reserved", "size")

    def __init__(self, budget: WindowBudget, received: int, now: float) -> None:
        self._budget = budget
        self.size = self._former = FIRST_WINDOW
        self._reserved = 0
        self._lap_began = self._last = now
        self._lap_bytes = received
        self._lap_paused = 0.0

    @property
    def has_grown(self) -> bool:
        return self._reserved > 0

    def is_too_small(self, count: int, now: float) -> bool:
        """Note that `count` bytes go to the client. Return whether the backend has probably waited for credit."""
        gap, self._last = now - self._last, now
        self._lap_bytes += count
        elapsed = now - self._lap_began
        # A larger window shows only after a round trip. Until then, one burst of the former size ends a lap.
        is_burst = gap >= elapsed / 2 and gap >= GAP and self._lap_bytes >= self._former // 2
        if self._lap_bytes < self.size // 2 and not is_burst:
            return False
        is_slow = elapsed > SLOW or self._lap_paused > elapsed / 2
        if not is_slow and gap < GAP and self._lap_bytes < 2 * self.size:
            return False
        if is_slow:
            self.size = max(self.size // 2, FIRST_WINDOW)
        self._former = self.size
        self._lap_began, self._lap_bytes, self._lap_paused = now, 0, 0.0
        return not is_slow and gap >= GAP

    def grow(self, waiting: int) -> None:
        """`waiting` bytes wait for the client. The kernel takes megabytes even for one that reads nothing."""
        if waiting <= self.size // 4:
            wanted = min(GROWTH * self.size, WINDOW_MAX)
            self._reserved += self._budget.reserve(max(wanted - FIRST_WINDOW - self._reserved, 0))
            self.size = min(wanted, FIRST_WINDOW + self._reserved)

    def resumed(self, now: float) -> None:
        """The client has caught up. A pause begins with a delivery."""
        self._lap_paused += now - self._last
        self._last = now

    def settle(self, outstanding: int) -> None:
        """Release what a smaller `size` has freed. `outstanding` is the backend's credit plus the waiting bytes."""
        spare = self._reserved - (max(self.size, outstanding) - FIRST_WINDOW)
        if spare > 0:
            self._reserved -= spare
            self._budget.release(spare)

    def close(self) -> None:
        self.size = FIRST_WINDOW
        self.settle(0)
