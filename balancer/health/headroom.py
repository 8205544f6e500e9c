"""Finds out whether backends have room for the traffic that protections move to them. One worker, one pool.

Few backends have a known limit. But an overloaded backend queues its requests, so its delay grows without end. So there
are two steps. The backends are *slow* if many responses take much longer than usual, and the waiting requests will too.
A slow database has this effect as well, and then a failing backend must stay out. Slow backends are *overloaded* only
if the number of waiting requests keeps growing, or if many requests get no response.

The result is `PoolState.overloaded`, which suspends the protections in `PoolState` and `Failover`.

Invariant: a lasting change of the response time becomes the usual time, unless requests are lost at that speed.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

# The limit of the delay is RATIO times the usual time, plus GAP seconds. It must lie below the patience of clients.
RATIO: Final = 2.0
GAP: Final = 0.25
QUEUED_MAX: Final = 1.0  # seconds; a shorter wait in the queue of the pool is better than a failing backend
WAITING_MIN: Final = 5  # fewer requests may all be slow by chance
RECENT: Final = 0.5  # seconds over which the present response time is averaged, or the usual time if that is longer
# Seconds for which an overload outlasts its last sign. The time doubles if the overload returns within HOLD_MAX,
# because then the protections have probably caused it again.
HOLD, HOLD_MAX = 1.0, 16.0
SLOW_SHARE: Final = 0.5  # of the responses must take at least half of the limit; a few long polls dominate the mean
GROWTH: Final = 1.3  # of the waiting requests since the backends became slow; chance is added to this
# Seconds in which the level of waiting requests follows their number. During an overload it follows fast: if the number
# stays the same although the protections are suspended, they were not the cause.
LEVEL_FOLLOWS, LEVEL_FOLLOWS_FAST = 30.0, 2.0
LOST_MANY: Final = 0.2  # unanswered requests for each response
FADED: Final = 0.1  # less than this part of a response says nothing about the present
FIRST_ANSWERS: Final = 50  # the usual time begins as the mean of this many responses
RISES, FALLS = 120.0, 10.0  # seconds in which the usual time follows the present one
LOST_MAX: Final = 0.05  # the usual time does not rise while more than this share of the requests gets no response


class Sample(NamedTuple):
    """What happened since the last sample: `answers` responses took `seconds` in all, and `lost` attempts got none.
    `waiting` requests wait now. `latest` has the time of the last response of each backend that has answered.
    `queued` is the longest wait in the pool's own queue.
    """

    answers: float
    seconds: float
    lost: float
    waiting: float
    latest: Sequence[float] = ()
    queued: float = 0.0


class Headroom:
    __slots__ = (
        "_answers",
        "_at",
        "_hold",
        "_learned",
        "_level",
        "_lost",
        "_seconds",
        "_seen",
        "_slow",
        "_span",
        "_until",
        "_usual",
    )

    def __init__(self) -> None:
        self._at = self._until = -math.inf
        self._hold = HOLD
        self._level = 0.0  # the number of waiting requests from which growth is measured
        self._usual = 0.0
        self._learned = 0.0  # the number of responses in `_usual`, up to FIRST_ANSWERS
        # Sums in which older samples fade.
        self._answers = 0.0
        self._seconds = 0.0
        self._lost = 0.0
        self._span = 0.0
        self._seen = 0.0
        self._slow = 0.0

    def add(self, sample: Sample, now: float) -> None:
        """Declare an overload if the backends are slow and getting worse, or if requests wait long in the queue."""
        elapsed = self._record(sample, now)
        are_slow = self._are_slow(sample)
        grows = sample.waiting > GROWTH * self._level + math.sqrt(2 * self._level)
        loses_many = self._lost > LOST_MANY * max(self._answers, 5.0)
        queue_is_long = sample.queued > max(self._delay_limit(), QUEUED_MAX)
        follows = LEVEL_FOLLOWS_FAST if self.is_overloaded(now) else LEVEL_FOLLOWS
        self._level += (sample.waiting - self._level) * (elapsed / follows if are_slow else 1.0)
        if (are_slow and (grows or loses_many)) or queue_is_long:
            self._declare_overload(now)

    def _record(self, sample: Sample, now: float) -> float:
        """Return the seconds that the sample stands for."""
        recent = max(RECENT, self._usual)
        elapsed = min(now - self._at, recent)
        self._at = now
        kept = math.exp(-elapsed / recent)
        if self._answers < FADED and not self.is_overloaded(now):
            self._answers = self._seconds = 0.0
        self._answers = self._answers * kept + sample.answers
        self._seconds = self._seconds * kept + sample.seconds
        self._lost = self._lost * kept + sample.lost
        self._span = self._span * kept + elapsed
        if sample.answers:
            self._learn(sample, elapsed)
        limit = self._delay_limit()
        self._seen = self._seen * kept + len(sample.latest)
        self._slow = self._slow * kept + sum(seconds > limit / 2 for seconds in sample.latest)
        return elapsed

    def _delay_limit(self) -> float:
        return RATIO * self._usual + GAP

    def _are_slow(self, sample: Sample) -> bool:
        limit = self._delay_limit()
        are_many = self._learned >= FIRST_ANSWERS and self._slow >= SLOW_SHARE * self._seen
        were_slow = are_many and (self._seconds > limit * self._answers or self._lost > max(self._answers, 1.0))
        will_be_slow = sample.waiting * self._span > limit * self._answers  # Little's law
        return were_slow and will_be_slow and sample.waiting >= WAITING_MIN

    def _declare_overload(self, now: float) -> None:
        if now >= self._until:
            self._hold = min(2 * self._hold, HOLD_MAX) if now < self._until + HOLD_MAX else HOLD
        self._until = now + self._hold

    def skip_to(self, now: float) -> None:
        """Stands for the empty samples of a time without requests."""
        recent = max(RECENT, self._usual)
        kept = math.exp((self._at - now) / recent)
        self._at = now
        self._answers *= kept
        self._seconds *= kept
        self._lost *= kept
        self._seen *= kept
        self._slow *= kept
        self._span = self._span * kept + recent * (1.0 - kept)

    @property
    def usual(self) -> float:
        """The usual response time in seconds, or 0 before the first response."""
        return self._usual

    def is_overloaded(self, now: float) -> bool:
        return now < self._until

    def _learn(self, sample: Sample, elapsed: float) -> None:
        if self._learned < FIRST_ANSWERS:
            self._learned += sample.answers
            self._usual += (sample.seconds - self._usual * sample.answers) / self._learned
            return
        change = self._seconds / self._answers - self._usual
        if change < 0.0:
            self._usual += change * min(elapsed / FALLS, 1.0)
        elif self._lost <= LOST_MAX * self._answers:
            self._usual += min(change, self._usual + GAP) * min(elapsed / RISES, 1.0)
