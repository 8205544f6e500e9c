"""Finds the number of requests that each backend of an overloaded pool should get at once.

    alarm -> floor -> search -> hold -> released
               |  ^______________|
               +-> useless

The limit begins at the floor, so that backends can finish the work whose clients have left. The search raises it fast,
until responses take too long. Afterwards it is this rate times a target time (Little's law). The target is
twice the usual response time from before the overload. So it does not drift, and several balancers agree on it.

If responses are too slow even at the floor, load is not their cause. The target rises, or the limit is useless.

Invariant: the limit changes only at the end of a round, which is long enough to show the effect of the last change.
"""

import math
from enum import Enum
from typing import Final, NamedTuple

FLOOR: Final = 1.0
TARGET_RATIO: Final = 2.0  # of the usual response time
TARGET_GAP: Final = 0.01  # seconds that are added, because shorter times are mostly noise
RAISED_RATIO: Final = 1.5  # of the response time at the floor
ROUND: Final = 0.1  # the least seconds of a round
ROUND_ATTEMPTS: Final = 20  # the least attempts of a round, unless the pool has very few places
SEARCH_MAX: Final = 4.0  # the largest growth in a round of the search
SEARCH_REACH: Final = 2 / 3  # of the patience; the most work that the search gives to a backend, at its present rate
STEP_MIN: Final = 1.1  # the smallest change, so that a limit without an effect reaches the floor or its end
STEP_MAX: Final = 2.0
FALLING: Final = 0.8  # response times that fall by this factor in a round show a backlog that shrinks
BACKLOG: Final = 3.0  # a backlog ends within this multiple of the clients' patience after the first response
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
        "_backlog_until",
        "_before",
        "_latency",
        "_round_at",
        "_searches",
        "_slow_since",
        "_target",
        "_usual_target",
        "_waited_at",
        "limit",
        "offered",
        "patience",
        "served",
    )

    def __init__(self, usual: float, patience: float, counts: Counts, now: float) -> None:
        self.patience = patience
        self.served = self.offered = 0.0
        self._usual_target = min(TARGET_RATIO * usual + TARGET_GAP, patience / 3)
        self._waited_at = now
        self._latency = 0.0  # of the last round
        self._backlog_until = now  # after a cut, the attempts of the higher limit still end, and are slow
        self._cut()
        self.begin_round(counts, now)

    def _cut(self) -> None:
        self.limit = FLOOR
        self._target = self._usual_target
        self._searches = True
        self._slow_since = math.inf  # the first response at the floor, while rounds there are too slow

    def begin_round(self, counts: Counts, now: float) -> None:
        self._before, self._round_at = counts, now

    def look(self, counts: Counts, now: float, *, backends: int, waits: bool) -> End | None:
        """`counts` are totals since any time. `waits` says whether requests wait in the queue."""
        if waits:
            self._waited_at = now
        elif now >= self._waited_at + LINGERS:
            return End.RELEASED
        elapsed = now - self._round_at
        new = Counts(*(max(total - before, 0.0) for total, before in zip(counts, self._before, strict=True)))
        enough = min(ROUND_ATTEMPTS, 2 * self.limit * backends)
        lag = 0.0 if self.limit == FLOOR else min(self._latency, self.patience)
        if elapsed < max(ROUND, lag) or new.answered + new.wasted < max(enough, 1):
            return None
        was_full = self._waited_at > self._round_at
        self.begin_round(counts, now)
        if was_full:
            self._note_rates(new, elapsed)
        # The time of wasted attempts counts too. Otherwise only the fast requests would be measured.
        latency = new.seconds / new.answered if new.answered else math.inf
        rate, fails = new.answered / elapsed / backends, new.wasted > new.answered
        end = None
        if latency <= self._target and not fails:
            self._slow_since = math.inf
            if was_full:
                self._grow(rate, latency)
        elif self.limit == FLOOR:
            end = self._slow_at_floor(latency, now, fails=fails)
        elif not fails:
            self._searches = False
            self.limit = max(min(max(rate * self._target, self.limit / STEP_MAX), self.limit / STEP_MIN), FLOOR)
        elif self._target < self.patience:
            self._cut()
            self._backlog_until = now + self.patience
        else:
            end = End.USELESS
        self._latency = latency
        return end

    def _grow(self, rate: float, latency: float) -> None:
        if self._searches:
            # Even if the backends are saturated already, they stay within a third of the patience.
            wanted = self.limit * min(max(self.patience / 3 / max(latency, 1e-6), STEP_MAX), SEARCH_MAX)
            # But `latency` may still be that of the previous limit. Then `rate` is too low, which is the safe side.
            most = rate * self.patience * SEARCH_REACH if self._target == self._usual_target else math.inf
            self.limit = min(wanted, max(most, self.limit * STEP_MIN))
        else:
            self.limit = min(max(rate * self._target, self.limit * STEP_MIN), self.limit * STEP_MAX)

    def _slow_at_floor(self, latency: float, now: float, *, fails: bool) -> End | None:
        if self._slow_since == math.inf:
            if latency < math.inf:  # without any response, the limit loses nothing
                self._slow_since = now
        elif fails:
            return End.USELESS if now >= self._slow_since + BACKLOG * self.patience else None
        elif latency >= FALLING * self._latency and now >= self._backlog_until:
            self._target, self._searches = RAISED_RATIO * latency, True
        return None

    def _note_rates(self, new: Counts, elapsed: float) -> None:
        weight = min(elapsed / RATES_FOLLOW, 1.0)
        self.offered += (new.arrived / elapsed - self.offered) * (weight if self.offered else 1.0)
        if not self._searches:
            self.served += (new.answered / elapsed - self.served) * (weight if self.served else 1.0)
