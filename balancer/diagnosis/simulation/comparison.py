"""Compares settings on the same traffic. Each row of a comparison is one simulation, or the log itself."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from balancer.config import model
from balancer.config.model import IGNORE_WEIGHTS, StrategyName
from balancer.diagnosis.simulation.access_log import Log
from balancer.diagnosis.simulation.described_scenario import expected_requests, pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.load import Load
from balancer.diagnosis.simulation.logged_scenario import LoggedBackend, Replay
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.what_if import WhatIf, WhatIfError, listed

LOGGED: Final = "logged"
REQUESTS_MAX: Final = 2_000_000  # in one simulation, which then takes about a minute
STATES_MAX: Final = 100_000  # backends times workers; each worker keeps a state for each backend
REQUESTS_FEW: Final = 10_000  # with fewer requests, p99.9 depends on fewer than ten samples
_USEFUL: Final[tuple[StrategyName, ...]] = ("round_robin", "weighted", "least_connections", "adaptive")


class Row(NamedTuple):
    name: str
    result: Result


class Comparison:
    """The traffic of a file, and the pool that gets it.

    - `logged`: what the log shows of each backend. It is empty for a described load.
    - `notes`: remarks that are shown with the results.
    """

    def __init__(self, traffic: Load | Log, configured: model.Pool | None, deadline: float | None) -> None:
        """`configured` is the pool of a configuration. `deadline` overrides the deadline of the traffic. Raises
        LogError.
        """
        self._deadline = deadline
        self._rows: list[Row] = []
        self.logged: dict[str, LoggedBackend] = {}
        self.notes: list[str] = []
        if isinstance(traffic, Load):
            self._scenario = partial(scenario_of, traffic)
            self._requests = expected_requests(traffic)
            self.pool = pool_of(traffic)
        else:
            replay = Replay(traffic, may_wait=configured is None or configured.can_be_full)
            self._scenario = partial(replay.scenario)
            self._requests = replay.logged.requests
            self._rows.append(Row(LOGGED, replay.logged))
            self.pool = model.Pool(name=traffic.pool, backends=tuple(model.Backend(name=n) for n in replay.backends))
            self.logged = replay.backends
            self.notes += [*replay.notes, *_about_log(replay, configured)]
        if configured is not None:
            entries = {backend.name: backend for backend in configured.backends}
            backends = tuple(entries.get(backend.name, backend) for backend in self.pool.backends)
            self.pool = replace(configured, backends=backends)
            self.notes += _not_simulated(configured)

    def rows(self, strategies: Sequence[StrategyName], what_if: WhatIf, *, workers: int, seed: int) -> list[Row]:
        """Simulate each strategy with the changes. If `strategies` is empty, compare the pool's own strategy with the
        useful alternatives. If there are changes, a simulation of the unchanged pool comes first. Raises WhatIfError.
        """
        changed = what_if.applied_to(self.pool)
        if self._requests * max(what_if.rate, 1.0) > REQUESTS_MAX:
            raise WhatIfError(f"more than {REQUESTS_MAX:,} requests would arrive; use a shorter time or a lower rate")
        if workers * len(self.pool.backends) > STATES_MAX:
            raise WhatIfError(f"so many backends allow at most --workers {STATES_MAX // len(self.pool.backends)}")
        if not strategies:
            unsuited = "round_robin" if _has_weights(changed) else "weighted"
            strategies = [_strategy_name(changed), *(name for name in _USEFUL if name != unsuited)]
        if any(weight for _, weight in what_if.weights):
            ignoring = (name for name in IGNORE_WEIGHTS if name in strategies)
            self.notes += [f"the strategy {name} ignores all weights except 0" for name in ignoring]
        runs = {str(name): (replace(changed, strategy=name), what_if.rate) for name in strategies}
        if what_if != WhatIf():
            runs = {f"unchanged {_strategy_name(self.pool)}": (self.pool, 1.0), **runs}
        rows = list(self._rows)
        for name, (pool, rate) in runs.items():
            scenario = self._scenario(rate)
            scenario = replace(scenario, deadline=self._deadline or scenario.deadline)
            rows.append(Row(name, simulate(scenario, pool, workers=workers, seed=seed)))
        if not rows[-1].result.requests:
            raise WhatIfError("no request arrives; use a longer time or a higher rate")
        if rows[-1].result.requests < REQUESTS_FEW:
            self.notes.append(f"with fewer than {REQUESTS_FEW:,} requests, chance decides p99.9; try another --seed")
        return rows


def _has_weights(pool: model.Pool) -> bool:
    return len({backend.weight for backend in pool.backends}) > 1


def _strategy_name(pool: model.Pool) -> StrategyName:
    """Return the strategy that picks like the pool if it is written."""
    return "weighted" if pool.strategy == "round_robin" and _has_weights(pool) else pool.strategy


def _about_log(replay: Replay, configured: model.Pool | None) -> Iterator[str]:
    unlimited = sum(backend.capacity is None for backend in replay.backends.values())
    if unlimited:
        yield (
            f"the log shows no limit for {unlimited} of {len(replay.backends)} backends. The simulation assumes that "
            "more requests do not slow them down, so results with more load on them can be much too good"
        )
    if configured is None:
        yield "the pool has the default settings and equal weights; pass --config to use your settings"
        return
    names = {backend.name for backend in configured.backends}
    if unused := names - replay.backends.keys():
        yield f"these backends are left out, because the log has no request to them: {listed(sorted(unused))}"
    if unknown := replay.backends.keys() - names:
        yield f"these backends have the weight 1, because the pool does not list them: {listed(sorted(unknown))}"


def _not_simulated(pool: model.Pool) -> Iterator[str]:
    used = {
        "health_check": pool.health_check is not None,
        "sticky.application_cookie": pool.sticky is not None and pool.sticky.application_cookie is not None,
        "sticky.header": pool.sticky is not None and pool.sticky.header is not None,
        "fair_by": pool.fair_by is not None,
        "respect_retry_after": pool.respect_retry_after is not None,
        "hash_by": pool.hash_by != "{client}",
    }
    if any(used.values()):
        yield f"these settings of the pool are not simulated: {', '.join(key for key in used if used[key])}"
