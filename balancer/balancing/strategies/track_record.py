"""What one worker has learned about one backend, and the handicap that follows from it.

The handicap is a factor for the load of the backend. It is 1 for a backend that answers like the rest of its pool.
Three things raise it:
- Slowness: the last responses were clearly slower than those of the pool. A single very slow response is enough.
- An overdue request: the backend has answered nothing for longer than a request usually takes. This detects a stalled
  backend before any slow response arrives.
- Lag: the backend has been a little slower than the pool over many responses. Usually the backend is overloaded, and
  requests wait inside it. The lag grows until the backend gets only as many requests as it can handle. So the lag acts
  as a learned weight.

The slowness of a response is ln(response time / usual time of its route). With logarithms, one very long request does
not outweigh many usual ones.

Slow pages among fast pages cause all three signs at healthy backends. So the handicap is raised to the power of the
pool's `trust`. With such a mix it is close to 1, and decides only between backends with about the same load.

Invariant: each handicap ends by itself, so a backend that has recovered gets requests again.
"""

import math
from typing import Final

from balancer.balancing.strategies.rejections import Rejections, UsualRejections

SLOWNESS_MAX: Final = 3.0
"""A response counts as at most 20 times slower than the pool. Larger values would only delay the recovery."""
MEMORY: Final = 2.0
"""If the previous response is at least this many seconds old, a new response replaces the estimated slowness. Otherwise
the new response gets the weight sqrt(age / MEMORY). A Kalman filter treats a randomly drifting value in the same way.
"""
SPREAD: Final = 0.6
"""The standard deviation of the slowness that even steady backends have. With it, p99 is four times the median."""
TOLERANCE: Final = 0.5
"""A backend counts as slow only if its slowness exceeds the pool's by TOLERANCE * SPREAD, plus the error of the
estimate. So its responses must take at least 35 % longer.
"""
STEEPNESS: Final = 3.0
"""The exponent of the handicap: a backend that is twice as slow as tolerated gets the handicap 8. The handicap must
grow faster than the response time. Otherwise, in a busy pool, the high loads of the other backends would outweigh it.
"""
OVERDUE: Final = 1.4
"""A request is overdue if it takes 40 % longer than is normal for its route. "Normal" includes SPREAD."""

PAUSE_RATIO: Final = 2.0
"""A slow backend still gets single requests, with pauses in between. A pause is PAUSE_RATIO times as long as the
backend has been slow so far.
"""
PAUSE_MAX: Final = 20.0
"""The longest pause in seconds, if there is only one worker."""
OVERDUE_PAUSE: Final = 1.0
"""Seconds of the first pause after an overdue request. So one long poll keeps a backend idle for at most this time."""

LAG_STEP: Final = 0.02
"""Each response adds this fraction of its slowness to the lag. Larger steps make equal backends look unequal."""
LAG_TOLERANCE: Final = 0.015
"""The lag shrinks while a backend is less than 1.5 % slower than the pool."""
LAG_FREE: Final = 0.2
"""Lag up to this value has no effect, because even equal backends get that much lag by chance."""
LAG_MAX: Final = 5.0
"""The largest lag divides a weight by about 120."""
LAG_DOUBT: Final = 3.0
"""A configured high weight should count less if the backend lags. So LAG_DOUBT * lag is subtracted from its
`advantage`.
"""
LAG_FADES: Final = 30.0
"""Even without responses, the lag shrinks by 1 in this many seconds."""

LEVEL_ATTEMPTS: Final = 30
"""The pool's `level` is an average over about this many attempts. A longer average would react too late when the whole
pool slows down, so every backend would get lag.
"""
MIX_ATTEMPTS: Final = 1000
"""The pool's `trust` comes from about this many attempts, so it includes rare slow pages."""
DISTRUST: Final = 3.0
"""If the pool's spread is twice SPREAD, its `trust` is 1/8. The trust must fall that fast, because a request that
goes to a full backend can wait there for as long as a slow page takes.
"""
FAILURE_ATTEMPTS: Final = 100
"""The pool's share of failures is an average over about this many attempts. It must rise more slowly than the share of
one backend, because a backend that fails at once attracts most attempts.
"""
FAILURES_FREE: Final = 0.05
"""A backend counts as failing if its share of failures exceeds twice the pool's by this much. That needs at least two
failures. Slow pages do not explain failures, so a failing backend gets its whole handicap.
"""


class PoolAverage:
    """The last attempts of the whole pool. Each backend is compared with them.

    - `level`: their mean slowness. It rises if all backends become slow or fail, for example because of their database.
      Then no backend is slower than the pool.
    - `trust`: how well a response time shows the state of its backend, from 0 to 1. It falls if the spread exceeds
      SPREAD. The spread is the standard deviation of one slowness around the estimate for its backend. So slow pages
      raise it, but a backend that is always slow does not.
    - `failures`: the share of the attempts that have failed.
    - `pace`: the geometric mean of (1 + the usual response time of the route in seconds). All time constants are
      multiplied by `pace`, so they also fit backends that need a minute for each response.
    """

    __slots__ = ("_variance", "_weight", "failures", "level", "pace", "rejections", "stream_rejections", "trust")

    def __init__(self) -> None:
        self.level = 0.0
        self.trust = 1.0
        self.failures = 0.0
        self.pace = 1.0
        self.rejections = UsualRejections()
        self.stream_rejections = UsualRejections()
        self._variance = 0.0
        self._weight = 0.0

    def add(self, slowness: float, usual: float, failed: bool) -> None:
        self.level += (slowness - self.level) / LEVEL_ATTEMPTS
        self.failures += (float(failed) - self.failures) / FAILURE_ATTEMPTS
        self.pace *= math.pow((1.0 + usual) / self.pace, 1 / LEVEL_ATTEMPTS)

    def add_surprise(self, surprise: float, weight: float) -> None:
        """Add the difference between the slowness of an attempt and the estimate for its backend."""
        self._weight += weight - self._weight / MIX_ATTEMPTS
        self._variance += (surprise * surprise - self._variance) * weight / self._weight
        excess = self._variance / (SPREAD * SPREAD)
        self.trust = math.pow(excess, -DISTRUST / 2) if excess > 1.0 else 1.0


class TrackRecord:
    """All methods cost O(1). `picked_at` is the time of the last pick. The strategy sets it."""

    __slots__ = (
        "_allowed",
        "_average",
        "_failures",
        "_good_at",
        "_lag",
        "_learned_at",
        "_margin",
        "_pause",
        "_rejections",
        "_stream_rejections",
        "_waits_since",
        "_workers",
        "picked_at",
        "slowness",
    )

    def __init__(self, average: PoolAverage) -> None:
        self._average = average
        self.slowness = 0.0
        self.picked_at = -math.inf
        self._margin = 0.0  # how much slower than the pool the backend may be without a handicap
        self._lag = 0.0
        self._failures = 0.0  # the share of about the last LEVEL_ATTEMPTS attempts that have failed
        self._learned_at = -math.inf
        self._good_at = math.inf  # the last time at which the backend was not slow
        self._pause = 0.0  # the seconds between two requests if the backend is slow, else 0
        self._waits_since = math.inf  # the time of the first request since the last response
        self._allowed = 1.0  # the seconds after which this request is overdue
        self._workers = 1
        self._rejections = Rejections(average.rejections)
        self._stream_rejections = Rejections(average.stream_rejections)

    def rejections(self, of_streams: bool) -> Rejections:
        """Requests for streams count apart. They are few, and a backend that rejects them would attract them all."""
        return self._stream_rejections if of_streams else self._rejections

    def handicap(self, advantage: float, now: float) -> float:
        """Return the factor for the load of the backend. It is at least 1. `advantage` is the logarithm of the
        backend's weight divided by the smallest weight of the pool.
        """
        excess = 0.0
        if self._pause and now < max(self.picked_at, self._learned_at) + self._pause:
            excess = max(self.slowness - self._average.level - self._margin, 0.0)
        waited = now - self._waits_since
        if waited > self._allowed:
            pause = OVERDUE_PAUSE * self._average.pace + self._pause_after(self.picked_at - self._waits_since)
            if now < self.picked_at + pause:
                excess = max(excess, min(math.log(waited / self._allowed), SLOWNESS_MAX))
        exponent = STEEPNESS * excess
        if self._lag > LAG_FREE:
            lag = max(self._lag_at(now) - LAG_FREE, 0.0)
            exponent += lag + min(LAG_DOUBT * lag, advantage)
        if not exponent:
            return 1.0
        is_failing = self._failures > 2 * self._average.failures + FAILURES_FREE
        return math.exp(exponent if is_failing else exponent * self._average.trust)

    def asked(self, usual: float, now: float) -> None:
        """Note a request. `usual` is the usual time of its route in seconds, or math.inf if it is unknown.

        Only the first request after the latest response can become overdue. Older open requests do not show a stall,
        because the backend has answered since they were sent.
        """
        if self._waits_since > now:
            self._waits_since = now
            self._allowed = OVERDUE * usual * math.exp(self._average.level + SPREAD)
            self._good_at = min(self._good_at, now)

    def responded(self) -> None:
        """Note that an attempt has ended with a response or a failure. No request is overdue any more."""
        self._waits_since = math.inf

    def learn(self, slowness: float, now: float, *, usual: float, workers: int, failed: bool) -> None:
        """Add the slowness of one attempt, also to the average of the pool. `usual` is the usual time of its route.
        A failure counts as a very slow response.
        """
        # A slow attempt weighs as much as the usual attempts that fit into its time, because even rare slow pages can
        # occupy most of a backend.
        weight = math.exp(slowness) if slowness > 0.0 else 1.0
        level = self._average.level
        slowness = min(max(SLOWNESS_MAX, self.slowness) if failed else slowness, level + SLOWNESS_MAX)
        self._average.add(slowness, usual, failed)
        self._average.add_surprise(slowness - self.slowness, weight)
        self._failures += (float(failed) - self._failures) / LEVEL_ATTEMPTS
        self._workers = workers
        memory = MEMORY * self._average.pace
        if self._pause:  # the first response after a pause replaces the estimate
            memory = min(memory, self._pause)
        step = math.sqrt(min(max(now - self._learned_at, 0.0) / memory, 1.0))
        self.slowness += step * (slowness - self.slowness)
        self._margin = SPREAD * (TOLERANCE + math.sqrt(step))
        # With several workers, each worker sees only a part of the responses, so a response counts more.
        lag = self._lag_at(now) + LAG_STEP * math.sqrt(workers) * (slowness - level - LAG_TOLERANCE)
        self._lag = min(max(lag, 0.0), LAG_MAX)
        self._learned_at = now
        if self.slowness > level + self._margin:
            self._pause = self._pause_after(now - self._good_at)
        else:
            self._pause = 0.0
            self._good_at = now

    def _lag_at(self, now: float) -> float:
        return max(self._lag - (now - self._learned_at) / (LAG_FADES * self._average.pace), 0.0)

    def _pause_after(self, seconds: float) -> float:
        """Return the pause for a backend that has been slow for `seconds`.

        Each worker sends its own requests to the backend, so several workers make longer pauses.
        """
        longest = PAUSE_MAX * self._average.pace * math.sqrt(self._workers)
        return min(PAUSE_RATIO * self._workers * max(seconds, 0.0), longest)
