"""The delay before a dead worker is started again. This module reads no clock: the callers pass the time."""

from balancer.backoff import exponential

FIRST = 0.1
LONGEST = 30.0
# Once a worker has served for this many seconds, the earlier deaths in its slot are forgotten.
STABLE_AFTER = 10.0


class RestartBackoff:
    """Counts how often the workers of one slot died soon after their start."""

    __slots__ = ("_ready_at", "quick_deaths")

    def __init__(self) -> None:
        self.quick_deaths = 0
        self._ready_at: float | None = None

    def ready(self, now: float) -> None:
        self._ready_at = now

    def died(self, now: float) -> float:
        """Record an unexpected end of the worker. Returns the delay before the next start in seconds.

        The delay is 0 after the first death, and 0.1 after the second. Then it doubles with each death, up to 30.
        """
        served = self._ready_at is not None and now - self._ready_at >= STABLE_AFTER
        self._ready_at = None
        if served:
            self.quick_deaths = 0
        self.quick_deaths += 1
        if self.quick_deaths == 1:
            return 0.0
        return exponential(FIRST, LONGEST, self.quick_deaths - 2)
