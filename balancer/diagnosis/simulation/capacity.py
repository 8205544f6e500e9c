"""Estimates from logged attempts how many requests a backend works on at once.

A backend can be slow because it has many requests, or it can have many requests because it is slow. To separate the two
cases, the estimate compares only attempts that are close in time and have the same route. For each possible capacity,
it computes how long each attempt would have taken alone. It picks the capacity for which these times are most alike
(maximum likelihood, for log-normal times). If an unlimited capacity fits about equally well, the backend was never
full, and its limit is unknown.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from heapq import heappop, heappush, heappushpop
from typing import Final, NamedTuple

RESOLUTION: Final = 0.001  # seconds; the log has the end of a request in whole milliseconds
ATTEMPTS_MAX: Final = 3000  # the estimate uses this number of attempts around the busiest moment
GROUP: Final = 100  # a backend's speed is assumed to be constant for this many attempts of a route
GROUP_MIN: Final = 10  # smaller groups are too small to measure the variance
# A limit is accepted only if it raises the log-likelihood by EVIDENCE, plus EVIDENCE_EACH for each attempt. EVIDENCE
# rules out chance. EVIDENCE_EACH is needed because real times are not exactly log-normal.
EVIDENCE, EVIDENCE_EACH = 10.0, 0.01
# The assumed probability that a request skips the backend's queue, for example because a cache answers it.
OVERTAKING: Final = 0.01
STEP: Final = 1.2  # the first, coarse search tries capacities that differ by this factor


class Span(NamedTuple):
    """An attempt that began at the time `began`, and then waited `seconds` for its response head."""

    began: float
    seconds: float
    route: str


class Capacity(NamedTuple):
    """A backend works on `slots` requests at full speed. With `is_shared`, further requests slow all requests down, as
    on a processor. Otherwise further requests wait in a queue, as in a thread pool.
    """

    slots: int
    is_shared: bool

    def slowdown(self, in_flight: int) -> float:
        """Return the factor by which a request is slowed down if `in_flight` requests are running when it begins."""
        return max(in_flight / self.slots, 1.0) if self.is_shared else 1.0


def in_flight(spans: Sequence[Span]) -> list[int]:
    """For each span, return the number of spans that were running when it began, including itself. `spans` must be
    sorted.
    """
    ends: list[float] = []
    counts = []
    for began, seconds, _ in spans:
        while ends and ends[0] <= began:
            heappop(ends)
        heappush(ends, began + seconds)
        counts.append(len(ends))
    return counts


def alone(spans: Sequence[Span], counts: Sequence[int], capacity: Capacity | None) -> list[float]:
    """Return the seconds that each attempt would have taken alone. `counts` is the result of `in_flight`. A time is
    negative if, with this capacity, the attempt would still have been waiting when it ended.
    """
    if capacity is None:
        return [span.seconds for span in spans]
    if capacity.is_shared:
        return [span.seconds / capacity.slowdown(count) for span, count in zip(spans, counts, strict=True)]
    free_at = [-math.inf] * capacity.slots  # a heap
    times = []
    for began, seconds, _ in spans:
        times.append(seconds - max(free_at[0] - began, 0.0))
        heappushpop(free_at, began + seconds)
    return times


def estimate(spans: Sequence[Span]) -> Capacity | None:
    """Return the capacity of a backend, or None if its attempts show no limit. `spans` must be sorted."""
    counts = in_flight(spans)
    most = max(counts, default=0)
    if most < 2:
        return None
    first = max(min(counts.index(most) - ATTEMPTS_MAX // 2, len(spans) - ATTEMPTS_MAX), 0)
    fit = _Fit(spans[first : first + ATTEMPTS_MAX], counts[first : first + ATTEMPTS_MAX])
    coarse = sorted({int(STEP**power) for power in range(math.ceil(math.log(most, STEP)))})
    found = []
    for is_shared in (False, True):
        near = min((Capacity(slots, is_shared) for slots in coarse), key=fit.misfit).slots
        fine = range(math.ceil(near / STEP), int(near * STEP) + 2, near // 50 + 1)
        found.append(min((Capacity(slots, is_shared) for slots in fine), key=fit.misfit))
    best = min(found, key=fit.misfit)
    needed = EVIDENCE + EVIDENCE_EACH * min(len(spans), ATTEMPTS_MAX)
    return best if fit.misfit(best) + needed < fit.misfit(None) else None


class _Fit:
    """Measures how well different capacities explain one list of attempts."""

    def __init__(self, spans: Sequence[Span], counts: Sequence[int]) -> None:
        self._spans = spans
        self._counts = counts
        routes = defaultdict(list)
        for place, span in enumerate(spans):
            routes[span.route].append(place)
        groups = (places[n : n + GROUP] for places in routes.values() for n in range(0, len(places), GROUP))
        self._groups = [group for group in groups if len(group) >= GROUP_MIN]

    def misfit(self, capacity: Capacity | None) -> float:
        """Return the negative logarithm of the likelihood, apart from a constant."""
        times = alone(self._spans, self._counts, capacity)
        total = -math.log(OVERTAKING) * sum(time < -RESOLUTION for time in times)
        for group in self._groups:
            logs = [math.log(max(times[place], 0.0) + RESOLUTION) for place in group]
            mean = math.fsum(logs) / len(logs)
            noise = (RESOLUTION / math.exp(mean)) ** 2  # a smaller spread cannot be measured
            variance = math.fsum((each - mean) ** 2 for each in logs) / len(logs) + noise
            total += len(logs) * (mean + math.log(variance) / 2)
            if capacity is not None and capacity.is_shared:
                total += math.fsum(math.log(capacity.slowdown(self._counts[place])) for place in group)
        return total
