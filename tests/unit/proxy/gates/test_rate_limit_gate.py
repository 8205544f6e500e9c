"""The gates for rate limits, and their order among the other gates."""

from balancer.config import model
from balancer.proxy.gates.gate import GateSources
from balancer.proxy.gates.rate_limit_gate import ClientLimit, TextLimit
from balancer.proxy.gates.rate_limits import RateLimits
from balancer.proxy.gates.route_gates import gate_order, gates_of
from balancer.telemetry.registry import Known, Registry


def limit(name: str, by: str = "{client}", *, of_connections: bool = False) -> model.RateLimit:
    return model.RateLimit(name=name, count=1, period=1.0, burst=1, by=by, of_connections=of_connections)


def test_a_per_user_limit_is_checked_after_the_login_and_each_limit_applies_once() -> None:
    each, user, door = limit("each"), limit("user", "{user}"), limit("door", of_connections=True)
    listener = model.Listener(name="web", bind=(), rate_limits=(user, each, door))
    route = model.Route(name="all", action=model.PoolAction(pool="a"), rate_limits=(each,))
    assert gate_order(listener, route) == [each, user]
    gates = gates_of(listener, route, GateSources({}, {}))
    assert [type(gate) for gate in gates] == [ClientLimit, TextLimit]
    assert not any(gate.checks_login for gate in gates), "the user whom a limit counts may not have logged in"


def test_a_limit_that_was_removed_and_added_again_is_counted_despite_an_old_tunnel() -> None:
    registry = Registry()
    limits = RateLimits(registry)
    meter = limits.meter(limit("x"))  # a long exchange, such as a WebSocket, keeps its route and so its meter
    list(registry.forget(Known(model.Config(listeners=(), routes=(), pools=()))))
    registry.changes()
    assert limits.meter(limit("x")) is meter
    meter.passed[0] += 1
    assert [sample.values for sample in registry.changes() if sample.labels == ("x", "passed")] == [[1]]
