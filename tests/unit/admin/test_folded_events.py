"""Repeats become one row, and the rows of a trouble end with its present state."""

import pytest

from balancer.admin.folded_events import folded
from balancer.telemetry import events
from balancer.telemetry.recent_events import REPEAT_WITHIN, LoggedEvent, RecentEvents, Value


def at(time: float, event: str, level: str = "info", **fields: Value) -> LoggedEvent:
    return LoggedEvent(time, level, event, fields)


def rows(*logged: LoggedEvent) -> list[tuple[str, int, float, float]]:
    return [(row.event, row.count, row.began, row.time) for row in folded(logged)]


def test_the_trials_of_a_dead_backend_are_one_row_also_beyond_the_limit_of_the_store() -> None:
    recent = RecentEvents()
    recent.add([at(1, events.BACKEND_EJECTED, backend="other"), at(7, events.RELOADED), at(9, events.RELOADED)])
    for time in range(2, 2002, 2):
        recent.add([at(time, events.BACKEND_EJECTED, backend="a"), at(time + 1, events.BACKEND_HALF_OPEN, backend="a")])
    assert rows(*recent.since(0)) == [
        (events.BACKEND_EJECTED, 1, 1, 1),
        (events.RELOADED, 1, 7, 7),
        (events.RELOADED, 1, 9, 9),
        (events.BACKEND_EJECTED, 1000, 2, 2000),
    ]


@pytest.mark.parametrize(
    ("failure", "recovery"),
    [
        (events.BACKEND_UNHEALTHY, events.BACKEND_HEALTHY),
        (events.BACKEND_EJECTED, events.BACKEND_RETURNED),
        (events.POOL_WENT_DOWN, events.POOL_CAME_BACK),
        (events.LOOK_UPS_FAIL, events.LOOK_UPS_WORK),
        (events.CLUSTER_CUT_OFF, events.CLUSTER_REACHED),
    ],
)
def test_flapping_shows_a_recovery_only_while_it_lasts(failure: str, recovery: str) -> None:
    flaps = [at(time, failure, "warning", host="h") if time % 2 else at(time, recovery) for time in range(7)]
    assert rows(*flaps[:-1]) == [(recovery, 1, 0, 0), (failure, 3, 1, 5)]
    assert rows(*flaps) == [(recovery, 1, 0, 0), (failure, 3, 1, 5), (recovery, 1, 6, 6)]


def test_a_row_has_the_latest_fields_and_a_long_pause_begins_a_new_row() -> None:
    hangs = [at(time, events.BACKEND_HANGS, backend="a", waiting=time) for time in (1, 11, 12 + REPEAT_WITHIN)]
    assert [(row.count, row.fields["waiting"]) for row in folded(hangs)] == [(2, 11), (1, 12 + REPEAT_WITHIN)]


def test_crashes_of_workers_fold_but_not_with_their_planned_ends() -> None:
    ends = [at(n, events.WORKER_ENDED, "error" if n else "info", worker=n, pid=n) for n in range(4)]
    assert rows(*ends) == [(events.WORKER_ENDED, 1, 0, 0), (events.WORKER_ENDED, 3, 1, 3)]


def test_refused_reloads_fold_until_one_succeeds() -> None:
    refused, done = events.RELOAD_REFUSED, events.RELOADED
    logged = [at(time, event) for time, event in enumerate((refused, refused, done, refused))]
    assert rows(*logged) == [(refused, 2, 0, 1), (done, 1, 2, 2), (refused, 1, 3, 3)]
