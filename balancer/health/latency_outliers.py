"""Detection of backends that respond much more slowly than their pool. Their share of the traffic is reduced, but never
to zero.

The times to the first byte are averaged over batches of requests, called lots. A lot has all requests from one or more
whole buckets of the window, and at least ten requests. Its mean is compared with the median of the other backends'
latest lots. The lot is slow if its mean is more than three times that median, and also more than 20 ms above it.

Three slow lots in a row reduce the share to median / mean, but not below 1 %. One slow lot has no effect, because a
single long request may dominate it. A lot that is clearly not slow doubles the share. Larger steps would flood a
backend that is fast only because its share is low. A window without any data doubles the share as well, but only to
test the backend again: it is not reported as faster.

A backend is slow only if another one that has lately carried as much load is three times as fast. Otherwise the cause
may be load that the balancer has sent there, because others were ejected, silent, slow or starting, or because of a
hash. A lower share would only move the queue on.

With three or more backends, the median represents a majority. With two backends, the conditions are stricter, and they
use a typical time that a few long requests hardly change. The slower backend is an outlier only if its typical time
meets three conditions. It is more than five times the time of the other backend. It is more than 50 ms above that time.
And it is more than three times its own earlier time. Without these conditions, a broken backend that returns empty
pages at once would make the good backend look slow. At most one of the two backends gets a lower share.
"""

from bisect import bisect_left
from collections.abc import Callable
from math import exp, inf, log
from typing import NamedTuple

from balancer.health.ejection import Decision, Verdict

LOT = 10  # the minimum number of requests in a lot (a batch that is judged as a whole)
SLOW_LOTS = 3
SLOW_RATIO, SLOW_GAP = 3.0, 0.020
# The share grows again if a lot (a batch of requests) is below one of these two limits. Between these limits and the
# limits for "slow", the share stays the same.
FINE_RATIO, FINE_GAP = 2.0, 0.010
PAIR_RATIO, PAIR_GAP = 5.0, 0.050  # used instead of SLOW_RATIO and SLOW_GAP if there are two backends
OWN_RATIO = 3.0  # in a pool of two, a slow backend must also be this many times slower than it was before
# The weight of a new lot (batch of requests) in the moving average of a backend's usual time. The average falls fast
# and rises slowly.
USUAL_FALLS, USUAL_RISES = 0.2, 0.01
FRESH = 3.0  # a lot (batch of requests) stays valid for comparisons for this many windows
FLOOR = 0.01
SURPLUS = 1.25  # loads that differ by less than this factor count as equal
STEP = 1.5  # a reduced share is lowered further only if it would fall by at least this factor

INSTANT = 1e-4  # seconds; shorter times are rounded up to this, because they say nothing about a backend


class AnswerTimes(NamedTuple):
    """The times to the first byte of some responses: their sum in seconds, and the sum of their natural logarithms.

    The mean of the logarithms gives a typical time. A few long requests, which dominate the average, hardly change it.
    """

    answers: int
    seconds: float
    logs: float

    @classmethod
    def alike(cls, count: int, seconds: float) -> AnswerTimes:
        """Create the value for `count` responses if only the sum of their times is known."""
        return cls(count, seconds, count * log(max(seconds / count, INSTANT)) if count else 0.0)


NO_TIMES = AnswerTimes(0, 0.0, 0.0)


class _Pace:
    __slots__ = (
        "count",
        "is_slowed",
        "judged_at",
        "load",
        "logs",
        "mean",
        "mean_at",
        "noticed",
        "rival",
        "share",
        "slow_lots",
        "total",
        "typical",
        "usual",
    )

    def __init__(self) -> None:
        # The current lot (batch of requests): the number of requests, the sum of their times, and the sum of the
        # logarithms of these times.
        self.count = 0
        self.total = 0.0
        self.logs = 0.0
        # The latest complete lot (batch of requests): its mean time, its typical time, and when it was completed.
        self.mean = 0.0
        self.typical = 0.0
        self.mean_at = -inf
        self.judged_at = -inf
        self.slow_lots = 0
        self.share = 1.0
        self.load = 0.0  # its responses per unit of weight; they fade within a window
        self.rival = inf  # the best mean time of the other backends that carry as much load
        self.is_slowed = False  # it was reported as slow, and not as recovered since
        self.noticed = False  # in the mode `observe`: whether the backend was already reported as slow
        self.usual: float | None = None  # the backend's typical time before it became slow


class LatencyOutliers:
    """The times to the first byte of a pool's backends, and the resulting shares. O(1) per report."""

    __slots__ = ("_looked_at", "_paces", "_weight_of")

    def __init__(self, weight_of: Callable[[int], int] = lambda _: 1) -> None:
        """`weight_of(slot)` returns the weight by which the strategy divides the requests."""
        self._paces: dict[int, _Pace] = {}
        self._weight_of = weight_of
        self._looked_at = -inf

    def add(self, slot: int, times: AnswerTimes) -> None:
        pace = self._paces.get(slot)
        if pace is None:
            pace = self._paces[slot] = _Pace()
        pace.count += times.answers
        pace.load += times.answers / max(self._weight_of(slot), 1)
        pace.total += times.seconds
        pace.logs += times.logs

    def forget(self, slot: int) -> None:
        """Forget a backend. Its share is 1 again."""
        self._paces.pop(slot, None)

    def share(self, slot: int) -> float:
        """Return the share of its weight that the backend keeps, from 0.01 to 1."""
        pace = self._paces.get(slot)
        return 1.0 if pace is None else pace.share

    def release(self, evidence: str) -> list[Decision]:
        """Forget all backends, and return a decision for each backend whose share was reduced."""
        lowered = [slot for slot, pace in self._paces.items() if pace.is_slowed]
        self._paces = {}
        return [Decision(slot, Verdict.SPED_UP, "latency", f"{evidence}; share 100%") for slot in lowered]

    def look(self, now: float, window: float, *, observe: bool) -> list[Decision]:
        """Judge the complete lots (batches). Call this at the end of each bucket. O(n log n) for n backends with
        traffic.
        """
        for pace in self._paces.values():
            if pace.count >= LOT:
                pace.mean = pace.total / pace.count
                pace.typical = exp(pace.logs / pace.count)
                pace.mean_at = now
        oldest = now - FRESH * window
        fresh = [pace for pace in self._paces.values() if pace.mean_at >= oldest]
        means = sorted(pace.mean for pace in fresh)
        _find_rivals(fresh)
        self._fade_loads(now, window)
        decisions = []
        for slot, pace in self._paces.items():
            whole = pace.count >= LOT
            if not whole and (pace.share == 1.0 or now < pace.judged_at + window):
                continue
            others = len(fresh) - (pace.mean_at >= oldest)
            if others == 1:
                other = next(each for each in fresh if each is not pace)
                decision = _judge_of_two(slot, pace, other, observe=observe)
            else:
                median = _median_without(means, pace.mean if pace.mean_at >= oldest else None)
                decision = _judge(slot, pace, median, observe=observe)
            if decision is not None:
                decisions.append(decision)
            if whole and not pace.slow_lots and pace.share == 1.0 and pace.rival < inf:
                _learn_usual(pace)
            pace.judged_at = now
            pace.count, pace.total, pace.logs = 0, 0.0, 0.0
        return decisions

    def _fade_loads(self, now: float, window: float) -> None:
        kept = exp((self._looked_at - now) / window) if self._looked_at > -inf else 1.0
        self._looked_at = now
        for pace in self._paces.values():
            pace.load *= kept


def _find_rivals(fresh: list[_Pace]) -> None:
    ranked = sorted(fresh, key=lambda pace: -pace.load)
    fastest: list[_Pace] = []  # the two fastest among the first `count`; one of them may be the backend itself
    count = 0
    for pace in ranked:
        while count < len(ranked) and SURPLUS * ranked[count].load >= pace.load:
            fastest = sorted([*fastest, ranked[count]], key=lambda each: each.mean)[:2]
            count += 1
        pace.rival = next((each.mean for each in fastest if each is not pace), inf)


def _median_without(means: list[float], own: float | None) -> float | None:
    """Return the median of the sorted `means` except `own`, or None if fewer than two are left."""
    skip = len(means) if own is None else bisect_left(means, own)
    left = len(means) - (own is not None)
    if left < 2:
        return None
    low, high = (left - 1) // 2, left // 2
    return (means[low + (low >= skip)] + means[high + (high >= skip)]) / 2.0


def _learn_usual(pace: _Pace) -> None:
    if pace.usual is None:
        pace.usual = pace.typical
    else:
        pace.usual += (pace.typical - pace.usual) * (USUAL_RISES if pace.typical > pace.usual else USUAL_FALLS)


def _judge(slot: int, pace: _Pace, others: float | None, *, observe: bool) -> Decision | None:
    if others is None or not pace.count:
        pace.slow_lots = 0
        if pace.share == 1.0:
            return None
        pace.share = min(1.0, 2.0 * pace.share)
        return Decision(slot, Verdict.RETESTED, "latency", f"too few requests to judge it; share {pace.share:.0%}")
    mean = pace.total / pace.count
    figures = f"first byte after {mean * 1000:.0f} ms on average, {others * 1000:.0f} ms at the other backends"
    return _compare(slot, pace, mean, (others, pace.rival), (SLOW_RATIO, SLOW_GAP), figures=figures, observe=observe)


def _judge_of_two(slot: int, pace: _Pace, other: _Pace, *, observe: bool) -> Decision | None:
    if not pace.count:
        return _judge(slot, pace, None, observe=observe)
    typical = exp(pace.logs / pace.count)
    if other.share < 1.0 or (pace.usual is not None and typical <= OWN_RATIO * pace.usual):
        pace.slow_lots = 0
        pace.noticed = False
        return _raise_share(slot, pace, "the other backend is slower" if other.share < 1.0 else "as fast as it was")
    rival = other.typical if pace.rival < inf else inf
    figures = f"first byte after {typical * 1000:.0f} ms typically, {other.typical * 1000:.0f} ms at the other backend"
    return _compare(
        slot, pace, typical, (other.typical, rival), (PAIR_RATIO, PAIR_GAP), figures=figures, observe=observe
    )


def _compare(
    slot: int,
    pace: _Pace,
    own: float,
    times: tuple[float, float],
    slow: tuple[float, float],
    *,
    figures: str,
    observe: bool,
) -> Decision | None:
    """Compare a backend's time (`own`) with the `times` of the other backends and of its rival. `slow` has two limits:
    a ratio, and a difference in seconds. The backend is slow if it exceeds both.
    """
    others, rival = times
    if own <= FINE_RATIO * others or own <= others + FINE_GAP:
        pace.slow_lots = 0
        pace.noticed = False
        return _raise_share(slot, pace, figures)
    if own <= slow[0] * others or own <= others + slow[1] or own <= SLOW_RATIO * rival:
        pace.slow_lots = 0
        return None
    if pace.count < LOT:
        return None
    pace.slow_lots = min(pace.slow_lots + 1, SLOW_LOTS)
    if pace.slow_lots < SLOW_LOTS:
        return None
    if observe:
        reported, pace.noticed = pace.noticed, True
        return None if reported else Decision(slot, Verdict.OBSERVED, "latency", figures)
    share = max(FLOOR, others / own)
    if share * STEP > pace.share:
        return None
    pace.share, pace.is_slowed = share, True
    return Decision(slot, Verdict.SLOWED, "latency", f"{figures}; share {share:.0%}")


def _raise_share(slot: int, pace: _Pace, evidence: str) -> Decision | None:
    if not pace.is_slowed:
        return None
    pace.share = min(1.0, 2.0 * pace.share)
    pace.is_slowed = pace.share < 1.0
    return Decision(slot, Verdict.SPED_UP, "latency", f"{evidence}; share {pace.share:.0%}")
