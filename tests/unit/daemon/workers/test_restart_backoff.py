"""The first restart has no pause, and later pauses become longer. After a stable time, the count begins again."""

from balancer.transport.scheduling.restart_backoff import FIRST, LONGEST, STABLE_AFTER, RestartBackoff


def test_the_first_restart_has_no_pause_and_later_pauses_double_each_time() -> None:
    restarts = RestartBackoff()
    assert [restarts.died(float(now)) for now in range(6)] == [0.0, 0.1, 0.2, 0.4, 0.8, 1.6]
    assert restarts.quick_deaths == 6


def test_the_pause_between_restarts_is_limited() -> None:
    restarts = RestartBackoff()
    waits = [restarts.died(0.0) for _ in range(5000)]
    assert max(waits) == waits[-1] == LONGEST
    assert waits[1] == FIRST


def test_a_stable_worker_resets_the_pause() -> None:
    restarts = RestartBackoff()
    for _ in range(5):
        restarts.died(0.0)
    restarts.ready(100.0)
    assert restarts.died(100.0 + STABLE_AFTER) == 0.0


def test_a_worker_that_ends_too_early_does_not_reset_the_pause() -> None:
    restarts = RestartBackoff()
    restarts.died(0.0)
    restarts.ready(1.0)
    assert restarts.died(1.0 + STABLE_AFTER - 0.001) == FIRST


def test_a_worker_that_was_never_ready_does_not_reset_the_pause() -> None:
    restarts = RestartBackoff()
    restarts.ready(0.0)
    restarts.died(1.0)
    assert restarts.died(1000.0) == FIRST
