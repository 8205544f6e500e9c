"""The response times and errors that clients got, in a simulation or in a log."""

import math
from array import array
from collections import Counter

from balancer.balancing.overload.limiter import Overload


class Result:
    """Each request counts in exactly one of three ways: it was answered, it failed, or its client left.

    - `arrived` and `seconds` have the time of arrival and the duration of each request that has not failed. The
      duration is math.inf if the client left.
    - `failed_at` has the time of arrival of each request that got a status of 500 or above, or no whole response.
    - `logouts` counts those of them that have cost their client its login.
    - `served` counts the requests by the name of the backend that got their last attempt.
    - `attempts` is the number of all attempts, including retries and copies.
    - `limited_s` is the time for which the pool limited its concurrency, and `overload` the worst moment of this time.
    """

    __slots__ = ("_sorted", "arrived", "attempts", "failed_at", "limited_s", "logouts", "overload", "seconds", "served")

    def __init__(self) -> None:
        self.arrived = array("d")
        self.seconds = array("d")
        self.failed_at = array("d")
        self.served: Counter[str] = Counter()
        self.attempts = 0
        self.logouts = 0
        self.limited_s = 0.0
        self.overload: Overload | None = None
        self._sorted: list[float] = []

    def add(self, arrived: float, seconds: float | None, backend: str | None, attempts: int) -> None:
        """Count a request. `seconds` is None if it failed. `backend` is None if it had no attempt."""
        if seconds is None:
            self.failed_at.append(arrived)
        else:
            self.arrived.append(arrived)
            self.seconds.append(seconds)
        if backend is not None:
            self.served[backend] += 1
        self.attempts += attempts

    @property
    def requests(self) -> int:
        return len(self.seconds) + len(self.failed_at)

    @property
    def errors(self) -> float:
        """The share of the requests that have failed."""
        return len(self.failed_at) / max(self.requests, 1)

    @property
    def in_time(self) -> float:
        """The share of the requests that were answered without an error before their client left."""
        return (len(self.seconds) - self.seconds.count(math.inf)) / max(self.requests, 1)

    def percentile(self, share: float, *, with_errors: bool = False) -> float:
        """Return the percentile `share` of the response times, in seconds. It is math.inf if too few requests were
        answered.

        Failed requests are left out, because fast errors would make the times look better. With `with_errors`, they
        count as infinitely slow.
        """
        if len(self._sorted) != len(self.seconds):
            self._sorted = sorted(self.seconds)
        count = self.requests if with_errors else len(self._sorted)
        rank = max(math.ceil(round(share * count, 6)), 1)
        return self._sorted[rank - 1] if rank <= len(self._sorted) else math.inf
