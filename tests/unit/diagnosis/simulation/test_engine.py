"""The simulated balancer reacts to slow, full and failing backends as the daemon does."""

import math
from statistics import fmean
from typing import Any

import pytest
from msgspec.structs import replace

from balancer.config import model
from balancer.daemon.health import health_checks
from balancer.diagnosis.simulation import described_scenario, supervisor
from balancer.diagnosis.simulation.described_load import parse_load
from balancer.diagnosis.simulation.described_scenario import pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Request

GOOD = "{name: good, count: 3, time: 10ms}"


def run(
    backends: str, load: str = "duration: 4s, rate: 200", *, workers: int = 1, seed: int = 1, **pool: Any
) -> Result:
    described = parse_load(f"{{{load}, backends: [{backends}]}}".encode(), "load.yaml")
    return simulate(scenario_of(described, warm_up=1), replace(pool_of(described), **pool), workers=workers, seed=seed)


def bad(change: str) -> str:
    return f"{GOOD}, {{name: bad, time: 10ms, changes: {{{change}}}}}"


def test_a_backend_with_one_slot_has_the_mean_wait_that_queueing_theory_predicts() -> None:
    """The service time is constant, and the load is 50 %. So the mean wait is half of the service time."""
    result = run("{name: a, slots: 1, time: 1ms}", "duration: 20s, rate: 500")
    assert fmean(result.seconds) == pytest.approx(0.0015, rel=0.03)


def test_the_same_seed_gives_the_same_requests_for_all_strategies() -> None:
    backends = "{name: a, count: 3, time: {median: 10ms, p99: 40ms}}"
    first, other = run(backends, workers=2), run(backends, strategy="least_connections")
    assert first.served == run(backends, workers=2).served
    assert sorted(first.seconds) == sorted(other.seconds) != sorted(run(backends, seed=2).seconds)


def test_a_pause_delays_running_and_new_requests_until_its_end() -> None:
    result = run("{name: a, time: 100ms, changes: {from: 1s, for: 500ms, state: paused}}")
    for arrived, seconds in zip(result.arrived, result.seconds, strict=True):
        assert seconds == pytest.approx(0.6 if 0.9 < arrived < 1 else 1.6 - arrived if 1 <= arrived < 1.5 else 0.1)


def test_requests_to_a_backend_that_is_down_are_retried_until_its_ejection() -> None:
    result = run(bad("from: 1s, for: 3s, state: down"), workers=2)
    assert result.in_time == 1
    assert 5 <= result.attempts - result.requests <= 10
    assert run(bad("from: 1s, for: 3s, state: down"), retry=None, outlier_detection=None).errors > 0.15


def test_an_ejected_backend_returns_after_a_trial() -> None:
    def served(seconds: int) -> int:
        return run(bad(f"for: {seconds}s, fails: 100%"), "duration: 25s, rate: 50").served["bad"]

    assert served(25) < 10
    assert served(2) > 100


def test_a_silent_backend_gets_only_trials() -> None:
    def late(**pool: Any) -> int:
        return run(bad("for: 4s, state: paused"), "duration: 3s, rate: 200, deadline: 1s", **pool).seconds.count(
            math.inf
        )

    assert late() < 20
    assert late(outlier_detection=None) > 120


def test_a_slow_backend_loses_most_of_its_weight() -> None:
    detection = model.OutlierDetection(latency=True)
    result = run(f"{GOOD}, {{name: slow, time: 90ms}}", "duration: 15s, rate: 100", outlier_detection=detection)
    assert result.served["slow"] < result.served["good-1"] / 2


def test_a_timeout_leads_to_a_retry_at_another_backend() -> None:
    result = run(bad("for: 4s, state: paused"), timeouts=model.PoolTimeouts(first_byte=0.2))
    assert (result.in_time, max(result.seconds)) == (1, pytest.approx(0.21))


def test_a_copy_answers_in_place_of_a_paused_backend() -> None:
    result = run(bad("from: 1s, for: 1s, state: paused"), hedge=0.03)
    assert max(result.seconds) == pytest.approx(0.04)
    assert result.requests < result.attempts < result.requests + 20


def test_workers_share_one_connection_limit_and_serve_in_the_order_of_arrival() -> None:
    result = run("{name: a, max_connections: 2, time: 20ms}", workers=4, queue_timeout=0.5)
    assert len(result.seconds) == pytest.approx(4 * 100, abs=5)
    assert list(result.arrived) == sorted(result.arrived)
    assert max(result.seconds) < 0.53
    assert result.errors > 0.4


def test_a_pool_without_a_queue_refuses_requests_while_it_is_full() -> None:
    result = run("{name: a, max_connections: 1, time: 5ms}", queue_timeout=None)
    assert (max(result.seconds), result.errors) == (pytest.approx(0.005), pytest.approx(0.5, abs=0.05))


def test_an_overloaded_pool_serves_the_clients_that_still_wait() -> None:
    result = run("{name: a, max_connections: 2, slots: 2, time: 20ms}", "duration: 4s, rate: 200, deadline: 200ms")
    assert result.in_time > 0.4


def test_a_backup_serves_while_the_other_backends_are_down() -> None:
    load = parse_load(f"{{duration: 2s, rate: 100, backends: [{bad('for: 2s, state: down')}]}}".encode(), "load.yaml")
    pool = model.Pool(name="web", backends=(model.Backend(name="bad"), model.Backend(name="good-1", backup=True)))
    result = simulate(scenario_of(load), pool)
    assert result.served == {"good-1": result.requests}


def test_a_retry_goes_to_a_backup_while_the_other_backends_are_full() -> None:
    dead = "{name: dead, time: 10ms, changes: {for: 10s, state: down}}"
    text = f"{{duration: 10s, rate: 10, backends: [{dead}, {{name: busy, time: 2s}}, {{name: spare, time: 10ms}}]}}"
    backends = (
        model.Backend(name="dead"),
        model.Backend(name="busy", max_connections=1),
        model.Backend(name="spare", backup=True),
    )
    pool = model.Pool(name="web", backends=backends, strategy="round_robin", queue_timeout=None, outlier_detection=None)
    result = simulate(scenario_of(parse_load(text.encode(), "load.yaml")), pool)
    assert result.errors == 0
    assert result.served["spare"] > 0.9 * result.requests


@pytest.mark.parametrize("sticky", [model.Sticky(by="cookie"), model.Sticky(by="address"), None])
def test_a_client_stays_at_one_backend_only_with_sticky(
    monkeypatch: pytest.MonkeyPatch, sticky: model.Sticky | None
) -> None:
    monkeypatch.setattr(described_scenario, "CLIENTS", 1)
    assert len(run(GOOD, sticky=sticky).served) == (3 if sticky is None else 1)


def test_a_client_with_overlapping_first_requests_keeps_the_last_cookie() -> None:
    """The third request has the cookie of `quick`. Its response comes after that of `slow`, but sets no cookie."""
    backends = "[{name: quick, time: 20ms}, {name: slow, time: 30ms}]"
    load = parse_load(f"{{duration: 1s, rate: 1, backends: {backends}}}".encode(), "load.yaml")
    requests = [Request(time, "all") for time in (0.0, 0.001, 0.025, 0.5, 0.6)]
    scenario = replace(scenario_of(load, warm_up=0), requests=lambda _rng: requests)
    pool = replace(pool_of(load), sticky=model.Sticky(by="cookie"))
    assert simulate(scenario, pool).served == {"quick": 2, "slow": 3}


def test_the_simulated_and_the_real_supervisor_use_the_same_time_constants() -> None:
    assert health_checks.TICK == supervisor.TICK
