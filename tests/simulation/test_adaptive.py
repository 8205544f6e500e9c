"""The strategy `adaptive` keeps the promises of docs/concepts/balancing.md under load, with one and with several
workers.

Outlier detection is off, so only the strategy avoids bad backends. All simulations have fixed seeds.
"""

from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from balancer.config.model import StrategyName
from balancer.diagnosis.simulation.described_load import parse_load, read_load
from balancer.diagnosis.simulation.described_scenario import pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.load import Load
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Job
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import COMPLETED
from tests.support.running.tiers import others_in_ci

WORKLOADS = Path(__file__).parents[2] / "loadtest" / "workloads_uneven"
TIME = "time: {median: 50ms, p99: 200ms}"  # the mean is 60 ms
WORKERS = pytest.mark.parametrize("workers", others_in_ci([4, 1]))


def run(load: Load, workers: int, strategy: StrategyName = "adaptive") -> Result:
    return simulate(
        scenario_of(load), replace(pool_of(load), strategy=strategy, outlier_detection=None), workers=workers
    )


def described(backends: str, *, seconds: int, rate: int, more: str = "") -> Load:
    return parse_load(f"duration: {seconds}s\nrate: {rate}\nbackends: [{backends}]\n{more}".encode(), "load.yaml")


def with_odd_one(change: str, *, seconds: int, rate: int = 200) -> Load:
    """Return a load with four backends. One of them has the name `odd` and this change."""
    backends = f"{{name: usual, count: 3, {TIME}}}, {{name: odd, {TIME}, changes: [{{{change}}}]}}"
    return described(backends, seconds=seconds, rate=rate)


def late(result: Result, seconds: float, *, since: float = 0.0) -> int:
    """Return how many of the requests that arrived after `since` took longer than `seconds`."""
    return sum(at >= since and took > seconds for at, took in zip(result.arrived, result.seconds, strict=True))


@WORKERS
@pytest.mark.parametrize("change", ["state: paused", "time: 3s"])
def test_a_backend_that_pauses_or_becomes_slow_is_avoided_within_a_second(change: str, workers: int) -> None:
    result = run(with_odd_one(f"from: 0s, for: 5s, {change}", seconds=4), workers)
    assert late(result, 0.8, since=1.0) <= 2 * workers  # round robin: 150


@WORKERS
def test_a_backend_that_fails_at_once_attracts_no_requests(workers: int) -> None:
    result = run(with_odd_one("from: 0s, for: 8s, fails: 100%", seconds=8), workers)
    assert sum(at > 1.0 for at in result.failed_at) < 0.005 * result.requests


@WORKERS
@pytest.mark.parametrize(("rate", "slow_for", "back_after"), others_in_ci([(50, 2, 20), (2, 300, 45)], unpack=True))
def test_a_backend_is_used_again_after_it_has_recovered(
    rate: int, slow_for: int, back_after: int, workers: int
) -> None:
    change, back = f"from: 0s, for: {slow_for}s, time: 1s", slow_for + back_after
    before = run(with_odd_one(change, seconds=back, rate=rate), workers)
    after = run(with_odd_one(change, seconds=back + 400 // rate, rate=rate), workers)
    assert after.served["odd"] - before.served["odd"] > 0.18 * (after.requests - before.requests)


@WORKERS
@pytest.mark.parametrize("busy", others_in_ci([0.2, 0.6, 0.9]))
def test_equal_backends_get_equal_shares_despite_random_response_times(busy: float, workers: int) -> None:
    load = described(f"{{name: equal, count: 4, slots: 4, {TIME}}}", seconds=15, rate=round(busy * 16 / 0.06))
    result = run(load, workers)
    assert result.percentile(0.99) <= 1.05 * run(load, workers, "round_robin").percentile(0.99)
    assert min(result.served.values()) > 0.18 * result.requests


@WORKERS
def test_errors_at_all_backends_do_not_disturb_the_balance(workers: int) -> None:
    backends = f"{{name: equal, count: 4, slots: 4, {TIME}, changes: [{{from: 0s, for: 15s, fails: 30%}}]}}"
    load = described(backends, seconds=15, rate=200)
    result = run(load, workers)
    assert result.percentile(0.99) <= 1.1 * run(load, workers, "least_connections").percentile(0.99)
    assert min(result.served.values()) > 0.15 * result.requests


def test_widely_varying_response_times_of_one_route_do_not_disturb_the_balance() -> None:
    load = described("{name: equal, count: 4, slots: 4, time: {median: 50ms, p99: 1s}}", seconds=40, rate=100)
    assert run(load, 1).percentile(0.75) < 0.85 * run(load, 1, "round_robin").percentile(0.75)


class Rejecting:
    """A server that answers a `share` of the requests with 404 after a millisecond."""

    def __init__(self, make_server, share: float, timeline: Timeline, rng: Random) -> None:
        self._server = make_server(timeline, rng)
        self._share = share
        self._timeline = timeline
        self._rng = rng

    def receive(self, job: Job) -> None:
        if self._rng.random() < self._share:
            self._timeline.at(self._timeline.now + 0.001, partial(job.reply, COMPLETED), 404)
        else:
            self._server.receive(job)


def run_with_404(load: Load, workers: int, *, usual: float, odd: float) -> Result:
    scenario = scenario_of(load, warm_up=2.0)
    servers = {
        name: partial(Rejecting, make, odd if name == "odd" else usual) for name, make in scenario.servers.items()
    }
    pool = replace(pool_of(load), strategy="adaptive", outlier_detection=None)
    return simulate(replace(scenario, servers=servers), pool, workers=workers)


@WORKERS
@pytest.mark.parametrize(
    ("others", "usual", "odd"), others_in_ci([(3, 0.0, 1.0), (1, 0.0, 1.0), (1, 0.0, 0.5), (3, 0.3, 0.8)], unpack=True)
)
def test_quick_rejections_attract_no_requests(others: int, usual: float, odd: float, workers: int) -> None:
    load = described(f"{{name: usual, count: {others}, {TIME}}}, {{name: odd, {TIME}}}", seconds=5, rate=200)
    result = run_with_404(load, workers, usual=usual, odd=odd)
    assert result.served["odd"] / result.requests <= 1 / (others + 1) + 0.01


@pytest.mark.parametrize("share", others_in_ci([0.3, 0.8]))
def test_a_slow_backend_is_avoided_despite_rejections_at_all_backends(share: float) -> None:
    result = run_with_404(with_odd_one("from: 0s, for: 9s, time: 3s", seconds=8), 1, usual=share, odd=share)
    assert late(result, 0.8, since=1.0) <= 5


class Mix(NamedTuple):
    """Pages of 30 ms, and a `share` of pages that take `cost` times as long. Each backend has 3 slots. `odd` describes
    the last backend.
    """

    share: float = 0.1
    cost: int = 33
    busy: float = 0.6
    backends: int = 4
    workers: int = 1
    odd: str = "time: 30ms"

    def run(self, strategy: StrategyName) -> tuple[float, float]:
        """Return the percentage of the fast pages that took over 300 ms, and that of all requests that failed."""
        rate = round(self.busy * self.backends * 3 / (0.03 * (1 - self.share + self.share * self.cost)))
        backends = (
            f"{{name: usual, count: {self.backends - 1}, slots: 3, time: 30ms}}, {{name: odd, slots: 3, {self.odd}}}"
        )
        slow = f"routes: [{{name: slow, share: {100 * self.share:g}%, cost: {self.cost}}}]"
        load = described(backends, seconds=8000 // rate, rate=rate, more=slow)
        scenario = scenario_of(load, warm_up=0.0)
        requests = [replace(each, route="all", target=b"/") for each in scenario.requests(Random(1))]
        pool = replace(pool_of(load), strategy=strategy, outlier_detection=None)
        result = simulate(replace(scenario, requests=lambda _: requests), pool, workers=self.workers)
        fast = {each.time for each in requests if each.cost == 1.0}
        waited = sum(at in fast and took > 0.3 for at, took in zip(result.arrived, result.seconds, strict=True))
        return 100 * waited / len(fast), 100 * result.errors


MIXES = {
    "60 % busy": Mix(),
    "40 % busy": Mix(busy=0.4),
    "one slower backend": Mix(busy=0.5, odd="time: 120ms"),
    "rare slow pages": Mix(share=0.01, cost=100),
    "many slow pages": Mix(share=0.3),
    "4 workers": Mix(workers=4),
    "48 backends": Mix(busy=0.75, backends=48),
}


@pytest.mark.parametrize("name", others_in_ci(MIXES))
def test_slow_pages_delay_as_few_fast_pages_of_their_route_as_with_least_connections(name: str) -> None:
    ours, theirs = MIXES[name].run("adaptive")[0], MIXES[name].run("least_connections")[0]
    print(f"{name}: {ours:.1f} % with adaptive, {theirs:.1f} % with least_connections")
    assert ours <= 1.2 * theirs + 0.2


@pytest.mark.parametrize(
    ("backends", "fails", "errors_max"), others_in_ci([(2, 100, 1.0), (4, 100, 0.5), (4, 10, 1.8)], unpack=True)
)
def test_a_failing_backend_is_avoided_despite_slow_pages(backends: int, fails: int, errors_max: float) -> None:
    mix = Mix(busy=0.25, backends=backends, odd=f"time: 30ms, changes: [{{from: 0s, for: 1h, fails: {fails}%}}]")
    assert mix.run("adaptive")[1] < errors_max


def test_a_small_backend_gets_only_as_many_requests_as_it_can_handle() -> None:
    load = described(f"{{name: small, slots: 2, {TIME}}}, {{name: large, slots: 30, {TIME}}}", seconds=10, rate=300)
    assert late(run(load, 1), 0.25) < 0.2 * late(run(load, 1, "least_connections"), 0.25)


@pytest.mark.full
@WORKERS
def test_slow_backends_get_less_than_a_thousandth_of_the_requests(workers: int) -> None:
    result = run(read_load(WORKLOADS / "w2.yaml"), workers)
    assert result.served["slow-1"] + result.served["slow-2"] < 0.0006 * result.requests


@pytest.mark.full
@WORKERS
def test_almost_all_requests_are_in_time_while_a_backend_is_slow(workers: int) -> None:
    assert run(read_load(WORKLOADS / "w1.yaml"), workers).in_time >= 0.999


@pytest.mark.full
@WORKERS
def test_wrong_weights_raise_p99_by_at_most_a_tenth(workers: int) -> None:
    right, wrong = (run(read_load(WORKLOADS / name), workers) for name in ("w9.yaml", "w9-wrong.yaml"))
    assert wrong.percentile(0.99) <= 1.1 * right.percentile(0.99)
