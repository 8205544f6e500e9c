"""Detection of backends that fail more often than the rest of their pool. One rule works for two backends and for a
thousand.

A backend is an outlier if the others have done better in the last window (see `comparison`), and both sides had at
least 20 requests. The accepted chance is 1e-6 / (number of backends with traffic).

The test runs after each step of the window.

False alarms: in a pool whose backends are all equally good, at most one test in a million ejects a backend, however
many backends there are. With one test per second (the default window), this is less than once in eleven days of
continuous failures. The real number is lower, because windows overlap and the difference must be large as well. This
assumes that failures are independent: a burst of failures at one backend is blamed on that backend.

Detection: suppose that each backend gets 20 requests/s, and that one of them begins to fail half of its requests. It is
found within 2 s, or within 3 s if there is only one other backend. If more than half of a pool fails equally often, no
backend is found.

The usual rule (a success rate below the mean minus 1.9 standard deviations) cannot find anything with fewer than five
backends, because none of n values can deviate by more than sqrt(n - 1) standard deviations.
"""

from collections import deque
from collections.abc import Container

from balancer.health.comparison import MIN_GAP, Results, others_do_better

MIN_REQUESTS = 20
ANSWERS_MIN = 5  # the same number as the default of `consecutive_failures`
CHANCE = 1e-6
STREAK_CHANCE = 0.005  # of a false alarm by failures in a row, for each backend and window
MAX_BUCKETS = 10


def buckets_of(window: float) -> int:
    """Return the number of steps in which a window moves. There are ten, or fewer if a step would be shorter than a
    second, because workers report successes once per second.
    """
    return max(1, min(MAX_BUCKETS, int(window)))


class FailureRates:
    """The requests and failures of a pool's backends in a moving window. O(1) per report."""

    __slots__ = ("_buckets", "_sums", "_total_failures", "_total_requests", "_window")

    def __init__(self, window: float) -> None:
        self._window = window
        self._sums: dict[int, Results] = {}
        self._buckets: deque[dict[int, Results]] = deque({} for _ in range(buckets_of(window)))
        self._total_requests = 0
        self._total_failures = 0

    def add(self, slot: int, requests: int, failures: int) -> None:
        for tallies in (self._sums, self._buckets[-1]):
            tally = tallies.get(slot)
            if tally is None:
                tally = tallies[slot] = Results()
            tally.add(requests, failures)
        self._total_requests += requests
        self._total_failures += failures

    def move_on(self) -> None:
        """Start a new bucket and drop the oldest one. O(backends with traffic in the oldest bucket)."""
        for slot, old in self._buckets.popleft().items():
            tally = self._sums[slot]
            tally.requests -= old.requests
            tally.failures -= old.failures
            self._total_requests -= old.requests
            self._total_failures -= old.failures
            if not tally.requests:
                del self._sums[slot]
        self._buckets.append({})

    def forget(self, slot: int) -> None:
        """Forget a backend that was removed, or that starts again after an ejection."""
        tally = self._sums.pop(slot, None)
        if tally is None:
            return
        self._total_requests -= tally.requests
        self._total_failures -= tally.failures
        for bucket in self._buckets:
            bucket.pop(slot, None)

    def others_work(self, slot: int, failing: Container[int]) -> bool:
        """Whether other backends have answered requests in this window, with hardly any failures. `failing` has the
        backends whose last request failed. They are ignored, because their answers may be older than an outage of the
        whole pool. O(backends with traffic).
        """
        others = self._others(slot, failing)
        return others.requests - others.failures >= ANSWERS_MIN and others.rate < MIN_GAP

    def explains_streak(self, slot: int, streak: int, failing: Container[int]) -> bool:
        """Whether these failures in a row may be chance, because other requests of this window have failed too. The
        backends in `failing` would get no traffic, and are not compared. O(backends with traffic).
        """
        own = self._sums[slot]
        others = self._others(slot, failing)
        if streak >= own.requests or (streak >= own.failures and not others.failures):
            return False
        return not others_do_better(Results(streak, streak), others, STREAK_CHANCE / own.requests)

    def _others(self, slot: int, left_out: Container[int]) -> Results:
        others = Results()
        for each, tally in self._sums.items():
            if each != slot and each not in left_out:
                others.add(tally.requests, tally.failures)
        return others

    def suspects(self) -> list[int]:
        """Return the backends that may be outliers, the worst first. O(backends with traffic)."""
        rates = [
            (tally.failures / tally.requests, slot)
            for slot, tally in self._sums.items()
            if tally.requests >= MIN_REQUESTS and tally.failures >= MIN_GAP * tally.requests
        ]
        return [slot for _, slot in sorted(rates, reverse=True)]

    def evidence(self, slot: int) -> str | None:
        """Return the evidence if the backend is an outlier in this window, or None."""
        tally = self._sums.get(slot)
        if tally is None:
            return None
        others = Results(self._total_requests - tally.requests, self._total_failures - tally.failures)
        if tally.requests < MIN_REQUESTS or others.requests < MIN_REQUESTS:
            return None
        if not others_do_better(tally, others, CHANCE / len(self._sums)):
            return None
        own = f"{tally.failures} of {tally.requests} requests failed ({tally.rate:.0%}) in {self._window:g} s"
        return f"{own}, at the other backends {others.failures} of {others.requests} ({others.rate:.0%})"
