"""A backend whose checks time out keeps its sessions for a minute, if the whole pool may have a backlog."""

import pytest

from balancer.config.model import HealthCheck, Sticky
from balancer.health.latency_outliers import AnswerTimes
from balancer.health.pool_standings import PoolStandings
from tests.unit.health.test_pool_standings import pool_of, standings_of

SILENT, WELL = map(ord, "ab")


def new_process(**keys: float) -> PoolStandings:
    return standings_of(pool_of("ab", health_check=HealthCheck(), sticky=Sticky(by="cookie", **keys)))


def restarted_without_backlog(names: str = "ab", **keys: float) -> PoolStandings:
    standings = standings_of(pool_of(names, health_check=HealthCheck(), sticky=Sticky(by="cookie", **keys)))
    for name in names:
        standings.rule_out_backlog(ord(name))
    return standings


def after_a_healthy_past(**keys: float) -> PoolStandings:
    standings = new_process(**keys)
    for slot in (SILENT, WELL):
        standings.checked(slot, True, "200", 0.0)
    return standings


def in_an_overload(standings: PoolStandings, now: float = 9.0) -> PoolStandings:
    """One check of the other backend times out."""
    standings.checked(WELL, False, "no answer", now, unanswered=True)
    standings.checked(WELL, True, "200", now + 0.1)
    standings.checked(WELL, True, "200", now + 0.2)
    return standings


def sessions_move_at(standings: PoolStandings, seconds: range, answers_at: int = 0) -> int | None:
    for now in seconds:
        if now == answers_at:
            standings.succeeded(SILENT, 1, AnswerTimes.alike(1, 0.01), now)
        standings.checked(SILENT, False, "no answer", now, unanswered=True)
        standings.checked(WELL, True, "200", now + 0.1)
        standing = standings.standing(SILENT)
        if standing.fails_checks and not standing.keeps_sessions:
            return now
    return None


@pytest.mark.parametrize(("answers_at", "moves_at"), [(0, 14), (10, 16), (14, 20)])
def test_a_late_answer_shows_no_backlog_while_another_backend_is_calm(answers_at: int, moves_at: int) -> None:
    assert sessions_move_at(after_a_healthy_past(), range(10, 100, 2), answers_at) == moves_at


@pytest.mark.parametrize(("answers_at", "moves_at"), [(0, 14), (10, 16), (14, 70)])
def test_only_an_answer_after_the_first_timeout_shows_a_backlog(answers_at: int, moves_at: int) -> None:
    assert sessions_move_at(in_an_overload(after_a_healthy_past()), range(10, 100, 2), answers_at) == moves_at


@pytest.mark.parametrize(("other_times_out_at", "moves_at"), [(31, 46), (29, 34)])
def test_earlier_answers_do_not_hold_the_users_of_a_backend_that_freezes(
    other_times_out_at: int, moves_at: int
) -> None:
    standings = after_a_healthy_past()
    assert sessions_move_at(in_an_overload(standings), range(10, 20, 2), answers_at=14) is None
    for now in range(20, 32):
        if now == other_times_out_at:
            in_an_overload(standings, now)
        elif now % 2 == 0:
            standings.checked(SILENT, now < 30, "", now, unanswered=now >= 30)
    assert sessions_move_at(standings, range(32, 200, 2)) == moves_at


@pytest.mark.parametrize(("count", "seconds", "moves_at"), [(7, 5.0, 18), (50, 0.1, 18), (8, 5.0, 72)])
def test_only_many_slow_answers_show_a_backlog_at_one_backend(count: int, seconds: float, moves_at: int) -> None:
    standings = after_a_healthy_past()
    assert sessions_move_at(standings, range(10, 12, 2)) is None
    standings.succeeded(SILENT, count, AnswerTimes.alike(count, count * seconds), 11.5)
    assert sessions_move_at(standings, range(12, 100, 2)) == moves_at


def test_a_new_process_assumes_a_backlog_unless_it_is_ruled_out() -> None:
    assert sessions_move_at(new_process(), range(10, 100, 2)) == 70
    assert sessions_move_at(restarted_without_backlog(), range(10, 100, 2)) == 16
    assert sessions_move_at(in_an_overload(restarted_without_backlog()), range(10, 100, 2)) == 70


def test_an_answer_renews_the_wait_of_a_new_process() -> None:
    assert sessions_move_at(new_process(), range(10, 200, 2), answers_at=50) == 110


def test_only_a_calm_backend_without_work_or_a_frozen_one_with_little_has_no_backlog() -> None:
    assert new_process().may_have_backlog(SILENT, unanswered=0)
    standings = after_a_healthy_past()
    assert standings.may_have_backlog(SILENT, unanswered=0) is False
    assert standings.may_have_backlog(SILENT, unanswered=1)
    assert sessions_move_at(standings, range(10, 12, 2)) is None
    assert standings.may_have_backlog(SILENT, unanswered=0)
    assert sessions_move_at(standings, range(12, 100, 2)) == 14
    assert standings.may_have_backlog(SILENT, unanswered=7) is False
    assert standings.may_have_backlog(SILENT, unanswered=8)


@pytest.mark.parametrize(("start_grace", "moves_at"), [(5.0, 16), (20.0, 30), (120.0, 130)])
def test_start_grace_delays_only_the_verdict_of_a_new_process(start_grace: float, moves_at: int) -> None:
    assert sessions_move_at(new_process(start_grace=start_grace), range(10, 200, 2)) == moves_at
    assert sessions_move_at(restarted_without_backlog(start_grace=start_grace), range(10, 200, 2)) == moves_at
    assert sessions_move_at(after_a_healthy_past(start_grace=start_grace), range(10, 200, 2)) == 14


@pytest.mark.parametrize("other_times_out_at", [10, 12, 16])
def test_a_new_process_assumes_a_backlog_at_two_backends_although_a_third_passes(other_times_out_at: int) -> None:
    standings = restarted_without_backlog("abc")
    standings.checked(WELL, True, "200", 9.0)
    assert sessions_move_at(standings, range(10, other_times_out_at, 2)) is None
    standings.checked(ord("c"), False, "no answer", other_times_out_at, unanswered=True)
    assert sessions_move_at(standings, range(other_times_out_at, 100, 2)) == 70


def test_a_new_process_lets_a_backend_show_that_it_is_busy() -> None:
    standings = restarted_without_backlog()
    standings.checked(WELL, True, "200", 9.0)
    for now in range(14, 100, 4):
        assert sessions_move_at(standings, range(now - 4, now, 2)) is None
        standings.succeeded(SILENT, 1, AnswerTimes.alike(1, 4.0), now)


@pytest.mark.parametrize(("answers_at", "moves_at"), [(0, 30), (14, 90)], ids=["frozen", "busy"])
def test_an_upgrade_neither_moves_sessions_nor_brings_them_back(answers_at: int, moves_at: int) -> None:
    before = in_an_overload(after_a_healthy_past())
    sessions_move_at(before, range(10, 30, 2), answers_at)
    after = new_process()
    for history in before.histories():
        after.resume(ord(history.name), history, 29.0)
    assert sessions_move_at(in_an_overload(after, 29.5), range(30, 100, 2)) == moves_at


def upgraded_during_a_backlog() -> PoolStandings:
    before = after_a_healthy_past()
    sessions_move_at(before, range(10, 12, 2))
    before.succeeded(SILENT, 8, AnswerTimes.alike(8, 40.0), 11.5)
    assert sessions_move_at(before, range(12, 30, 2)) is None
    after = new_process()
    for history in before.histories():
        after.resume(ord(history.name), history, 29.0)
    return after


def test_an_upgrade_keeps_the_sessions_of_the_only_backend_with_a_backlog() -> None:
    assert sessions_move_at(upgraded_during_a_backlog(), range(30, 100, 2)) == 90


def test_a_backlog_from_before_an_upgrade_ends_when_the_backend_is_healthy() -> None:
    standings = upgraded_during_a_backlog()
    standings.checked(SILENT, True, "200", 29.4)
    standings.checked(SILENT, True, "200", 29.5)
    assert sessions_move_at(standings, range(30, 100, 2)) == 34
