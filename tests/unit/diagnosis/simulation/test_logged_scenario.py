"""A replayed log behaves like the backends that wrote it. The logs here come from simulated backends."""

import math
from random import Random

import pytest
from msgspec.structs import replace

from balancer.config import model
from balancer.diagnosis.simulation.access_log import read_log
from balancer.diagnosis.simulation.capacity import Capacity, Span, estimate
from balancer.diagnosis.simulation.described_load import parse_load
from balancer.diagnosis.simulation.described_scenario import pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.logged_scenario import Replay
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Scenario
from tests.support.samples.simulated_log import log_line, simulated_log

ONE = model.Pool(name="web", backends=(model.Backend(name="a"),))


def logged(text: str) -> tuple[Scenario, model.Pool, Replay]:
    load = parse_load(text.encode(), "load.yaml")
    scenario, pool = scenario_of(load, warm_up=0), replace(pool_of(load), outlier_detection=None)
    return scenario, pool, Replay(read_log(simulated_log(scenario, pool), None), may_wait=True)


def times(result: Result) -> tuple[float, float]:
    return result.percentile(0.5), result.percentile(0.95)


def test_a_log_of_overloaded_backends_predicts_the_times_of_another_strategy() -> None:
    scenario, pool, replay = logged(
        "{duration: 8s, rate: 260, backends: [{name: small, slots: 2, time: {median: 10ms, p99: 40ms}},"
        " {name: large, slots: 16, time: {median: 10ms, p99: 40ms}}]}"
    )
    assert {name: backend.capacity for name, backend in replay.backends.items()} == {
        "small": Capacity(2, is_shared=False),
        "large": None,
    }
    other = replace(pool, strategy="least_connections")
    assert times(simulate(replay.scenario(), other)) == pytest.approx(times(simulate(scenario, other)), rel=0.15)
    assert simulate(replay.scenario(), other).percentile(0.95) < 0.8 * replay.logged.percentile(0.95)


def test_a_temporary_slowdown_is_not_mistaken_for_a_capacity_limit() -> None:
    _, pool, replay = logged(
        "{duration: 6s, rate: 100, backends: {name: a, time: {median: 50ms, p99: 60ms},"
        " changes: {from: 2s, for: 2s, time: 500ms}}}"
    )
    assert replay.backends["a"].capacity is None
    result = simulate(replay.scenario(), pool)
    slow = [arrived for arrived, seconds in zip(result.arrived, result.seconds, strict=True) if seconds > 0.1]
    assert (min(slow), max(slow)) == pytest.approx((2, 4), abs=0.1)


def test_a_backend_that_shares_a_processor_is_recognized() -> None:
    rng, ends, spans, now = Random(1), [], [], 0.0
    for _ in range(600):
        now += rng.expovariate(50)
        ends = [end for end in ends if end > now]
        spans.append(Span(now, rng.lognormvariate(math.log(0.03), 0.5) * max((len(ends) + 1) / 2, 1), "all"))
        ends.append(now + spans[-1].seconds)
    assert estimate(spans) == Capacity(2, is_shared=True)


def test_a_route_keeps_its_response_time_at_a_backend_that_never_served_it() -> None:
    lines = [log_line(1, 10), log_line(2, 10), log_line(3, 300, route="report", backend="b")]
    result = simulate(Replay(read_log(lines, None), may_wait=True).scenario(), ONE)
    assert list(result.seconds) == pytest.approx([0.01, 0.01, 0.3])


def test_logged_errors_and_client_disconnects_are_replayed() -> None:
    endings = [
        {"route": "error", "status": 500},
        {"route": "left", "status": 499, "reason": "client_gone", "first_byte_ms": None},
        {"route": "cut", "reason": "upstream_truncated"},
        {"route": "missing", "status": 404},
    ]
    replay = Replay(read_log([log_line(n, 10, **ending) for n, ending in enumerate(endings)], None), may_wait=True)
    for result in (replay.logged, simulate(replay.scenario(), ONE)):
        assert (result.errors, list(result.seconds)) == (0.5, pytest.approx([math.inf, 0.01]))


def test_unexplained_time_counts_as_a_download_only_if_waiting_is_ruled_out() -> None:
    def replayed(*, may_wait: bool, **fields: int) -> tuple[float, int]:
        replay = Replay(read_log([log_line(1, 500, first_byte_ms=10, **fields)], None), may_wait=may_wait)
        return round(simulate(replay.scenario(), ONE).seconds[0], 3), len(replay.notes)

    assert replayed(may_wait=True) == (0.01, 1)
    assert replayed(may_wait=False) == (0.5, 0)
    assert replayed(may_wait=True, bytes_out=10**6) == (0.5, 0)
    assert replayed(may_wait=True, backend_ms=200) == (0.2, 1)


def test_a_load_factor_changes_the_number_of_requests_but_not_the_duration() -> None:
    replay = Replay(read_log([log_line(number / 10, 1) for number in range(400)], None), may_wait=True)
    for factor in (0.5, 2.5):
        result = simulate(replay.scenario(factor), ONE)
        assert (result.requests, max(result.arrived)) == pytest.approx((400 * factor, 40), rel=0.1)
