"""The backends with room are found without a look at each backend."""

import sys
from array import array
from collections.abc import Callable
from random import Random
from types import FrameType
from typing import Any

import pytest

from balancer.balancing.backend import LoadTable
from balancer.balancing.pool import PoolState, make_strategy
from balancer.balancing.room import Room
from balancer.config.model import StrategyName
from tests.support.samples.backends import make_backends

type TraceFunction = Callable[[FrameType, str, Any], object]


def rows(count: int, workers: int, value: int = 0) -> LoadTable:
    """Return a table like that of the daemon, with int64 numbers in memoryviews."""
    own, *others = [memoryview(array("q", [value] * count)) for _ in range(workers)]
    return LoadTable(own, others)  # type: ignore[arg-type]  # as SharedMemory.writable


@pytest.mark.parametrize("step", [1, 3])
@pytest.mark.parametrize("workers", [1, 3])
def test_the_set_of_backends_with_free_capacity_is_correct_after_every_change(workers: int, step: int) -> None:
    rng = Random(workers)
    loads = rows(400, workers)
    backends = make_backends([1] * 400)[::step]
    rng.shuffle(backends)
    limited = [(backend, rng.randint(1, 4)) for backend in backends]
    room = Room(loads, limited)
    for _ in range(300):
        for _ in range(rng.randint(0, 20)):
            row = rng.choice([loads.own, *loads.others])
            row[rng.randrange(400)] = rng.randint(0, 3)  # type: ignore[index]
        expected = {backend for backend, limit in limited if loads.total(backend.slot) < limit}
        assert set(room.free()) == expected


def steps(action: Callable[[], object]) -> int:
    """The number of lines that an action executes. Unlike its time, it is the same on every machine."""
    lines = 0

    def count(_frame: FrameType, event: str, _argument: object) -> TraceFunction:
        nonlocal lines
        lines += event == "line"
        return count

    before = sys.gettrace()
    sys.settrace(count)
    try:
        action()
    finally:
        sys.settrace(before)
    return lines


@pytest.mark.parametrize("name", ["round_robin", "random", "weighted", "weighted_random", "least_connections"])
def test_a_pick_does_not_check_each_backend_when_nearly_all_are_full(name: StrategyName) -> None:
    """Requests that wait cause a pick every few milliseconds, and at the end of every exchange."""
    backends = make_backends([1] * 10_000, max_connections=1)
    loads = rows(10_000, 2, value=1)
    pool = PoolState("p", make_strategy(name, loads, Random(3)), backends, loads)
    picked = []

    def pick() -> None:
        picked.append(pool.pick(now=0.0, key=None, exclude=(), rng=Random(1)))

    pick()  # the first one prepares what the next ones use
    assert steps(pick) < len(backends) / 4
    loads.own[5_000] = -1
    assert steps(pick) < len(backends) / 4
    assert picked == [None, None, backends[5_000]]
