"""The counters of one backend in this worker: for the metrics, and for the reports to the supervisor."""

from typing import Final

from balancer.errors import Outcome
from balancer.health.latency_outliers import NO_TIMES, AnswerTimes
from balancer.health.retry import TIMEOUTS
from balancer.health.streak import NO_STREAK, Streak, one_failure
from balancer.telemetry import metrics
from balancer.telemetry.cells import Cells, count_status, observe
from balancer.telemetry.failures import attempt_failure, shows_trouble
from balancer.telemetry.registry import Registry

UNTIMED: Final = -1.0  # instead of the seconds of an attempt that has no response to measure


class BackendCounters:
    """The counters of one backend. `codes` counts its attempts by the class of the status, such as 2xx, and `duration`
    is a histogram of their durations.

    Two sums cover only responses with a status below 300: `first_byte` adds up the times to the first byte, and
    `first_byte_logs` the logarithms of these times. `spoiled` counts attempts that failed although their status was
    good. `open_streams` counts the attempts in `codes` that have not ended yet. Their status is below 300.
    `succeeded_at` is the time of the last success. `untimed` counts the successes without a response, as with UDP.
    """

    __slots__ = (
        "_failures",
        "_labels",
        "_registry",
        "_reported",
        "_reported_first_byte",
        "_reported_logs",
        "_reported_success",
        "_reported_timed",
        "codes",
        "duration",
        "first_byte",
        "first_byte_logs",
        "last_first_byte",
        "open_streams",
        "spoiled",
        "succeeded_at",
        "untimed",
    )

    def __init__(self, registry: Registry, pool: str, backend: str) -> None:
        self.codes: Cells = registry.cells(metrics.BACKEND_REQUESTS, pool, backend)
        self.duration: Cells = registry.cells(metrics.BACKEND_DURATION, pool, backend)
        self.first_byte = self.last_first_byte = 0.0
        self.first_byte_logs = 0.0
        self.spoiled = self.open_streams = self.untimed = 0
        self._reported = self.successes()
        self._reported_timed = self.timed()
        self._reported_first_byte = 0.0
        self._reported_logs = 0.0
        self._registry = registry
        self._labels = pool, backend
        self.succeeded_at = self._reported_success = 0.0
        self._failures = NO_STREAK  # those that were not reported yet

    def count(self, status: int, seconds: float) -> None:
        count_status(self.codes, status)
        if seconds != UNTIMED:
            observe(self.duration, seconds)

    def count_retry(self, status: int) -> None:
        count_status(self._registry.cells(metrics.BACKEND_RETRIES, *self._labels), status)

    def count_untimed(self) -> None:
        self.untimed += 1

    def count_unusual(self, outcome: Outcome, status: int, head_at: float, now: float, *, excused: bool) -> bool:
        """Count an attempt that did not end with a whole response below 500. Its head arrived at `head_at`. Return
        whether the backend has ended it without a response, for example with a reset.
        """
        reason = attempt_failure(outcome, status, excused=excused)
        if reason:
            self._registry.cells(metrics.FAILED_ATTEMPTS, *self._labels)[0] += 1
        if reason and shows_trouble(outcome, status, excused=excused):
            self._failures = self._failures.after(self.succeeded_at).merged(one_failure(reason, now))
        elif status:
            self.succeeded_at = max(self.succeeded_at, head_at)
        return bool(reason) and not status and reason not in TIMEOUTS

    def take_results(self) -> tuple[float, Streak] | None:
        """Return the time of the last success and the new failures, or None if nothing has changed."""
        failures = self._failures
        if self.succeeded_at == self._reported_success and not failures.count:
            return None
        self._reported_success, self._failures = self.succeeded_at, NO_STREAK
        return self.succeeded_at, failures

    def count_stream(self, status: int, seconds: float, answered_at: float) -> None:
        self.succeeded_at = max(self.succeeded_at, answered_at)  # the stream may last for days
        self.count(status, seconds)
        self.open_streams += 1

    def stream_ended(self, status: int) -> None:
        self.open_streams -= 1
        if status >= 500:  # a call of gRPC has its status at the end
            self.spoiled += 1

    def take_successes(self) -> tuple[int, AnswerTimes]:
        """Return the number of successful attempts since the last call, and their response times. The times include
        only responses with a status below 300.
        """
        good, timed = self.successes(), self.timed()
        count = good - self._reported
        if count <= 0:
            return 0, NO_TIMES
        times = AnswerTimes(
            max(timed - self._reported_timed, 0),
            self.first_byte - self._reported_first_byte,
            self.first_byte_logs - self._reported_logs,
        )
        self._reported, self._reported_timed = good, timed
        self._reported_first_byte, self._reported_logs = self.first_byte, self.first_byte_logs
        return count, times

    def successes(self) -> int:
        codes = self.codes
        return int(codes[1] + codes[2] + codes[3] + codes[4]) - self.spoiled - self.open_streams

    def timed(self) -> int:
        """Return the number of responses in `first_byte`."""
        return int(self.codes[1] + self.codes[2]) - self.spoiled - self.open_streams - self.untimed
