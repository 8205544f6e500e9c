"""Weights in a pool with and without a written strategy."""

import pytest

from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site


def test_weights_of_the_file_count_without_a_strategy(virtual: VirtualDaemon) -> None:
    virtual.start("pools: {app: {backends: [{address: 10.0.0.1:80, weight: 90}, {address: 10.0.0.2:80, weight: 10}]}}")
    virtual.traffic(20, 1)
    assert [len(backend.requests) for backend in virtual.backends()] == [18, 2]


def test_a_live_weight_also_counts_if_round_robin_is_written(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2)
    assert "notes" not in site.change("a", weight=9)
    assert site.answers(10) == {"a": 9, "b": 1}
    site.reload(2, "strategy: round_robin")
    assert site.answers(10) == {"a": 9, "b": 1}
    site.change("a", weight="file")
    assert site.answers(10) == {"a": 5, "b": 5}


def test_a_live_weight_counts_with_random(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "strategy: random")
    assert "notes" not in site.change("a", weight=99)
    assert site.answers(100)["a"] >= 90


def test_a_weight_without_an_effect_gets_a_note(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "strategy: first")
    assert "first, ignores all weights except 0, so this weight has no effect" in site.change("a", weight=9)["notes"][0]
    assert "notes" not in site.change("a", weight=0)


@pytest.mark.parametrize("strategy", ["round_robin", "random", "first"])
@pytest.mark.parametrize(
    ("first", "second"),
    [("weight: 5", "weight: 5"), ("weight: 5", "weight: 0"), ("weight: 5", "backup: true")],
)
def test_weights_that_divide_no_traffic_unequally_are_accepted(
    virtual: VirtualDaemon, strategy: str, first: str, second: str
) -> None:
    backends = f"[{{address: 10.0.0.1:80, {first}}}, {{address: 10.0.0.2:80, {second}}}]"
    virtual.start(f"pools: {{app: {{strategy: {strategy}, backends: {backends}}}}}")
    assert virtual.ask("/").status == 200
