"""When certificates are renewed, and how long a failed order waits."""

import pytest

from balancer.daemon.acme.schedule import (
    DAY,
    HOUR,
    WAIT_MAX,
    Schedule,
    advised_renewal,
    alone_after,
    renewal_time,
)


@pytest.mark.parametrize(("days", "jitter", "day"), [(90, 0.0, 60), (90, 1.0, 57), (6, 0.0, 3), (45, 0.0, 30)])
def test_a_renewal_leaves_time_for_further_attempts(days: int, jitter: float, day: float) -> None:
    assert renewal_time(DAY, DAY * (1 + days), jitter) == pytest.approx(DAY * (1 + day))


def test_pauses_grow_after_failures_and_a_success_resets_them() -> None:
    schedule, now, pauses = Schedule(), 1000.0, []
    for _ in range(6):
        schedule = schedule.after_failure("why", 0.0, now, 0.0)
        pauses.append(schedule.not_before - now)
    assert pauses == [60, 600, 6000, 6 * HOUR, 6 * HOUR, 6 * HOUR]
    assert (schedule.failures, schedule.error, schedule.demanded) == (6, "why", False)


def test_the_authority_may_demand_a_longer_pause_but_no_endless_pause() -> None:
    assert Schedule().after_failure("", 7200, 0.0, 0.0).order_at == 7200
    assert Schedule().after_failure("", 1e12, 0.0, 0.0).order_at == WAIT_MAX
    assert Schedule().after_failure("", 7200, 0.0, 0.0).demanded


@pytest.mark.parametrize(
    ("days", "advised", "day"),
    [(90, 62, 62), (90, 0, 1), (90, 100, 75), (6, 3.1, 3.1), (6, 0, 0.3), (6, 6, 4.5), (1, 9, 0.75)],
)
def test_the_advised_renewal_time_is_corrected_if_it_is_too_early_or_too_late(
    days: int, advised: float, day: float
) -> None:
    assert advised_renewal(advised * DAY, 0.0, days * DAY) == pytest.approx(day * DAY)


def test_a_one_day_certificate_gets_many_renewal_attempts_before_it_expires() -> None:
    schedule, now, attempts = Schedule(renew_at=renewal_time(0.0, DAY, 0.0)), DAY / 2, 0
    while now < DAY:
        schedule = schedule.after_failure("", 0.0, now, 1.0, life=DAY)
        now, attempts = schedule.order_at, attempts + 1
    assert attempts >= 12


def test_an_isolated_balancer_waits_while_its_certificate_is_valid() -> None:
    assert alone_after(100.0, None) == 400.0
    assert alone_after(60 * DAY, 90 * DAY) == 75 * DAY
    assert alone_after(60 * DAY, 50 * DAY) == 60 * DAY
