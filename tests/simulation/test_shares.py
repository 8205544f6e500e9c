"""The strategies give backends the shares of requests that docs/concepts/balancing.md promises, with one and several
workers.

Pools, strategies and the table of loads are real. Requests are only counted, and each takes some virtual time.
"""

from collections import Counter
from heapq import heappop, heappush
from random import Random

import pytest

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.pool import PoolState, strategy_of
from balancer.config import model
from balancer.config.model.sticky import Sticky
from tests.support.running.rows import failing
from tests.support.running.tiers import others_in_ci, scaled
from tests.support.samples.backends import make_backends
from tests.support.samples.promised_shares import CONDITIONS, STARTING, STRATEGIES, State, promised, slack

NAMES = "abcd"


class Workers:
    """Several workers with the same pool. Each has its own strategy, and counts its requests in its own row."""

    def __init__(self, strategy: str, count: int) -> None:
        self.rng = Random(4)
        self.backends = make_backends([1] * len(NAMES))
        self.rows = [[0] * len(NAMES) for _ in range(count)]
        settings = dict(STRATEGIES[strategy])
        sticky = Sticky(by=settings.pop("sticky")) if "sticky" in settings else None
        pool = model.Pool(name="p", sticky=sticky, **settings)
        self.pools = []
        for own in self.rows:
            loads = LoadTable(own)
            self.pools.append(PoolState("p", strategy_of(pool, loads, self.rng), (), loads))
        self.under_way: list[tuple[float, int, PoolState, BackendState]] = []
        self.now = 0.0
        self.number = 0

    def enter(self, state: State) -> None:
        """Put the pool into use in each worker, as the supervisor does."""
        members = self.backends[: len(state.weights)]
        for backend, (name, weight) in zip(members, state.weights.items(), strict=True):
            backend.weight = weight
            backend.eligible = name not in (state.backup, state.drained)
            backend.share = STARTING if name == state.starting else 1.0
        for pool in self.pools:
            pool.replace(members, pool.strategy)
            if not pool.loads.others:  # a worker gets the loads of other workers after it has built its first pools
                pool.loads.others = [row for row in self.rows if row is not pool.loads.own]

    def send(self, requests: int, at_once: int) -> Counter[str]:
        """Send requests to random workers, and count which backends get them."""
        served: Counter[str] = Counter()
        for _ in range(requests):
            if len(self.under_way) >= at_once:
                self.end_first()
            pool = self.rng.choice(self.pools)
            self.number += 1
            backend = pool.pick(now=self.now, key=b"%d" % self.number, exclude=(), rng=self.rng)
            assert backend is not None
            pool.loads.own[backend.slot] += 1
            heappush(self.under_way, (self.now + self.rng.uniform(0.5, 1.5), self.number, pool, backend))
            served[backend.name] += 1
        return served

    def end_first(self) -> None:
        """End the request whose time is over first."""
        self.now, _, pool, backend = heappop(self.under_way)
        pool.loads.own[backend.slot] -= 1


@pytest.mark.parametrize("strategy", [name for name in STRATEGIES if name != "sticky_cookie"])
@pytest.mark.parametrize("workers", others_in_ci([3, 1]))
@pytest.mark.parametrize("requests", [800, pytest.param(scaled(5_000), marks=pytest.mark.full)])
def test_backends_get_the_promised_shares_of_requests(requests: int, workers: int, strategy: str) -> None:
    def check(condition: str) -> None:
        for at_once in (1, 20):
            crowd = Workers(strategy, workers)
            for state in CONDITIONS[condition]:
                crowd.enter(state)
                served = crowd.send(requests, at_once)
                for name, share in promised(state).items():
                    allowed = slack(strategy, state, share, requests)
                    if share:
                        allowed += workers / requests  # the last round of picks in a worker may be incomplete
                    assert abs(served[name] / requests - share) <= allowed, (at_once, state, served)

    assert failing(check, CONDITIONS) == []
