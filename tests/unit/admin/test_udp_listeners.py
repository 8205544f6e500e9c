"""The problems of UDP listeners, and the advice for their pools."""

import pytest

from balancer import errors
from balancer.admin.problems import kinds as problem_kinds
from balancer.admin.udp_listeners import DROPS, UdpListeners
from balancer.config import model
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.dropped_datagrams import Drop
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.registry import Sample

EVICTED = Sample(metrics.TERMINATIONS, ("dns", "balancer", "pick", errors.SESSION_EVICTED.reason), [3.0])


def listeners(*samples: Sample, mode: str = "session", pools: tuple[model.Pool, ...] = ()) -> UdpListeners:
    counted = Aggregate()
    made = UdpListeners(counted, 0.0, LastMinute(counted, 0.0, metrics.TERMINATIONS))
    listener = model.Listener(name="dns", bind=(), udp=model.Udp(pool="servers", mode=mode))
    made.configure(model.Config(listeners=(listener,), routes=(), pools=pools))
    counted.add(0, list(samples))
    return made


@pytest.mark.parametrize("drop", Drop)
def test_each_drop_is_shown_and_only_unwanted_ones_are_problems(drop: Drop) -> None:
    made = listeners(Sample(metrics.UDP_DROPPED, ("dns", drop.value), [1200.0]))
    assert drop in DROPS
    assert made.statuses()[0].dropped == {drop.value: 1200}
    found = [(each.listener, each.reason, "1,200 datagrams were dropped" in each.text) for each in made.problems()]
    assert found == ([] if drop in (Drop.DENIED, Drop.RATE_LIMIT) else [("dns", drop.value, True)])


def test_evictions_are_a_problem_unless_each_datagram_is_balanced() -> None:
    [problem] = listeners(EVICTED).problems()
    assert (problem.kind, problem.reason) == ("sessions_full", "session_evicted")
    assert "3 unanswered sessions were evicted" in problem.text
    assert listeners(EVICTED, mode="datagram").problems() == []


def test_only_pools_of_udp_get_advice_for_udp() -> None:
    remedy = errors.FIRST_BYTE_TIMEOUT.remedy
    late = [problem_kinds.REQUESTS_FAIL.problem("late", remedy=remedy, pool=pool) for pool in ("servers", "web")]
    of_udp, of_http = listeners().reworded(late)
    assert "udp.retry_after" in of_udp.remedy
    assert "first_byte" not in of_udp.remedy
    assert of_http.remedy == remedy


@pytest.mark.parametrize("kind", ["tcp", "dns"])
def test_a_failing_check_over_tcp_is_named_as_a_possible_cause(kind: str) -> None:
    backends = (model.Backend(name="a", host="a", port=53),)
    pool = model.Pool(name="servers", backends=backends, health_check=model.HealthCheck(type=kind))
    down = problem_kinds.POOL_DOWN.problem("a is unhealthy, because its health checks fail", pool="servers")
    [problem] = listeners(pools=(pool,)).reworded([down])
    assert problem.remedy.startswith("The health check uses TCP") == (kind == "tcp")
