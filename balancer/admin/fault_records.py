"""Remembers what went wrong at each address of a backend, so that a problem can name its cause.

The records are made from the reports of workers and from health checks. The records do not affect traffic.

Invariant: there is at most one record for each slot, and its size is fixed.
"""

from collections import deque
from collections.abc import Callable
from math import exp, log

from balancer.admin.latest_results import LatestResults
from balancer.admin.status import NO_FAULTS, OUTAGES_WITHIN, Faults
from balancer.health.known_backend import EventKind, HealthEvent
from balancer.health.latency_outliers import INSTANT, AnswerTimes

OUTAGES_MAX = 99  # outages are counted up to this number; an operator would not act differently for more
STABLE_AFTER = 120.0  # after this many seconds without a new outage, the earlier outages are no longer reported

LOT, LOT_SECONDS = 5, 3.0  # answers are judged in lots (batches) of at least LOT answers and LOT_SECONDS seconds
SLOW_LOTS = 3  # this many slow lots (batches of answers) in a row cannot be chance, such as one long request
# A lot (batch of answers) is slow if it exceeds the usual time by both this factor and these seconds.
SLOW_RATIO, SLOW_GAP = 5.0, 0.15
# If a lot (batch of answers) has more than this share of fast answers, it does not count as slow. Only the mix of
# requests has changed then.
FAST_MAX = 0.25
FRESH = 60.0  # the result of the last lot (batch of answers) stays valid for this many seconds
# How fast the usual answer time adapts. After each lot (batch of answers), the usual time moves by this share towards
# the time of the lot, on a logarithmic scale. So if a backend stays ten times slower, it counts as normal again after
# about 70 lots.
LEARNS, LEARNS_SLOW = 0.02, 0.005
LONGEST_LASTS = 600.0  # seconds for which the slowest answer is remembered; long polls repeat much more often


class _Pace:
    """Compares a backend's time to the first byte with the earlier times of the same backend.

    Answers are judged in batches, called lots. The time of a lot is the geometric mean of its reports, because a few
    long requests hardly change this mean.
    """

    __slots__ = ("_answers", "_began", "_fast", "_logs", "_longest", "_lots", "_slow_lots", "latest", "usual")

    def __init__(self) -> None:
        # The sums of the lot (batch of answers) that is being collected.
        self._answers, self._fast, self._logs, self._began = 0, 0, 0.0, 0.0
        self._lots = self._slow_lots = 0
        self._longest = 0.0, 0.0  # the duration of the slowest answer, and the time at which it is forgotten
        self.latest = self.usual = INSTANT

    def add(self, times: AnswerTimes, now: float) -> None:
        if self._answers >= LOT and now >= self._began + LOT_SECONDS:
            self._judge(max(exp(self._logs / self._answers), INSTANT))
            self._answers, self._fast, self._logs = 0, 0, 0.0
        if not self._answers:
            self._began = now
        if not times.answers:
            return
        self._answers += times.answers
        self._logs += times.logs
        if not self._exceeds_usual(exp(times.logs / times.answers)):
            self._fast += times.answers
        if (mean := times.seconds / times.answers) >= self.longest(now):
            self._longest = mean, now + LONGEST_LASTS

    def _exceeds_usual(self, seconds: float) -> bool:
        return seconds > max(self.usual * SLOW_RATIO, self.usual + SLOW_GAP)

    def _judge(self, typical: float) -> None:
        slow = self._lots > 0 and self._exceeds_usual(typical) and self._fast <= FAST_MAX * self._answers
        self._slow_lots = self._slow_lots + 1 if slow else 0
        self._lots += 1
        self.latest = typical
        self.usual *= exp(log(typical / self.usual) * (LEARNS_SLOW if slow else max(1 / self._lots, LEARNS)))

    def longest(self, now: float) -> float:
        seconds, until = self._longest
        return seconds if now < until else 0.0

    def is_slow(self, now: float) -> bool:
        return self._slow_lots >= SLOW_LOTS and now < self._began + FRESH


class _Record:
    __slots__ = ("ejected", "last_outage", "outages", "pace", "results", "slowed", "unhealthy")

    def __init__(self) -> None:
        self.last_outage = self.slowed = ""
        self.results = LatestResults()
        self.ejected = self.unhealthy = False
        self.outages: deque[float] | None = None  # created at the first outage, because it takes 600 bytes
        self.pace = _Pace()


class FaultRecords:
    """The records of all slots. No I/O. Each report costs O(1)."""

    def __init__(self) -> None:
        self._records: dict[int, _Record] = {}

    def keep(self, stays: Callable[[int], bool]) -> None:
        """Forget each slot for which `stays` is false. O(records)."""
        self._records = {slot: record for slot, record in self._records.items() if stays(slot)}

    def forget(self, slot: int) -> None:
        self._records.pop(slot, None)

    def succeeded(self, slot: int, times: AnswerTimes, now: float) -> None:
        self._of(slot).pace.add(times, now)

    def results(self, slot: int) -> LatestResults:
        return self._of(slot).results

    def happened(self, slot: int, event: HealthEvent, now: float, *, expected: bool) -> None:
        """Record an event of the backend. An outage is not counted if it is `expected`, as during a drain."""
        record, kind = self._of(slot), event.kind
        was_out = record.ejected or record.unhealthy
        if kind is EventKind.SLOWED:
            record.slowed = event.evidence
        elif kind in (EventKind.EJECTED, EventKind.BECAME_UNHEALTHY):
            record.ejected |= kind is EventKind.EJECTED
            record.unhealthy |= kind is EventKind.BECAME_UNHEALTHY
            if not was_out and not expected:
                record.outages = record.outages or deque(maxlen=OUTAGES_MAX)
                record.outages.append(now)
                record.last_outage = event.evidence
        elif kind in (EventKind.RETURNED, EventKind.BECAME_HEALTHY):
            record.ejected &= kind is not EventKind.RETURNED
            record.unhealthy &= kind is not EventKind.BECAME_HEALTHY
            # From now on, a low share is caused by the slow start, not by slow answers.
            record.slowed = ""

    def has_faults(self, slot: int, now: float) -> bool:
        """Whether `faults` has more than past failures. Time alone never makes this true."""
        record = self._records.get(slot)
        if record is None:
            return False
        is_unstable = record.outages and now < record.outages[-1] + STABLE_AFTER
        return bool(is_unstable or record.results.streak.count or record.slowed or record.pace.is_slow(now))

    def is_slow(self, slot: int, now: float) -> bool:
        record = self._records.get(slot)
        return record is not None and record.pace.is_slow(now)

    def faults(self, slot: int, now: float) -> Faults:
        record = self._records.get(slot)
        if record is None:
            return NO_FAULTS
        outages, pace = record.outages, record.pace
        count = 0
        if outages and now < outages[-1] + STABLE_AFTER:
            count = sum(now < time + OUTAGES_WITHIN for time in outages)
        slow = pace.is_slow(now)
        return Faults(
            outages=count,
            last_outage=record.last_outage if count else "",
            failures_in_a_row=record.results.streak.count,
            last_failure=record.results.reason,
            failing_since=record.results.failing_since(),
            last_failure_at=record.results.last_failure_at(),
            slow_ms=round(pace.latest * 1000, 1) if slow else 0.0,
            usual_ms=round(pace.usual * 1000, 1) if slow else 0.0,
            slowed=record.slowed,
        )

    def longest_answer(self, slot: int, now: float) -> float:
        """Return the longest recent time to the first byte of a successful answer, in seconds, or 0."""
        record = self._records.get(slot)
        return 0.0 if record is None else record.pace.longest(now)

    def _of(self, slot: int) -> _Record:
        record = self._records.get(slot)
        if record is None:
            record = self._records[slot] = _Record()
        return record
