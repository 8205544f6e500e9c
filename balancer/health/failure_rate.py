"""Detection of backends that fail more often than the rest of their pool. One rule works for two backends and for a
thousand.

In the last window, k of the n requests to one backend failed. At all other backends of the pool that are in use, K of N
requests failed. The backend is an outlier if three conditions are true:

1. n >= 20 and N >= 20. Fewer requests prove nothing.
2. k/n >= K/N + 0.10 and k/n >= 2 * K/N. The difference must matter. An ejection helps no client if all backends fail
   equally often, or if a small difference is significant only because there are many requests.
3. Chance does not explain the difference. Suppose that the k + K failures were distributed at random over the n + N
   requests. The probability that this backend gets k or more of them must be at most 1e-6 / (number of backends with
   traffic). This is Fisher's exact test, one-sided. It is valid for small and large numbers. Unlike a test against a
   fixed rate, it takes the uncertainty of K/N into account.

The test runs after each step of the window.

False alarms: in a pool whose backends are all equally good, at most one test in a million ejects a backend, however
many backends there are. With one test per second (the default window), this is less than once in eleven days of
continuous failures. The real number is lower, because windows overlap and conditions 1 and 2 must be true as well. This
assumes that failures are independent: a burst of failures at one backend is blamed on that backend.

Detection: suppose that each backend gets 20 requests/s, and that one of them begins to fail half of its requests. It is
found within 2 s, or within 3 s if there is only one other backend. If more than half of a pool fails equally often, no
backend is found.

The usual rule (a success rate below the mean minus 1.9 standard deviations) cannot find anything with fewer than five
backends, because none of n values can deviate by more than sqrt(n - 1) standard deviations.
"""

from collections import deque
from collections.abc import Container
from math import exp, lgamma

MIN_REQUESTS = 20
ANSWERS_MIN = 5  # the same number as the default of `consecutive_failures`
MIN_GAP = 0.10
MIN_RATIO = 2.0
CHANCE = 1e-6
MAX_BUCKETS = 10


def buckets_of(window: float) -> int:
    """Return the number of steps in which a window moves. There are ten, or fewer if a step would be shorter than a
    second, because workers report successes once per second.
    """
    return max(1, min(MAX_BUCKETS, int(window)))


def chance_of(failures: int, requests: int, other_failures: int, other_requests: int) -> float:
    """Return an upper bound for the probability that at least `failures` of all failures hit this backend by chance.

    The exact probability is the tail of the hypergeometric distribution. The bound is a geometric series that begins
    with the tail's first term. The bound costs O(1), and is exact if no other backend failed.
    """
    ratio = (requests - failures) * other_failures / ((failures + 1) * (other_requests - other_failures + 1))
    if ratio >= 1.0:
        return 1.0  # the backend does not fail more often than expected
    first = (
        _log_choose(requests, failures)
        + _log_choose(other_requests, other_failures)
        - _log_choose(requests + other_requests, failures + other_failures)
    )
    return min(1.0, exp(first) / (1.0 - ratio))


def _log_choose(n: int, k: int) -> float:
    return lgamma(n + 1) - lgamma(k + 1) - lgamma(n - k + 1)


class _Tally:
    __slots__ = ("failures", "requests")

    def __init__(self) -> None:
        self.requests = 0
        self.failures = 0


class FailureRates:
    """The requests and failures of a pool's backends in a moving window. O(1) per report."""

    __slots__ = ("_buckets", "_sums", "_total_failures", "_total_requests", "_window")

    def __init__(self, window: float) -> None:
        self._window = window
        self._sums: dict[int, _Tally] = {}
        self._buckets: deque[dict[int, _Tally]] = deque({} for _ in range(buckets_of(window)))
        self._total_requests = 0
        self._total_failures = 0

    def add(self, slot: int, requests: int, failures: int) -> None:
        for tallies in (self._sums, self._buckets[-1]):
            tally = tallies.get(slot)
            if tally is None:
                tally = tallies[slot] = _Tally()
            tally.requests += requests
            tally.failures += failures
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
        others = [tally for each, tally in self._sums.items() if each != slot and each not in failing]
        requests, failures = sum(each.requests for each in others), sum(each.failures for each in others)
        return requests - failures >= ANSWERS_MIN and failures < MIN_GAP * requests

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
        requests, failures = tally.requests, tally.failures
        other_requests, other_failures = self._total_requests - requests, self._total_failures - failures
        if requests < MIN_REQUESTS or other_requests < MIN_REQUESTS:
            return None
        rate, other_rate = failures / requests, other_failures / other_requests
        if rate < other_rate + MIN_GAP or rate < MIN_RATIO * other_rate:
            return None
        if chance_of(failures, requests, other_failures, other_requests) > CHANCE / len(self._sums):
            return None
        rate_text = f"of {requests} requests failed ({rate:.0%}) in {self._window:g} s"
        return f"{failures} {rate_text}, at the other backends {other_failures} of {other_requests} ({other_rate:.0%})"
