"""The cache of two workers agrees with a model of RFC 9111 in random histories."""

import asyncio
from collections import Counter

import pytest

from balancer.config.load import load
from tests.fuzz.cache_histories import CONFIG, History
from tests.fuzz.cache_world import MovedLoop, World
from tests.support.running.tiers import others_in_ci, scaled

KINDS = {"own", "validated", "fresh", "stale", "stale on error", "collapsed", "promised", "status 206", "status 304"}
FULL = [pytest.param(first, 2500, marks=pytest.mark.full) for first in range(0, scaled(2500), 2500)]


async def compare(loop: MovedLoop, seeds: range) -> Counter[str]:
    world = World(loop, load(CONFIG, "histories.yaml", {}).config)
    seen: Counter[str] = Counter()
    for seed in seeds:
        history = History(world, seed, seen)
        try:
            await history.run()
        except AssertionError as error:
            error.add_note("\n".join([f"seed {seed}", *map(repr, history.log)]))
            raise
    await world.close()
    return seen


@pytest.mark.parametrize(("first", "count"), [*others_in_ci([(0, 100), (100, 300)], unpack=True), *FULL])
def test_the_cache_agrees_with_the_model(monkeypatch: pytest.MonkeyPatch, first: int, count: int) -> None:
    loop = MovedLoop()
    loop.replace_clocks(monkeypatch)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        seen = runner.run(compare(loop, range(first, first + count)))
    print(dict(seen))
    assert seen.keys() >= KINDS
