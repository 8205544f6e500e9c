"""Finds the number of requests that each backend of an overloaded pool should get at once.

    alarm -> floor -> search -> hold -> released
               ^________|________|     each state -> useless

The limit begins at the floor, so that backends can finish the work whose clients have left. The search raises it fast,
until responses take too long. Afterwards it is this rate times a target time (Little's law). The target is
twice the usual response time from before the overload. So it does not drift, and several balancers agree on it.

The limit is a guess, and must prove itself. It is useless if responses at the floor are no faster than before, if it
does not serve more requests than before, or if two searches in a row end in waste, and have wasted most of
their attempts. A search that wastes only its last attempts has merely gone too far, so the next is more careful.

Invariant: the limit changes only at the end of a round, which is long enough to show the effect of the last change.
"""

import math
from enum import Enum
from typing import Final, NamedTuple

from balancer.balancing.overload.waste import Alarm, slow_from

FLOOR: Final = 1.0
TARGET_RATIO: Final = 2.0  # of the usual response time
TARGET_GAP: Final = 0.01  # seconds that are added, because shorter times are mostly noise
RAISED_RATIO: Final = 1.5  # of the response time at the floor
ROUND: Final = 0.1  # the least seconds of a round
ROUND_ATTEMPTS: Final = 20  # the least attempts of a round, unless the pool has very few places
SEARCH_MAX: Final = 4.0  # the largest growth in a round of the search
SEARCH_REACH: Final = 2 / 3  # of the patience; the most work that the first search gives to a backend, at its rate
STEP_MIN: Final = 1.1  # the smallest change, so that a limit without an effect reaches the floor or its end
STEP_MAX: Final = 2.0
BACKLOGS_DIFFER: Final = 1 / 3  # of the time in which the first backend finishes its backlog
TRIAL: Final = 2.0  # the least seconds from the first response at the floor until the limit can be useless
LINGERS: Final = 2.0  # seconds without a waiting request after which the limit ends
RATES_FOLLOW: Final = 1.0  # seconds over which `served` and `offered` are averaged


class Counts(NamedTuple):
    """The requests under the limit, in all workers. Attempts that were `answered` or `wasted` took `seconds` in all."""

    arrived: float = 0.0
    answered: float = 0.0
    wasted: float = 0.0
    seconds: float = 0.0


class End(Enum):
    RELEASED = "released"
    USELESS = "useless"


class Controller:
    """One overload. `limit` is for a backend of average weight. `served` and `offered` are requests per second."""

    __slots__ = (
        "_alarm",
        "_before",
        "_cut_at",
        "_drained_at",
        "_first_offered",
        "_has_failed",
        "_is_proven",
        "_latency",
        "_round_at",
        "_searches",
        "_served",
        "_surplus",
        "_target",
        "_usual_target",
        "_waited_at",
        "limit",
        "offered",
        "patience",
    )

    def __init__(self, usual: float, alarm: Alarm, counts: Counts, now: float) -> None:
        self.patience = alarm.patience
        self.offered = self._first_offered = 0.0
        self._alarm = alarm
        self._usual_target = min(TARGET_RATIO * usual + TARGET_GAP, slow_from(usual, alarm.patience))
        self._waited_at = now
        self._latency = 0.0  # of the last round
        self._has_failed = False  # most attempts were wasted above the floor, and the limit has not held since
        self._surplus = 0.0  # answered minus wasted attempts, since the limit began or last held
        self._cut(now)
        self.begin_round(counts, now)

    @property
    def served(self) -> float:
        """0 until the limit has held and met its target. Before, the rate shows the limit and not the backends."""
        return self._served if self._is_proven else 0.0

    def _cut(self, now: float) -> None:
        self.limit, self._cut_at = FLOOR, now
        self._target = self._usual_target
        self._searches, self._is_proven, self._served = True, False, 0.0
        self._drained_at = math.inf  # when the backlog must be over, while rounds at the floor are too slow

    def begin_round(self, counts: Counts, now: float) -> None:
        self._before, self._round_at = counts, now

    def look(self, counts: Counts, now: float, *, backends: int, waits: bool, known_rate: float = 0.0) -> End | None:
        """`counts` are totals since any time. `waits` says whether requests wait in the queue. `known_rate` is what one
        backend served per second before the waste began.
        """
        if waits:
            self._waited_at = now
        elif now >= self._waited_at + LINGERS:
            return End.RELEASED
        elapsed = now - self._round_at
        new = Counts(*(max(total - before, 0.0) for total, before in zip(counts, self._before, strict=True)))
        if new.answered and self._drained_at == math.inf and self.limit == FLOOR:
            # One backend has finished its backlog. The longer that took, the more the others can lag.
            self._drained_at = now + max(self.patience, (now - self._cut_at) * BACKLOGS_DIFFER)
        if not self._is_round_over(new, elapsed, backends):
            return None
        was_full = self._waited_at > self._round_at
        self.begin_round(counts, now)
        self._surplus += new.answered - new.wasted
        if was_full:
            self._note_rates(new, elapsed)
        # The time of wasted attempts counts too. Otherwise only the fast requests would be measured.
        latency = self._latency = new.seconds / new.answered if new.answered else math.inf
        rate, fails = new.answered / elapsed / backends, new.wasted > new.answered
        if latency <= self._target and not fails:
            self._drained_at = math.inf
            if self._searches and self._target == self._usual_target:
                # A usual time that was learned in a backlog or a cold start is too long. The quickest round corrects
                # it. That is seldom the round at the floor, whose first responses have waited behind the backlog.
                self._target = self._usual_target = min(self._target, slow_from(latency, self.patience))
            if was_full:
                self._grow(rate, latency, known_rate)
        elif self.limit == FLOOR:
            return self._slow_at_floor(latency, now)
        elif not fails:
            self._searches = False
            self.limit = max(min(max(rate * self._target, self.limit / STEP_MAX), self.limit / STEP_MIN), FLOOR)
        elif self._has_failed and self._surplus < 0.0:
            return End.USELESS
        else:
            self._cut(now)
            self._has_failed, self._drained_at = True, now + 2 * self.patience  # the last attempts of the search end
        return self._judge()

    def _is_round_over(self, new: Counts, elapsed: float, backends: int) -> bool:
        has_enough = new.answered + new.wasted >= max(min(ROUND_ATTEMPTS, 2 * self.limit * backends), 1)
        if self.limit == FLOOR:  # slow responses are rare there, and must not prolong the trial
            return elapsed >= ROUND and (has_enough or elapsed >= self.patience)
        return has_enough and elapsed >= max(ROUND, min(self._latency, self.patience))

    def _grow(self, rate: float, latency: float, known_rate: float) -> None:
        if not self._searches:
            self._has_failed, self._is_proven = False, True
            self._surplus = 0.0
            self.limit = min(max(rate * self._target, self.limit * STEP_MIN), self.limit * STEP_MAX)
            return
        # Even if the backends are saturated already, they stay within a third of the patience.
        wanted = self.limit * min(max(self.patience / 3 / max(latency, 1e-6), STEP_MAX), SEARCH_MAX)
        if self._target == self._usual_target:
            # But `latency` may still be that of the previous limit. Then `rate` is too low, which is the safe side.
            reach = self._target if self._has_failed else self.patience * SEARCH_REACH
            wanted = min(wanted, max(rate * reach, self.limit * STEP_MIN))
            if not self._has_failed:  # the backends are as fast as ever, so they can serve what they have served
                wanted = max(wanted, known_rate * self._target)
        self.limit = wanted

    def _slow_at_floor(self, latency: float, now: float) -> End | None:
        if now < self._drained_at:  # without any response, the limit loses nothing
            return None
        if RAISED_RATIO * latency <= self._alarm.latency:
            self._target, self._searches = RAISED_RATIO * latency, True
        elif now >= self._drained_at + TRIAL - self.patience:
            return End.USELESS
        return None

    def _judge(self) -> End | None:
        """A later crowd does not raise the bar, because the backends cannot serve more of it."""
        without_limit = self._alarm.answered * min(self.offered, self._first_offered)
        return End.USELESS if 0.0 < self._served <= without_limit else None

    def _note_rates(self, new: Counts, elapsed: float) -> None:
        weight = min(elapsed / RATES_FOLLOW, 1.0)
        self.offered += (new.arrived / elapsed - self.offered) * (weight if self.offered else 1.0)
        self._first_offered = self._first_offered or self.offered
        if not self._searches:
            self._served += (new.answered / elapsed - self._served) * (weight if self._served else 1.0)
