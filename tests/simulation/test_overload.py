"""The short form of `python -m loadtest concurrency`."""

from random import Random

import pytest
from msgspec.structs import replace

from balancer.diagnosis.simulation.described_load import parse_load
from balancer.diagnosis.simulation.described_scenario import pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from loadtest.resilience.concurrency import HARMLESS, LONG, LOSS_MAX, OVERLOADS, START, in_time
from tests.support.running.tiers import others_in_ci

SMALL = ("pause of a slow site", "slow dependency", "slow page", "creeping dependency")


@pytest.mark.ci
@pytest.mark.parametrize("workers", [1, 4])
def test_an_overloaded_pool_serves_nearly_what_it_can(workers):
    workload = OVERLOADS["w7"]._replace(lasts=5)
    result = workload.run(workers=workers)
    assert in_time(result, START + 2, START + 5) > 31  # a third is possible
    assert in_time(result, START + 5.5, START + 10) == 100
    assert result.limited_s < 5 + 4
    assert 14 <= result.overload.missing_backends <= 22  # 16 are missing


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.ci if name in ("late", "too late", "impatient") else pytest.mark.full)
        for name in HARMLESS
        if name not in SMALL
    ],
)
def test_the_limit_does_no_harm_without_an_overload(name):
    result = HARMLESS[name].run()
    plain = HARMLESS[name].run(limits=False) if result.limited_s else result
    assert 100 * result.in_time >= 100 * plain.in_time - LOSS_MAX


@pytest.mark.parametrize("workers", others_in_ci([1, 2]))
@pytest.mark.parametrize("name", others_in_ci(SMALL[:3]))
def test_a_pause_or_a_slow_dependency_gets_no_limit(name, workers):
    assert HARMLESS[name].run(workers=workers).limited_s == 0


def test_a_dependency_that_looks_like_a_backlog_gets_only_a_short_trial():
    result = HARMLESS["creeping dependency"]._replace(onset=3).run()
    assert 0 < result.limited_s < 6
    assert (result.errors, result.overload.missing_backends) == (0, None)


@pytest.mark.parametrize(
    ("name", "least"), others_in_ci([("small crowd", 15), ("some are patient", 45), ("slow crowd", 40)], unpack=True)
)
def test_a_small_site_serves_most_of_what_it_can(name, least):
    workload = OVERLOADS[name]._replace(lasts=30, after=0)
    assert in_time(workload.run(workers=2), START + 20, START + 30) > least


@pytest.mark.parametrize("seed", others_in_ci([0, 3, 4]))
def test_the_limit_stays_after_a_cold_start_at_backends_whose_speed_varies(seed):
    """The slow first responses become the usual time, so the search aims too high."""
    rng = Random(seed)
    changes = ["{from: 0s, for: 1s, time: 300ms, slots: 99}"]
    for start in range(2000, 10_000, 250):
        changes.append(f"{{from: {start}ms, for: 250ms, time: {round(25 * rng.uniform(0.7, 2))}ms}}")
    text = f"""
        duration: 10s
        rate: 80
        deadline: 500ms
        rates: [{{from: 2s, for: 8s, rate: 400}}]
        backends: [{{name: a, count: 2, slots: 2, time: 25ms, changes: [{", ".join(changes)}]}}]
    """
    load = parse_load(text.encode(), "workload")
    pool = replace(pool_of(load), strategy="adaptive", adaptive_concurrency=True)
    result = simulate(scenario_of(load, warm_up=0.0), pool, workers=2, seed=seed)
    assert in_time(result, 8, 10) > 20  # about 30 is possible


@pytest.mark.full(small="test_an_overloaded_pool_serves_nearly_what_it_can")
def test_the_limit_does_not_drift_in_ten_minutes():
    result, end = LONG.run(), START + LONG.lasts
    assert in_time(result, end - 60, end) >= in_time(result, START, START + 60) > 30
    assert result.limited_s < LONG.lasts + 4


@pytest.mark.full
def test_the_limit_holds_for_clients_that_wait_as_long_as_a_long_poll():
    workload = OVERLOADS["patient"]
    assert in_time(workload.run(), 100, workload.lasts) > 40  # about 45 is possible
