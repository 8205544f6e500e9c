"""Modes that only the balancer or only its peers have: who runs in them, and what they are compared with."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from loadtest.benchmarks import rows as published
from loadtest.benchmarks.parts import add_rows
from loadtest.benchmarks.records import Samples
from loadtest.harness.idle import IdleRun
from loadtest.harness.origin import Origin
from loadtest.harness.proxies import NAMES, RunningProxy, Site
from loadtest.proxy.cpu import rounds
from loadtest.proxy.cpu.gates import rule
from loadtest.proxy.cpu.rounds import Plan, Row, measure, modes
from loadtest.proxy.cpu.workloads import WORKLOADS

USUAL = {"balancer": 60, "nginx": 100, "haproxy": 50}


def measured(name: str, further: Mapping[str, int]) -> list[Row]:
    """The rows of a workload. Each costs what USUAL says, or `further` in a further mode."""
    return [
        Row(proxy, mode, idle=[IdleRun((further if mode else USUAL)[proxy], 0, 1)] * 5)
        for proxy in NAMES
        for mode in modes(WORKLOADS[name], proxy)
    ]


@pytest.mark.parametrize(
    ("name", "mode", "further"),
    [
        ("grpc", "shared", {"balancer": 40}),
        ("grpc_idle", "shared", {"balancer": 40}),
        ("get1m", "buffers", {"nginx": 30, "haproxy": 20}),
    ],
)
def test_a_further_mode_is_published_beside_the_usual_runs_of_the_others(
    name: str, mode: str, further: dict[str, int]
) -> None:
    samples = Samples()
    add_rows(samples, WORKLOADS[name], measured(name, further))
    assert samples.rows == {
        name: {proxy: [cost] * 5 for proxy, cost in USUAL.items()},
        f"{name} {mode}": {proxy: [cost] * 5 for proxy, cost in (USUAL | further).items()},
    }
    assert set(samples.rows) <= set(published.CPU | published.IDLE)


def test_the_gate_of_grpc_judges_the_default() -> None:
    [ruling] = rule({"grpc": measured("grpc", {"balancer": 40})})
    assert ruling.estimate is not None
    assert ruling.estimate.value == pytest.approx(60 / 50)


def test_large_bodies_have_a_gate_for_usual_and_for_tuned_peers() -> None:
    found = rule({"get1m": measured("get1m", {"nginx": 30, "haproxy": 40})})
    assert [ruling.estimate.value for ruling in found] == pytest.approx([60 / 50, 60 / 30])


def test_idle_streams_are_measured_at_a_proxy_in_the_mode_of_the_row(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    started = []

    @contextmanager
    def running_proxy(name: str, _site: Site, variant: str = "") -> Iterator[RunningProxy]:
        started.append((name, variant))
        yield RunningProxy(name, 0, 0, 0, 0, 0, tmp_path, None)

    monkeypatch.setattr(rounds, "running_proxy", running_proxy)
    monkeypatch.setattr(rounds, "run_idle_streams", lambda *_: IdleRun(1, 0, 1))
    site = Site(Origin((0, 0, 0), 0, (0, 0, 0)), tmp_path, tmp_path, tmp_path, None)
    measure(WORKLOADS["grpc_idle"], Plan(NAMES, 1, 1), site, lambda _text: None)
    assert started == [("balancer", ""), ("balancer", "shared"), ("nginx", ""), ("haproxy", "")]
