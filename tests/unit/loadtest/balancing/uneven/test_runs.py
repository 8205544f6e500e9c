"""Runs through real proxies, and their order."""

import os
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from balancer.diagnosis.simulation.described_load import parse_load
from loadtest.balancing.uneven.contestants import CONTESTANTS
from loadtest.balancing.uneven.program import Plan, compile_load_program
from loadtest.balancing.uneven.runs import Run, measure, measure_all, shuffled_runs
from loadtest.balancing.uneven.workloads import ROUNDS, WORKLOADS, load_of
from loadtest.harness.builds import CHECKOUT
from loadtest.harness.proxies import OURS
from tests.support.real_parts.programs import require_program

LOAD = b"""
duration: 500ms
rate: 100
routes: [{name: report, share: 20%, cost: 2}]
backends:
  - {name: good, count: 2, weight: 2, max_connections: 100, time: 2ms}
"""


def check_run(contestant: str, command: tuple[str, ...], folder: Path) -> None:
    run = Run("small", contestant, 0, Plan(parse_load(LOAD, "small.yaml"), seed=1, warm_up=0.1))
    figures = measure(run, compile_load_program(folder), {CONTESTANTS[contestant].product: command})
    assert figures.requests == sum(arrival.at >= 0 for arrival in run.plan.arrivals())
    assert figures.in_time == 100
    assert figures.p50 >= 2
    assert figures.busy is not None
    assert sum(figures.shares.values()) == pytest.approx(100, abs=0.01)


@pytest.mark.ci
@pytest.mark.real_part("gcc")
@pytest.mark.parametrize("contestant", ["adaptive-hedge", "adaptive-short-queue", "adaptive-2-balancers"])
def test_the_balancer_serves_a_described_load(contestant: str, tmp_path: Path) -> None:
    assert CONTESTANTS[contestant].product == OURS
    check_run(contestant, CHECKOUT, tmp_path)


@pytest.mark.ci
@pytest.mark.real_part("gcc")
@pytest.mark.parametrize("contestant", ["nginx-least-conn", "haproxy-short-queue"])
def test_another_proxy_serves_a_described_load(contestant: str, tmp_path: Path) -> None:
    check_run(contestant, (os.fspath(require_program(CONTESTANTS[contestant].product)),), tmp_path)


def test_each_round_runs_each_contestant_once_and_has_a_different_order() -> None:
    names = WORKLOADS["w1"].contestants
    runs = shuffled_runs({"w1": load_of("w1", None)}, {"w1": names}, ROUNDS)
    orders = [tuple(run.contestant for run in runs if run.round == number) for number in range(ROUNDS)]
    assert all(sorted(order) == sorted(names) for order in orders)
    assert len(set(orders)) == ROUNDS
    assert {(run.round, run.plan.seed) for run in runs} == {(number, number) for number in range(ROUNDS)}


def test_an_overload_runs_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    active, seen = set(), []

    def note_neighbours(run: Run, *_: object) -> SimpleNamespace:
        active.add(run.contestant)
        time.sleep(0.005)  # lets a neighbour begin, if one may
        seen.append(len(active))
        active.remove(run.contestant)
        return SimpleNamespace(late_p99=0, late_p999=0)

    monkeypatch.setattr("loadtest.balancing.uneven.runs.measure", note_neighbours)
    names = WORKLOADS["w7"].contestants
    list(measure_all(shuffled_runs({"w7": load_of("w7", None)}, {"w7": names}, 1), Path(), {}, rate_max=10**6))
    assert seen == [1] * len(names)


def test_each_workload_has_known_contestants_and_over_50000_requests_in_total() -> None:
    for name, workload in WORKLOADS.items():
        requests = sum((rate.end - rate.start) * rate.per_second for rate in load_of(name, None).rates)
        assert ROUNDS * requests > 50_000, name
        assert set(workload.contestants) <= set(CONTESTANTS), name
