"""The status says what an overloaded pool can serve, and how many backends it lacks."""

from balancer.admin.problems import kinds
from balancer.admin.problems.current import current
from balancer.admin.problems.event_problems import REPEATED
from balancer.admin.problems.overloads import overloads
from balancer.telemetry import events
from balancer.telemetry.recent_events import LoggedEvent, RecentEvents, Value

FIGURES = {"limit": 24, "served_per_second": 800, "offered_per_second": 4020, "backends": 8, "missing_backends": 33}


def log(recent: RecentEvents, time: float, event: str, **fields: Value) -> None:
    recent.add([LoggedEvent(time, "warning", event, {"pool": "app", **fields})])


def measured(*, one_client: bool = False) -> RecentEvents:
    recent = RecentEvents()
    log(recent, 100.0, events.OVERLOAD_BEGAN, one_client=one_client)
    log(recent, 102.0, events.OVERLOAD_MEASURED, one_client=one_client, **FIGURES)
    return recent


def test_an_overload_has_its_figures_and_stays_for_a_while_in_the_past_tense() -> None:
    recent = measured()
    [problem] = overloads(recent, 0.0, 103.0)
    assert (problem.kind, problem.pool) == ("pool_overloaded", "app")
    assert problem.text == (
        "it is overloaded: 4,020 requests per second arrive, and the pool can serve 800; "
        "this load would need 33 more backends than the 8 in use"
    )
    log(recent, 108.0, events.OVERLOAD_ENDED, duration_ms=5000)
    [past] = overloads(recent, 0.0, 160.0)
    assert past.text.startswith("it was overloaded: 4,020 requests per second arrived")
    assert past.since == problem.since
    assert overloads(recent, 0.0, 103.0 + REPEATED) == []


def test_a_limit_without_a_measured_capacity_is_no_overload() -> None:
    recent = RecentEvents()
    log(recent, 100.0, events.OVERLOAD_BEGAN, one_client=False)
    assert overloads(recent, 0.0, 103.0) == []


def test_one_client_is_a_problem_of_another_kind() -> None:
    [problem] = overloads(measured(one_client=True), 0.0, 103.0)
    assert problem.kind == "client_overloads"
    assert problem.text.endswith("only this client is held back")


def test_an_overload_explains_waiting_and_abandoned_requests() -> None:
    effects = [
        kind.problem("text", pool="app") for kind in (kinds.POOL_SLOW, kinds.CLIENTS_GIVE_UP, kinds.POOL_LIMITED)
    ]
    [problem] = current([*effects, *overloads(measured(), 0.0, 103.0)], [])
    assert [part.kind for part in problem.parts] == ["pool_overloaded", *(each.kind for each in effects)]
    assert [each.kind for each in current(effects[1:], [])] == ["clients_give_up"]
