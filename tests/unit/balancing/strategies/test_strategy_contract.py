"""What retries, hedging, ejection and drains need from each strategy in the product's list."""

from collections import Counter
from collections.abc import Collection
from random import Random

import pytest

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import STRATEGIES, PoolState
from balancer.balancing.strategies.default_rotation import DefaultRotation
from balancer.balancing.strategies.strategy import NamedStrategy
from balancer.errors import COMPLETED
from tests.support.samples.backends import make_backends, make_loads

IN_FLIGHT = 8

each_strategy = pytest.mark.parametrize("kind", STRATEGIES.values(), ids=list(STRATEGIES))
each_size = pytest.mark.parametrize("size", [1, 2, 5, 100])  # some strategies work differently in large pools


class Traffic:
    """A pool and its attempts. At most IN_FLIGHT attempts stay in flight, and half of them have a key."""

    def __init__(self, kind: type[NamedStrategy], weights: list[int]) -> None:
        self.rng = Random(1)
        self.backends = make_backends(weights)
        self.loads = make_loads(len(weights))
        self.strategy = kind.create(self.loads, self.rng)
        self.pool = PoolState("p", self.strategy, self.backends, self.loads)
        self.now = 0.0
        self._in_flight: list[BackendState] = []

    def attempt(self, exclude: Collection[BackendState] = ()) -> BackendState | None:
        self.now += 0.001
        key = self.rng.choice([None, self.rng.randbytes(4)])
        backend = self.strategy.pick(now=self.now, key=key, exclude=exclude, rng=self.rng)
        if backend is not None:
            self._start(backend)
        if len(self._in_flight) > IN_FLIGHT:
            self._finish(self._in_flight.pop(0))
        return backend

    def subset(self) -> list[BackendState]:
        """Draw some backends. None, all, and all but one are frequent."""
        size = len(self.backends)
        count = self.rng.choice([0, 1, size - 1, size, self.rng.randint(0, size)])
        return self.rng.sample(self.backends, count)

    def _start(self, backend: BackendState) -> None:
        self._in_flight.append(backend)
        self.loads.own[backend.slot] += 1

    def _finish(self, backend: BackendState) -> None:
        self.loads.own[backend.slot] -= 1
        if self.pool.on_finished is not None:
            self.pool.on_finished(backend, COMPLETED, 0.01, 0.01, self.now)


def uneven(size: int) -> list[int]:
    return [1 + slot % 3 for slot in range(size)]


@each_strategy
@each_size
def test_a_pick_skips_excluded_backends_and_fails_only_if_none_is_left(kind: type[NamedStrategy], size: int) -> None:
    traffic = Traffic(kind, uneven(size))
    for collection in (tuple, list, set) * 30:
        exclude = collection(traffic.subset())
        allowed = set(traffic.backends).difference(exclude)
        assert traffic.attempt(exclude) in (allowed or {None})


@each_strategy
@each_size
def test_a_rebuild_applies_at_once_while_attempts_are_in_flight(kind: type[NamedStrategy], size: int) -> None:
    """A retry also excludes backends that are no longer eligible."""
    traffic = Traffic(kind, uneven(size))
    for _ in range(30):
        eligible = traffic.subset()
        traffic.strategy.rebuild(eligible, [backend.weight for backend in eligible])
        for exclude in ((), traffic.subset()):
            allowed = set(eligible).difference(exclude)
            assert traffic.attempt(exclude) in (allowed or {None})


@each_strategy
def test_weights_change_the_shares_exactly_if_the_strategy_says_so(kind: type[NamedStrategy]) -> None:
    def picks_of_first(weights: list[int]) -> int:
        traffic = Traffic(kind, weights)
        return sum(traffic.attempt() is traffic.backends[0] for _ in range(200))

    heavy = picks_of_first([4, 1])
    light = picks_of_first([1, 4])
    if kind.honours_weights:
        assert heavy > 2 * light
    else:
        assert heavy == light


@each_strategy
@each_size
def test_the_same_inputs_give_the_same_picks(kind: type[NamedStrategy], size: int) -> None:
    """Simulations must repeat."""
    reference = Traffic(kind, uneven(size))
    traffic = Traffic(kind, uneven(size))
    for _ in range(50):
        assert traffic.attempt().name == reference.attempt().name


@each_strategy
def test_hedged_copies_do_not_send_all_new_requests_to_the_slow_backend(kind: type[NamedStrategy]) -> None:
    traffic = Traffic(kind, [1, 1])
    fast, slow = traffic.backends
    picks: Counter[BackendState | None] = Counter()
    for _ in range(200):
        backend = traffic.attempt()
        picks[backend] += 1
        if backend is slow:
            assert traffic.pool.pick_for_copy(now=traffic.now, key=None, exclude={slow}, rng=traffic.rng) is fast
    assert picks[fast] > 60, "set `rotates`"


def test_a_strategy_that_ignores_exclude_breaks_the_contract() -> None:
    class IgnoresExclude(DefaultRotation):
        @staticmethod
        def create(loads: object, rng: Random) -> DefaultRotation:
            return IgnoresExclude(0.0)

        def pick(self, now: float, key: bytes | None, exclude: object, rng: Random) -> BackendState | None:
            return super().pick(now, key, (), rng)

    with pytest.raises(AssertionError):
        test_a_pick_skips_excluded_backends_and_fails_only_if_none_is_left(IgnoresExclude, 5)


def test_a_rotation_that_is_not_declared_breaks_the_contract(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DefaultRotation, "rotates", False)
    with pytest.raises(AssertionError, match="set `rotates`"):
        test_hedged_copies_do_not_send_all_new_requests_to_the_slow_backend(DefaultRotation)
