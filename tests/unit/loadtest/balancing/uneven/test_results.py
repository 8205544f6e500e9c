"""How the results of requests are turned into figures and pass/fail gates."""

import os
import time
from dataclasses import replace
from pathlib import Path
from threading import Event

import pytest
from click.testing import CliRunner

from balancer.diagnosis.simulation.described_load import parse_load
from loadtest.balancing import predictions
from loadtest.balancing.uneven.command import main
from loadtest.balancing.uneven.figures import Figures, figures_of
from loadtest.balancing.uneven.gates import rulings
from loadtest.balancing.uneven.program import Arrival, Ending
from loadtest.balancing.uneven.results import Results, read_results, write_results
from loadtest.balancing.uneven.runs import is_disturbed
from loadtest.balancing.uneven.saturation import watch_busiest_thread
from loadtest.balancing.uneven.tables import workload_tables

LOAD = parse_load(
    b"""
duration: 10s
rate: 10
deadline: 1s
backends: [{name: only, time: 10ms, changes: [{from: 2s, for: 3s, fails: 50%}]}]
""",
    "load.yaml",
)
GOOD = Ending(late=0.0, took=0.02, status=200, attempts=1, backend=0)
FAILED = GOOD._replace(took=0.001, status=500)


def figures(endings: dict[float, Ending]) -> Figures:
    return figures_of(LOAD, [Arrival(at, LOAD.routes[0], 0.0) for at in endings], list(endings.values()))


def results(workload: str, p999: dict[str, float], requests: int = 20_000) -> Results:
    made = Results({})
    for number in range(3):
        for name, value in p999.items():
            made.add(workload, name, number, replace(figures({0: GOOD}), p999=value, requests=requests))
    return made


def test_a_fast_error_counts_as_if_it_had_taken_the_whole_deadline() -> None:
    found = figures({0: GOOD, 1: GOOD, 6: GOOD, 7: FAILED})
    assert (found.in_time, found.p50, found.p99, found.work_p99) == (75, 20, 1000, 10)


def test_the_warm_up_does_not_count() -> None:
    assert figures({-1: FAILED, 0: GOOD}) == figures({0: GOOD})


def test_errors_during_a_fault_count_except_in_its_first_second() -> None:
    assert figures({2.5: FAILED, 3: FAILED, 3.5: GOOD, 4: GOOD, 4.5: GOOD, 5: FAILED}).failed_in_fault == 25


def test_a_run_counts_as_disturbed_if_the_client_sends_requests_too_late() -> None:
    assert not is_disturbed(figures({0: GOOD}))
    assert is_disturbed(figures({0: GOOD._replace(late=0.05)}))


def test_the_table_says_that_a_proxy_was_saturated() -> None:
    found = Results({})
    found.add("w7", "adaptive", 0, replace(figures({0: GOOD}), busy=99.0))
    found.add("w7", "envoy-concurrency", 0, replace(figures({0: GOOD}), busy=40.0))
    marked = [line for line in workload_tables(found).splitlines() if "saturated" in line]
    assert [("`adaptive`" in line, "99 (saturated)" in line) for line in marked] == [(True, True)]


def test_a_prediction_fails_if_only_the_attempts_differ(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    predicted = {"p50": [20.0], "p99": [20.0], "in_time": [100.0], "attempts": [1.0]}
    monkeypatch.setattr(predictions, "simulated", lambda *_: predicted)
    assert predictions.compare("w7", "adaptive", {0: figures({0: GOOD})})
    assert not predictions.compare("w7", "adaptive", {0: replace(figures({0: GOOD}), attempts=0.16, busy=99.0)})
    assert ["(saturated)" in line for line in capsys.readouterr().out.splitlines()] == [False, True]


def test_a_thread_that_computes_counts_as_busy() -> None:
    class DoneAfterWork(Event):
        def wait(self, timeout: float | None = None) -> bool:
            was_set, until = self.is_set(), time.thread_time() + 0.02
            while time.thread_time() < until:
                self.set()
            return was_set

    assert 0 < watch_busiest_thread([os.getpid()], DoneAfterWork()) <= 100


def test_a_pass_criterion_compares_the_balancer_with_the_best_other_proxy() -> None:
    measured = {"adaptive": 60, "round_robin": 30, "nginx-least-time": 120, "haproxy-leastconn": 800}
    (ruling,) = rulings(results("w2", measured))
    assert (ruling.base, ruling.met, ruling.certain) == ("nginx-least-time", False, True)
    assert (ruling.measured.value, ruling.floor) == pytest.approx((60 / 120, 10 / 120))


def test_hedging_is_compared_with_peers_that_hedge_and_with_peers_that_do_not() -> None:
    ruled = rulings(results("w4", {"adaptive-hedge": 60, "envoy-hedge": 60, "haproxy-leastconn": 300}))
    assert [(ruling.base, ruling.met) for ruling in ruled] == [("envoy-hedge", False), ("haproxy-leastconn", True)]


@pytest.mark.parametrize(("ours", "requests", "status"), [(60, 20_000, 0), (200, 20_000, 1), (60, 1_000, 1)])
def test_a_pass_criterion_is_met_only_if_the_run_has_enough_requests(
    ours: float, requests: int, status: int, tmp_path: Path
) -> None:
    write_results(results("w2", {"adaptive": ours, "haproxy-leastconn": 800}, requests), tmp_path / "stored.json")
    done = CliRunner().invoke(main, ["--stored", str(tmp_path / "stored.json"), "--gates"])
    assert done.exit_code == status
    assert "p99.9 of `adaptive`, to the best peer (`haproxy-leastconn`)" in done.output


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--contestant", "traefik"], "'traefik' is unknown; choose from round_robin"),
        (["w1", "--contestant", "envoy-hedge", "--envoy", "/missing"], "/missing is not installed; name it with"),
        (["--resume"], "name their file with --json"),
        (["--stored", __file__], "has no results of this command"),
    ],
)
def test_a_wrong_option_gets_advice(arguments: list[str], message: str) -> None:
    done = CliRunner().invoke(main, arguments)
    assert done.exit_code != 0
    assert message in done.output


@pytest.mark.ci
@pytest.mark.real_part("gcc")
def test_a_resumed_measurement_repeats_no_run(tmp_path: Path) -> None:
    stored = results("w2", {"adaptive": 60})
    write_results(stored, tmp_path / "stored.json")
    arguments = ["w2", "--contestant", "adaptive", "--json", str(tmp_path / "stored.json"), "--resume"]
    assert CliRunner().invoke(main, arguments).exit_code == 0
    assert read_results(tmp_path / "stored.json") == stored
