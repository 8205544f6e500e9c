"""The laws of the simulation hold under random events, and the simulation finds planted bugs in the supervisor's code.
`test_requests.py` has the planted bugs in the code of workers.
"""

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from functools import cache

import pytest

from balancer.daemon.health.standings import Standings
from balancer.health import eligibility, pool_standings, slow_start
from balancer.health.eligibility import Ruling, Tally, Use
from balancer.health.known_backend import EventKind
from balancer.health.outliers import OutlierDetector
from tests.simulation.finding import found
from tests.simulation.standings import run
from tests.support.running.tiers import others_in_ci, scaled

SCHEDULES, FULL_SCHEDULES = 20, scaled(80)
MANY_EJECTIONS = 69  # a seed
SLOW_BACKEND_RECOVERS = 34  # a seed
PANIC_ENDS = 198  # a seed
CHUNK = 2  # schedules per test; the message of a broken law has the seed

# Besides the events of the supervisor: how requests ended, and rare situations.
REQUESTS = {
    "status 200",
    "status 500",
    "status 502",
    "status 503",
    "status 504",
    "cancelled",
    "sent again",
    "backup stood in",
}
LINES = {"waits", "turn", "turn of a retry", "queue timeout", "cancelled in line", "waited for nobody", "turned away"}
MEETINGS = {"trial", "worker died", "claim withdrawn"}
RARE = {"route timeout in line", EventKind.RETESTED}


@cache
def happened_in(seed: int) -> Counter[str]:
    """Play a schedule, and return its events."""
    return run(seed).happened


def chunks(first: int, last: int) -> list[int]:
    """Return the first seed of each test."""
    return list(range(first, last, CHUNK))


@pytest.mark.parametrize("first", others_in_ci(chunks(0, SCHEDULES)))
def test_the_rules_of_standings_hold_under_random_events(first: int) -> None:
    for seed in range(first, first + CHUNK):
        happened_in(seed)


@pytest.mark.full(small="test_the_rules_of_standings_hold_under_random_events")
@pytest.mark.parametrize("first", chunks(SCHEDULES, SCHEDULES + FULL_SCHEDULES))
def test_the_rules_of_standings_hold_under_many_more_random_events(first: int) -> None:
    for seed in range(first, first + CHUNK):
        run(seed)


@pytest.mark.ci  # it needs all schedules
def test_the_random_events_reach_every_state() -> None:
    happened: Counter[str] = Counter()
    for seed in (*range(SCHEDULES), MANY_EJECTIONS, SLOW_BACKEND_RECOVERS, PANIC_ENDS):
        happened += happened_in(seed)
    assert set(happened) - RARE == {*EventKind, *REQUESTS, *LINES, *MEETINGS} - RARE
    assert happened["turn"] > 20 * SCHEDULES, "many wait"


@pytest.mark.ci
def test_the_same_seed_gives_the_same_events() -> None:
    """This is also true in another process, where sets have another order."""
    told: list[str] = []
    run(2, told.append)
    assert len(told) > 100
    again = subprocess.run(
        [sys.executable, "-m", "tests.simulation.standings", "2"],
        env={**os.environ, "PYTHONHASHSEED": "77"},
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )
    assert again.stdout.splitlines() == told


# ---- faults that must be found


def test_the_simulation_finds_a_drain_that_is_overlooked(monkeypatch: pytest.MonkeyPatch) -> None:
    def overlooks(**facts: object) -> Use:
        return eligibility.use_of(**{**facts, "drained": False})  # type: ignore[arg-type]

    monkeypatch.setattr(pool_standings, "use_of", overlooks)
    found("is eligible, drained", "trials of")


@pytest.mark.ci
def test_the_simulation_finds_ejected_backends_that_serve(monkeypatch: pytest.MonkeyPatch) -> None:
    def generous(tally: Tally, threshold: float, *, is_auto: bool) -> Ruling:
        ruling = eligibility.rule(tally, threshold, is_auto=is_auto)
        return Ruling(ruling.tier, ruling.uses | {Use.EJECTED}, ruling.panic, ruling.down)

    monkeypatch.setattr(pool_standings, "rule", generous)
    found("known to be bad", first=1)


@pytest.mark.ci
def test_the_simulation_finds_an_unnecessary_panic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool_standings, "rule", lambda tally, _, **__: eligibility.rule(tally, 2.0))
    found("panic, although", first=22)


@pytest.mark.ci
def test_the_simulation_finds_a_slow_start_that_never_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow_start.SlowStart, "due", lambda *_: [])
    found("not well", first=2)


def test_the_simulation_finds_a_backend_that_returns_without_slow_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow_start.SlowStart, "begin", lambda *_: None)
    found("comes back with all its weight", first=4)


def test_the_simulation_finds_a_change_that_workers_do_not_get(monkeypatch: pytest.MonkeyPatch) -> None:
    right = pool_standings.PoolStandings.take_changes
    monkeypatch.setattr(pool_standings.PoolStandings, "take_changes", lambda pool: right(pool)[1:])
    found("decided is", "not eligible: None")


def test_the_simulation_finds_a_worker_that_starts_without_all_standings(monkeypatch: pytest.MonkeyPatch) -> None:
    right = Standings._for_worker
    welcome = Standings.welcome

    def forgets(states: Standings, worker: int) -> object:
        monkeypatch.setattr(Standings, "_for_worker", lambda *arguments: right(*arguments)[1:])
        try:
            return welcome(states, worker)
        finally:
            monkeypatch.setattr(Standings, "_for_worker", right)

    monkeypatch.setattr(Standings, "welcome", forgets)
    found("holds None", "not eligible: None")


def ejecting(monkeypatch: pytest.MonkeyPatch, allowed: Callable[[int], int]) -> None:
    monkeypatch.setattr(
        "balancer.health.ejection.Ejections._allowed", lambda ejections: allowed(len(ejections._breakers))
    )


@pytest.mark.ci
def test_the_simulation_finds_an_ejection_beyond_the_allowed_share(monkeypatch: pytest.MonkeyPatch) -> None:
    ejecting(monkeypatch, lambda count: count)
    found("are ejected", first=122)


@pytest.mark.ci
def test_the_simulation_finds_an_ejection_of_the_last_usable_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OutlierDetector, "_has_better", lambda *_, **__: True)
    found("no other can serve", first=50)


@pytest.mark.ci
def test_the_simulation_finds_an_ejection_that_never_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    right = OutlierDetector.tick
    monkeypatch.setattr(OutlierDetector, "tick", lambda detector, now: right(detector, 0.0))
    found("not well", first=1)


@pytest.mark.ci
def test_the_simulation_finds_a_slot_that_keeps_the_state_of_its_last_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    right = OutlierDetector.keep
    monkeypatch.setattr(OutlierDetector, "keep", lambda detector, slots: right(detector, range(100)))
    monkeypatch.setattr(OutlierDetector, "_has_better", lambda *_, **__: True)  # it would ask for the unknown slots
    found("eligible", "trials of", "not well", "are ejected", "nobody's", "no other can serve", first=19)


@pytest.mark.parametrize("seed", others_in_ci([112, 376]))
def test_a_retry_goes_on_after_a_reload_has_removed_the_queue_in_which_its_request_waited(seed: int) -> None:
    assert run(seed).happened["turn of a retry"]
