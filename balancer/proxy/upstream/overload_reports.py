"""Reports the wasted attempts and the adaptive concurrency limit of each pool as events and metrics.

All workers see the same limit and follow its episodes. An episode lasts from the start of a limit until the pool has
had none for QUIET seconds.

Invariant: only the worker that leads the limit reports it. So each event is logged once, and the sum of a gauge over
all workers is the value of the balancer. Waste is not shared, so each worker reports its own.
"""

from collections.abc import Collection
from dataclasses import dataclass

from balancer.balancing.overload.limiter import Overload
from balancer.balancing.overload.waste import Waste
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.telemetry import events, metrics
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry

log = get_logger()

QUIET = 3.0  # seconds; a limit that returns sooner continues its episode, which bounds the rate of events
MEASURE_FOR = 1.0  # the logged rates are means over at least this many seconds, because single readings vary much
LOG_EVERY = 10.0  # seconds between two measurements in the log
WASTE_EVERY = 5.0  # seconds of waste before each report; a short pause of the backends gets none


@dataclass(slots=True)
class _Episode:
    began: float
    seen_at: float  # the last look that found a limit
    logged_at: float
    leads: bool = False  # at that look
    is_on: bool = False  # whether the latest look found a limit
    # The time with excess load since the last logged measurement, and the requests in this time.
    seconds: float = 0.0
    served: float = 0.0
    offered: float = 0.0

    def note_on(self, now: float, *, leads: bool) -> float:
        """Return the seconds for which the limit has been on since the last look."""
        elapsed = now - self.seen_at if self.is_on else 0.0
        self.seen_at, self.leads, self.is_on = now, leads, True
        return elapsed

    def note_off(self) -> None:
        self.is_on = False

    def measure(self, overload: Overload, elapsed: float, now: float) -> Overload | None:
        """Add a reading. Return it with the mean rates if a measurement is due in the log."""
        # A limit outlasts its load. The readings of that time would hide how large the load was.
        if overload.missing_backends or (overload.one_client and overload.served):
            self.seconds += elapsed
            self.served += overload.served * elapsed
            self.offered += overload.offered * elapsed
        if self.seconds < MEASURE_FOR or now < self.logged_at + LOG_EVERY:
            return None
        mean = overload._replace(served=self.served / self.seconds, offered=self.offered / self.seconds)
        self.logged_at = now
        self.seconds = self.served = self.offered = 0.0
        return mean


class OverloadReports:
    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._episodes: dict[str, _Episode] = {}  # by pool
        self._wasting: dict[str, float] = {}  # by pool: the time of the last report of waste

    def look(self, plan: PoolPlan, now: float) -> None:
        limiter = plan.state.limiter
        if self._wasting or limiter.waste.began_at is not None:
            self._look_at_waste(plan.name, limiter.waste, now)
        overload = limiter.overload
        if overload is not None:
            self._follow(plan.name, overload, now, leads=limiter.leads)
        elif self._episodes and (episode := self._episodes.get(plan.name)) is not None:
            episode.note_off()
            self._set_gauges(plan.name, None)
            if now >= episode.seen_at + QUIET:
                self._end(plan.name)

    def follows(self, pool: str) -> bool:
        """Whether a later look must still report the end of an episode."""
        return pool in self._episodes or pool in self._wasting

    def keep_only(self, pools: Collection[str]) -> None:
        """End the episodes of all other pools, because `look` is no longer called for them."""
        for pool in [pool for pool in self._episodes if pool not in pools]:
            self._set_gauges(pool, None)
            self._end(pool)
        for pool in [pool for pool in self._wasting if pool not in pools]:
            self._end_waste(pool)

    def _look_at_waste(self, pool: str, waste: Waste, now: float) -> None:
        if waste.began_at is None:
            self._end_waste(pool)
            return
        if waste.wasted_at >= self._wasting.get(pool, waste.began_at) + WASTE_EVERY:
            self._wasting[pool] = now
            log.warning(
                events.ATTEMPTS_WASTED,
                pool=pool,
                wasted_percent=round(100 * waste.share),
                duration_ms=round((now - waste.began_at) * 1000),
                patience_ms=round(waste.patience * 1000),
                usual_ms=round(waste.usual * 1000),
            )

    def _end_waste(self, pool: str) -> None:
        if self._wasting.pop(pool, None) is not None:
            log.info(events.WASTE_ENDED, pool=pool)

    def _follow(self, pool: str, overload: Overload, now: float, *, leads: bool) -> None:
        episode = self._episodes.get(pool)
        if episode is None:
            episode = self._episodes[pool] = _Episode(now, now, now - LOG_EVERY)
            if leads:
                log.warning(events.OVERLOAD_BEGAN, pool=pool, one_client=overload.one_client)
        elapsed = episode.note_on(now, leads=leads)
        self._set_gauges(pool, overload if leads else None)
        if leads:
            self._registry.cells(metrics.LIMITED_SECONDS, pool)[0] += elapsed
        mean = episode.measure(overload, elapsed, now)
        if mean is not None and leads:
            _log_measured(pool, mean)

    def _end(self, pool: str) -> None:
        episode = self._episodes.pop(pool)
        if episode.leads:
            log.info(events.OVERLOAD_ENDED, pool=pool, duration_ms=round((episode.seen_at - episode.began) * 1000))

    def _set_gauges(self, pool: str, overload: Overload | None) -> None:
        # The rates of one client do not show what the whole pool needs.
        missing = 0 if overload is None or overload.one_client else overload.missing_backends
        self._registry.cells(metrics.CONCURRENCY_LIMIT, pool)[0] = 0 if overload is None else overload.limit
        self._registry.cells(metrics.MISSING_BACKENDS, pool)[0] = missing or 0


def _log_measured(pool: str, overload: Overload) -> None:
    log.warning(
        events.OVERLOAD_MEASURED,
        pool=pool,
        limit=overload.limit,
        served_per_second=round(overload.served),
        offered_per_second=round(overload.offered),
        backends=overload.backends,
        missing_backends=overload.missing_backends,
        one_client=overload.one_client,
    )
