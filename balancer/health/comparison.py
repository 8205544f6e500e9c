"""The test that each rule must pass before it moves traffic away from a backend: do the others do better?

Requests fail or hang for causes of their own, such as bad data, and by chance several of them meet at one backend. So
the others must fail at most half as often, and by 10 percentage points less, and chance must not explain the difference
(Fisher's exact test, one-sided). A canary with few requests cannot prove that it does better.
"""

from math import exp, lgamma

MIN_GAP = 0.10
MIN_RATIO = 2.0


class Results:
    __slots__ = ("failures", "requests")

    def __init__(self, requests: int = 0, failures: int = 0) -> None:
        self.requests = requests
        self.failures = failures

    def add(self, requests: int, failures: int) -> None:
        self.requests += requests
        self.failures += failures

    @property
    def rate(self) -> float:
        return self.failures / self.requests


def others_do_better(own: Results, others: Results, chance: float) -> bool:
    """`chance` is the accepted probability of a false alarm. A rule that tests often needs a small one."""
    if not own.requests or not others.requests:
        return False
    if own.rate < others.rate + MIN_GAP or own.rate < MIN_RATIO * others.rate:
        return False
    return chance_of(own.failures, own.requests, others.failures, others.requests) <= chance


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
