"""Least connections picks the same backends as a simple search, whatever happens between the picks."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.least_connections import LeastConnections
from tests.support.running.tiers import others_in_ci
from tests.support.samples.backends import make_backends


class PlainLeastConnections:
    """Checks all backends at every pick."""

    def __init__(self, backends: list[BackendState], loads: LoadTable) -> None:
        self.loads = loads
        self.order = list(backends)  # least recently picked first
        self.now = 0.0
        self.turns: dict[int, float] = {}  # for each weight, the time of its next turn
        for place, backend in enumerate(backends):
            self.turns.setdefault(backend.weight, place / len(backends) / backend.weight)

    def pick(self, exclude: set[BackendState]) -> BackendState | None:
        open_to_us = [backend for backend in self.order if backend not in exclude]
        if not open_to_us:
            return None
        turns = {weight: self.turn(weight) for weight in self.turns}
        best = min(open_to_us, key=lambda backend: self.rank(backend, turns[backend.weight]))
        self.order.remove(best)
        self.order.append(best)
        turn = self.turn(best.weight)
        self.now = max(self.now, turn)
        self.turns[best.weight] = turn + 1 / sum(each.weight for each in self.order if each.weight == best.weight)
        return best

    def rank(self, backend: BackendState, turn: float) -> tuple[float, float, int]:
        load = self.loads.total(backend.slot) / backend.weight
        return load + turn, load, list(self.turns).index(backend.weight)

    def turn(self, weight: int) -> float:
        others = [each for each in self.order if each.weight != weight]
        if not others:
            return 0.0
        load_of_others = sum(self.loads.total(each.slot) for each in others) / sum(each.weight for each in others)
        return max(self.turns[weight], self.now - min(load_of_others, 1 / min(each.weight for each in self.order)))


@pytest.mark.parametrize("count", others_in_ci([5, 40, 9, 64], 2))
@given(seed=st.integers(0, 10**6), weights_max=st.integers(1, 5), others=st.integers(0, 2))
@settings(max_examples=15, deadline=None)
def test_the_picks_equal_those_of_a_simple_search(count: int, seed: int, weights_max: int, others: int) -> None:
    rng = Random(seed)
    weights = [rng.randint(1, weights_max) for _ in range(count)]
    backends = make_backends(weights)
    rows = [[rng.randrange(3) for _ in range(count)] for _ in range(others)]
    loads = LoadTable([0] * count, rows)
    strategy = LeastConnections(loads)
    strategy.rebuild(backends, weights)
    plain = PlainLeastConnections(backends, loads)
    live: list[BackendState] = []
    for _ in range(200):
        step = rng.random()
        if step < 0.6:
            exclude = set(rng.sample(backends, rng.randint(0, count))) if rng.random() < 0.2 else set()
            backend = strategy.pick(now=1.0, key=None, exclude=exclude, rng=rng)
            assert backend is plain.pick(exclude)
            if backend is not None and rng.random() < 0.9:
                loads.own[backend.slot] += 1
                live.append(backend)
        elif step < 0.9 and live:
            backend = live.pop(rng.randrange(len(live)))
            loads.own[backend.slot] -= 1
        elif rows:
            rng.choice(rows)[rng.randrange(count)] = rng.randrange(4)
