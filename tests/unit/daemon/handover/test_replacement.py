"""When the keeper takes a supervisor for frozen, and when it gives up."""

import pytest

from balancer.daemon.handover.replacement import DEATHS_MAX, DEATHS_WITHIN, VACANCY_MAX, Replacements
from balancer.daemon.handover.watchdog import Watchdog


@pytest.mark.parametrize(
    ("patience", "cpu_share", "frozen_after"),
    [(15, 0.0, 15), (15, 1.0, 30), (15, 0.125, 240), (0, 0.0, None)],
    ids=["blocked", "endless loop", "slow on a busy machine", "not watched"],
)
def test_a_supervisor_that_computes_gets_more_time(patience: int, cpu_share: float, frozen_after: int | None) -> None:
    watchdog = Watchdog(patience)
    frozen = []
    for tick in range(1000):
        watchdog.tick(7 + tick * cpu_share)
        frozen += [tick] if watchdog.is_frozen else []
    assert min(frozen, default=None) == frozen_after


def test_rare_deaths_never_end_the_daemon() -> None:
    replacements = Replacements()
    for _ in range(3 * DEATHS_MAX):
        replacements.begin_vacancy("killed")
        assert replacements.is_due
        assert not replacements.reason_to_give_up(orphans_serve=False)
        replacements.end_vacancy()
        for _ in range(DEATHS_WITHIN // DEATHS_MAX):
            replacements.tick()


def test_failing_starts_are_repeated_until_the_bound_while_orphans_serve() -> None:
    replacements = Replacements()
    replacements.begin_vacancy("killed")
    starts = []
    for tick in range(VACANCY_MAX):
        assert not replacements.reason_to_give_up(orphans_serve=True)
        if replacements.is_due:
            starts.append(tick)
            replacements.delay_next_start()
        assert "no worker is left" in replacements.reason_to_give_up(orphans_serve=False)
        replacements.tick()
    assert starts[:6] == [0, 1, 3, 7, 12, 17]
    assert "within 5 minutes" in replacements.reason_to_give_up(orphans_serve=True)
