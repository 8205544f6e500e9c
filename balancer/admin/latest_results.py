"""The latest results of requests and health checks at one address of a backend: the evidence for the word "up".

Invariant: a failure stays until something succeeds later. Neither time nor the end of an ejection removes it.
"""

from balancer import errors
from balancer.admin.status import FAILING, UNCHECKED, UP, LastCheck, time_text
from balancer.health.retry import UNREACHABLE
from balancer.health.streak import NO_STREAK, Streak

# Working applications answer some requests with 5xx, and event streams time out. So a backend that has worked before is
# failing only after this many of them in a row.
USUAL_IN_A_ROW = 3


class LatestResults:
    """Times are monotonic, and 0 means never. Each `epoch` argument is the Unix time at which that clock was 0."""

    __slots__ = ("_check", "_checked_at", "_epoch", "_failed_at", "reason", "streak", "succeeded_at", "valid_from")

    def __init__(self) -> None:
        self.streak = NO_STREAK
        self.reason = ""  # of the last failure, also after a success
        self.succeeded_at = self._failed_at = self._checked_at = 0.0
        self.valid_from = 0.0  # an earlier success does not show that the backend works now
        self._epoch = 0.0  # fixed during a streak, so that its times do not jitter
        self._check: tuple[float, bool, str, float] | None = None

    def add(self, succeeded_at: float, failures: Streak, epoch: float) -> None:
        """Add the report of a worker: the time of its last success, and its new failures."""
        self.succeeded_at = success = max(self.succeeded_at, succeeded_at)
        before = self.streak.after(success)
        self.streak = before.merged(failures.after(success))
        if failures.count and failures.times[-1] >= self._failed_at:
            self._failed_at, self.reason = failures.times[-1], failures.reason
            self._epoch = self._epoch if before.count else epoch

    def checked(
        self, passed: bool, evidence: str, seconds: float, now: float, epoch: float, *, same_port: bool
    ) -> None:
        """Add a health check. Checks often pass while requests fail. So a check ends a streak only if it can see the
        trouble: the check before it has failed, or the backend was unreachable at the port of the check.
        """
        failed_before = self._check is not None and not self._check[1]
        if passed and (failed_before or (same_port and self.streak.reason in UNREACHABLE)):
            self.add(now - seconds, NO_STREAK, epoch)
        self._check, self._checked_at = (now + epoch, passed, evidence, seconds), now

    def stop_checks(self) -> None:
        """Called if the backend has no health check (any more)."""
        if self._check is not None and not self._check[1]:
            self.valid_from = self._checked_at
        self._check = None

    def health(self, *, has_checks: bool) -> str:
        """Return the word for a backend whose state is "up"."""
        reason = self.streak.reason
        is_usual = reason.startswith("status_") or reason == errors.BODY_IDLE_TIMEOUT.reason
        has_worked = self.succeeded_at > self.valid_from
        if self.streak.count >= (USUAL_IN_A_ROW if is_usual and has_worked else 1):
            return FAILING
        return UP if has_worked or has_checks else UNCHECKED

    def failing_since(self) -> str:
        return time_text(self.streak.since + self._epoch) if self.streak.count else ""

    def last_failure_at(self) -> str:
        return time_text(self._failed_at + self._epoch) if self.reason else ""

    def last_check(self) -> LastCheck | None:
        if self._check is None:
            return None
        time, passed, evidence, seconds = self._check
        result = evidence.rpartition(" in ")[0] if passed else ""  # a passed check has its duration in the evidence
        return LastCheck(time=time_text(time), ok=passed, result=result or evidence, ms=round(seconds * 1000, 1))
