"""The state of one backend according to its health checks. This state changes after several equal results in a row."""

from enum import StrEnum
from typing import TYPE_CHECKING

from balancer.config.model import HealthCheck

if TYPE_CHECKING:
    from random import Random

# Each interval deviates at random by up to this share, so checks that started together do not stay together.
JITTER = 0.1
QUICK_MAX = 300  # checks in a row; at one per second, that outlasts the reboot of a machine


class Health(StrEnum):
    CHECKING = "checking"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


class HealthTracker:
    """The health checks of one backend. `in_a_row` counts how many results in a row were the same."""

    __slots__ = ("_check", "_in_step", "_is_needed", "_needs_confirmation", "_passed", "in_a_row", "state")

    def __init__(self, check: HealthCheck, *, needs_confirmation: bool = False) -> None:
        """`needs_confirmation` makes `healthy_after` apply to the first checks too."""
        self._check = check
        self._needs_confirmation = needs_confirmation
        self._passed = False
        self._is_needed = False
        # True until a random delay has separated this backend's checks from the checks of other backends.
        self._in_step = True
        self.in_a_row = 0
        self.state = Health.CHECKING

    @property
    def timeout(self) -> float:
        return self._check.timeout

    @property
    def last_passed(self) -> bool:
        return self._passed

    @property
    def is_steady(self) -> bool:
        """Whether the last result agrees with the state."""
        return self.state is (Health.HEALTHY if self._passed else Health.UNHEALTHY)

    def reconfigure(self, check: HealthCheck) -> None:
        self._check = check

    def result(self, passed: bool, *, is_needed: bool = False) -> Health | None:
        """Add the result of a check. Returns the new state if it changed.

        The first result decides alone, so that a new backend need not wait for `healthy_after` checks. So does a
        passed check of a backend that `is_needed`, because its pool has no other.
        """
        self.in_a_row = self.in_a_row + 1 if passed == self._passed else 1
        self._passed = passed
        self._is_needed = is_needed and not passed
        state = Health.HEALTHY if passed else Health.UNHEALTHY
        healthy_after = 1 if is_needed else self._check.healthy_after
        required = healthy_after if passed else self._check.unhealthy_after
        decides_alone = self.state is Health.CHECKING and not (passed and self._needs_confirmation)
        if state is self.state or (self.in_a_row < required and not decides_alone):
            return None
        self.state = state
        return state

    def resume(self, *, healthy: bool) -> None:
        """Continue with the state that an earlier process had found."""
        self._passed, self.in_a_row = healthy, 1
        self.state = Health.HEALTHY if healthy else Health.UNHEALTHY

    def wants_quick_check(self, *, responded: bool) -> bool:
        """A check that gets no response costs the application nothing. Any other may use up its rate limit."""
        return not responded and self.state is Health.UNHEALTHY and self.in_a_row < QUICK_MAX

    def next_delay(self, rng: Random, *, quick: bool = False) -> float:
        """Return the seconds until the next check. This is the interval, or the fast interval while the last result
        contradicts the state or the check is `quick`. The delay deviates at random by up to 10 %.

        After the first check, the delay is a random part of the interval. This spreads the checks of a pool over the
        interval. So if many backends return together, some of them are checked long before the interval ends.
        """
        steady = self.is_steady and not quick
        interval = self._check.interval
        if self._is_needed:  # half of the default is still fewer checks than HAProxy makes
            interval = max(interval / 2, min(interval, self._check.fast_interval))
        if steady and self._in_step:
            self._in_step = False
            return interval * max(JITTER, rng.random())
        if not steady:
            interval = min(interval, self._check.fast_interval)  # `interval` may be shorter than `fast_interval`
        return interval * rng.uniform(1.0 - JITTER, 1.0 + JITTER)
