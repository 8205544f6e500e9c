"""Tests of the rows with a limited capacity: their counts, their gates and their table."""

import sys
from dataclasses import replace

import pytest

from loadtest.harness.builds import CHECKOUT
from loadtest.harness.processes import RunError
from loadtest.resilience.capacity import side_by_side
from loadtest.resilience.capacity.backend import SLOW_PAGE, Backend
from loadtest.resilience.capacity.conditions import CONDITIONS, Condition
from loadtest.resilience.capacity.proxies import Proxy
from loadtest.resilience.capacity.run import RandomLoad, Run, count
from loadtest.resilience.capacity.table import table
from loadtest.resilience.capacity.troubles import BAD_PAGE
from loadtest.resilience.capacity.verdicts import unmet
from loadtest.resilience.steady.load import Result

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

BY_NAME = {condition.name: condition for condition in CONDITIONS}


def row(**counts: int | tuple[int, ...]) -> dict[str, list[Run]]:
    """Counts of 1,000 for each proxy. A single count stands for three equal rounds."""
    rounds = {name: (each,) * 3 if isinstance(each, int) else each for name, each in counts.items()}
    return {name: [Run(one, 1000) for one in each] for name, each in rounds.items()}


@pytest.mark.parametrize(
    ("name", "seen", "expected"),
    [
        ("rolling_restart", row(balancer=(0, 6, 900), nginx=1, haproxy=50), []),
        ("rolling_restart", row(balancer=(0, 7, 7), nginx=1, haproxy=50), ["0.6 points behind nginx"]),
        ("rolling_restart", row(balancer=(0, 0), nginx=0, haproxy=0), ["balancer has fewer than 3 rounds"]),
        ("rolling_restart", row(balancer=0, nginx=0), ["haproxy has fewer than 3 rounds"]),
        ("poison_get", row(balancer=2, nginx=6, haproxy=1), []),
        ("poison_get", row(balancer=(1, 1, 3), nginx=6, haproxy=1), ["3 backends ended, 2 are allowed"]),
        ("one_hangs", row(balancer=30, earlier=10, nginx=139, haproxy=139), []),
        (
            "one_hangs",
            row(balancer=139, earlier=10, nginx=139, haproxy=200),
            ["only the earlier build wins against nginx"],
        ),
        ("bad_posts", row(balancer=300, nginx=50, haproxy=300), ["25.0 points behind nginx"]),
        ("overload_503", row(balancer=800, earlier=810, nginx=990, haproxy=990), []),
        ("overload_limits", row(balancer=900, earlier=990, haproxy=200), ["9.0 points behind earlier"]),
    ],
)
def test_the_gates_judge_the_medians(name: str, seen: dict[str, list[Run]], expected: list[str]) -> None:
    assert unmet(BY_NAME[name], seen) == [f"{name}: {text}" for text in expected]


def test_a_disturbed_run_is_marked_and_fails_the_gate() -> None:
    seen = row(balancer=0, nginx=(1, 2), haproxy=90)
    seen["nginx"].append(Run(9, 1000, lag=1.0))
    assert unmet(BY_NAME["bad_record"], seen) == ["bad_record: a run of nginx was disturbed"]
    text = table({"bad_record": seen}, [Proxy(name) for name in seen])
    assert "| bad_record | failed requests of 1,000 | 0 | 2 (1 to 9), disturbed | 90 | tie | won |" in text


def finished(name: str, kind: str, seconds: float) -> tuple[Condition, RandomLoad]:
    """A load whose requests were all sent 10 ms late, and ended as `kind` after `seconds`."""
    load = RandomLoad(0, BY_NAME[name], seed=1)
    for due, request in zip(load.due, load.requests, strict=True):
        load.results.append(Result(request, due + 0.01, due + 0.01 + seconds, kind, 1))
    return BY_NAME[name], load


def test_each_figure_counts_only_its_own_requests() -> None:
    outage, load = finished("shared_outage", "500", 0.1)
    after = sum(due >= outage.counted_from for due in load.due)
    run = count(outage, load, backends=())
    assert (run.count, run.total, round(run.lag, 6)) == (after, after, 0.01)
    for name, left_out, kind in (("bad_record", BAD_PAGE, "503"), ("mixed_pages", SLOW_PAGE, "200")):
        condition, load = finished(name, kind, 1.0)
        others = sum(request.path != left_out for request in load.requests)
        assert count(condition, load, backends=()).count == others < len(load.requests)
    overload, load = finished("overload_queue", "200", 2.0)
    assert count(overload, load, backends=()).count == sum(due + 2.01 <= overload.seconds for due in load.due)


def test_an_export_that_fails_counts_with_the_whole_patience() -> None:
    assert count(*finished("long_export", "200", 15.2), backends=()).count == 15
    assert count(*finished("long_export", "502", 1.0), backends=()).count == BY_NAME["long_export"].bad_patience


def test_the_canary_is_the_last_backend() -> None:
    canary = Backend(0, 1, 0.0)
    canary.requests = 7
    assert count(*finished("bad_posts", "200", 0.1), [Backend(0, 1, 0.0), canary]).count == 7


@pytest.mark.parametrize(("lags", "kept"), [((1.0, 0.0), 1), ((1.0, 1.0, 1.0, 0.0), side_by_side.REPEATS)])
def test_a_disturbed_run_is_repeated_a_limited_number_of_times(
    lags: tuple[float, ...], kept: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines: list[str] = []  # each forked run sees the lines of the runs before it

    def measure(*_: object) -> Run:
        return Run(len(lines), 10, lags[len(lines)])

    monkeypatch.setattr(side_by_side, "measure", measure)
    results = side_by_side.run_all([BY_NAME["one_hangs"]], [Proxy("nginx")], 1, 2, lines.append)
    assert results == {"one_hangs": {"nginx": [Run(kept, 10, lags[kept])]}}


def test_a_build_that_does_not_start_is_reported() -> None:
    with pytest.raises(RunError, match="one_hangs, earlier: `balancer run` was not ready"):
        side_by_side.run_all([BY_NAME["one_hangs"]], [Proxy("earlier", ("false",))], 1, 1, print)


@pytest.mark.ci
@pytest.mark.real_part("nginx", "haproxy")
def test_each_proxy_runs_with_all_settings_of_the_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Run, "disturbed", False)  # the machine may be busy
    short = replace(BY_NAME["poison_get"], seconds=1, calm_seconds=0, bad_requests=(0.5,))
    short = replace(short, fallback=True, by_load=True, peers_retry=True, checks=True, short_timeout=True)
    proxies = [Proxy("balancer", CHECKOUT), Proxy("nginx"), Proxy("haproxy")]
    results = side_by_side.run_all(
        [short, replace(short, name="queue", queue=True, weights=(2,) * 6)], proxies, 1, 5, print
    )
    assert {name: set(seen) for name, seen in results.items()} == {
        "poison_get": {"balancer", "nginx", "haproxy"},
        "queue": {"balancer", "haproxy"},
    }
    assert all(runs[0].count >= 1 for seen in results.values() for runs in seen.values())
