"""The load program, whose client talks directly to its only backend. A busy machine can only make it slower, so the
tests check lower bounds of times.
"""

from pathlib import Path

import pytest

from balancer.diagnosis.simulation.described_load import parse_load
from loadtest.balancing.uneven.program import Arrival, Ending, Plan, Ports, compile_load_program, running_program
from loadtest.harness.processes import reserved_port

pytestmark = pytest.mark.real_part("gcc")

CLIENT_LEFT, CONNECTION_BROKE = 1, 2
EXACT = 1e-6  # seconds that rounding may cost


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_load_program(tmp_path_factory.mktemp("program"))


def plan(backend: str, more: str = "", seed: int = 1) -> Plan:
    text = f"duration: 200ms\nrate: 200\n{more}\nbackends: [{{name: only, {backend}}}]"
    return Plan(parse_load(text.encode(), "load.yaml"), seed, warm_up=0.0)


def play(program: Path, planned: Plan) -> list[tuple[Arrival, Ending]]:
    with reserved_port() as port, running_program(program, planned, Ports((port,), (port,)), program.parent) as started:
        played = list(zip(started.arrivals, started.play(), strict=True))
    assert len(played) > 20
    return played


@pytest.mark.ci
def test_a_backend_with_one_slot_serves_one_request_after_the_other(program: Path) -> None:
    played = play(program, plan("slots: 1, time: 10ms"))
    assert {(ending.status, ending.attempts, ending.backend) for _, ending in played} == {(200, 1, 0)}
    ends = sorted(arrival.at + ending.took for arrival, ending in played)
    assert [number for number, end in enumerate(ends, start=1) if end < number * 0.01 - EXACT] == []


@pytest.mark.ci
def test_each_request_takes_at_least_its_planned_work(program: Path) -> None:
    planned = plan("time: {median: 5ms, p99: 20ms}", "routes: [{name: report, share: 30%, cost: 5}]")
    time = planned.load.backends[0].phases[0].time
    played = play(program, planned)
    assert {arrival.route.cost for arrival, _ in played} == {1, 5}
    assert all(ending.took >= 0.999 * time.at(arrival.score) * arrival.route.cost for arrival, ending in played)


@pytest.mark.ci
def test_a_paused_backend_makes_no_progress_on_its_requests(program: Path) -> None:
    played = play(program, plan("time: 100ms, changes: [{from: 100ms, for: 200ms, state: paused}]"))
    assert all(ending.status == 200 for _, ending in played)
    assert all(arrival.at + ending.took >= 0.3 + min(arrival.at, 0.1) - EXACT for arrival, ending in played)


@pytest.mark.ci
def test_a_client_leaves_at_its_deadline(program: Path) -> None:
    played = play(program, plan("time: 1h", "deadline: 50ms"))
    assert all(ending.status == CLIENT_LEFT and ending.took >= 0.05 for _, ending in played)


@pytest.mark.ci
def test_a_failing_backend_answers_without_doing_the_work(program: Path) -> None:
    played = play(program, plan("time: 1h, changes: [{from: 0s, for: 1h, fails: 100%}]"))
    assert {ending.status for _, ending in played} == {500}


@pytest.mark.ci
def test_a_backend_that_goes_down_breaks_its_connections(program: Path) -> None:
    played = play(program, plan("time: 1h, slots: 2, changes: [{from: 100ms, for: 1h, state: down}]"))
    assert {ending.status for _, ending in played} == {CONNECTION_BROKE}


@pytest.mark.ci
def test_a_backend_serves_again_after_it_was_down(program: Path) -> None:
    played = play(program, plan("time: 1ms, slots: 1, changes: [{from: 0s, for: 100ms, state: down}]"))
    assert played[-1][1].status == 200


@pytest.mark.ci
def test_several_proxies_get_the_requests_in_turn_even_if_one_is_faster(program: Path) -> None:
    text = b"duration: 200ms\nrate: 200\nbackends: [{name: fast, time: 1ms}, {name: slow, time: 30ms}]"
    planned = Plan(parse_load(text, "load.yaml"), seed=1, warm_up=0.0)
    with reserved_port() as fast, reserved_port() as slow:
        with running_program(program, planned, Ports((fast, slow), (fast, slow)), program.parent) as started:
            endings = started.play()
    assert [(one.status, one.backend) for one in endings] == [(200, number % 2) for number in range(len(endings))]


def test_the_same_seed_gives_the_same_requests() -> None:
    assert plan("time: 1ms").arrivals() == plan("time: 2ms").arrivals() != plan("time: 1ms", seed=2).arrivals()
