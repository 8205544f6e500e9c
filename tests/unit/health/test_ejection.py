"""How many backends of a pool are ejected, for how long, and how they return."""

from random import Random

import pytest

from balancer.config.model import OutlierDetection
from balancer.health.ejection import Circuit, Decision, Ejections, Verdict

SETTINGS = OutlierDetection(base_ejection=10.0, max_ejection=60.0, max_ejected=0.5)
OBSERVE = OutlierDetection(mode="observe", base_ejection=10.0, max_ejection=60.0, max_ejected=0.5)


def pool(backends: int, settings: OutlierDetection = SETTINGS, seed: int = 1) -> Ejections:
    made = Ejections(settings, Random(seed))
    made.keep(range(backends))
    made.tick(0.0)
    return made


def eject(ejections: Ejections, slot: int, now: float = 0.0) -> Decision | None:
    return ejections.propose(slot, "consecutive_failures", "5 failures in a row, last upstream_reset", now)


def verdict(decision: Decision | None) -> Verdict | None:
    return None if decision is None else decision.verdict


def out(ejections: Ejections, backends: int) -> list[int]:
    return [slot for slot in range(backends) if ejections.circuit(slot) not in (Circuit.CLOSED, None)]


def test_an_ejection_has_its_cause_evidence_and_duration() -> None:
    ejections = pool(2)
    decision = eject(ejections, 1)
    assert decision is not None
    assert (decision.slot, decision.verdict, decision.cause) == (1, Verdict.EJECTED, "consecutive_failures")
    assert decision.evidence == "5 failures in a row, last upstream_reset"
    assert 9.0 <= decision.seconds <= 11.0
    assert [ejections.circuit(slot) for slot in (0, 1, 2)] == [Circuit.CLOSED, Circuit.OPEN, None]


@pytest.mark.parametrize(
    ("backends", "share", "allowed"),
    [
        (1, 0.5, 0),
        (1, 1.0, 0),
        (2, 0.0, 1),
        (2, 0.5, 1),
        (2, 1.0, 1),
        (3, 0.1, 1),
        (3, 0.5, 1),
        (3, 0.67, 2),
        (3, 1.0, 2),
        (4, 0.5, 2),
        (5, 0.5, 2),
        (10, 0.1, 1),
        (100, 0.29, 29),
        (100, 1.0, 99),
    ],
)
def test_the_ejected_backends_never_exceed_the_allowed_share(backends: int, share: float, allowed: int) -> None:
    ejections = pool(backends, OutlierDetection(max_ejected=share))
    decisions = [eject(ejections, slot) for slot in range(backends)]
    assert [verdict(each) for each in decisions] == [Verdict.EJECTED] * allowed + [Verdict.SPARED] * (
        backends - allowed
    )


def test_if_other_backends_work_max_ejected_can_be_exceeded_but_one_backend_stays() -> None:
    ejections = pool(4, OutlierDetection(max_ejected=0.25))
    decisions = [ejections.propose(slot, "failure_rate", "", 0.0, others_work=True) for slot in range(4)]
    assert [verdict(each) for each in decisions] == [Verdict.EJECTED] * 3 + [Verdict.SPARED]


def test_a_backend_on_trial_still_counts_as_ejected() -> None:
    ejections = pool(2)
    eject(ejections, 0)
    assert [each.verdict for each in ejections.tick(11.0)] == [Verdict.HALF_OPEN]
    assert verdict(eject(ejections, 1, 11.0)) is Verdict.SPARED
    ejections.give_back(0, "trial", "", 12.0)
    assert verdict(eject(ejections, 1, 12.0)) is Verdict.EJECTED


def test_a_failing_backend_that_stays_in_use_is_reported_once_per_ejection_time() -> None:
    ejections = pool(1)
    told = []
    for second in range(100):
        decision = eject(ejections, 0, float(second))
        if decision is not None:
            told.append(second)
            assert decision.seconds == 0.0
            assert decision.evidence.endswith("; the pool has no other backend")
    assert told == [0, 10, 30, 60]
    assert verdict(eject(ejections, 0, 200.0)) is Verdict.SPARED
    assert eject(ejections, 0, 209.9) is None  # after a long time without failures, the pauses are short again
    assert verdict(eject(ejections, 0, 210.0)) is Verdict.SPARED


@pytest.mark.parametrize(("quiet", "pause"), [(19.9, 20), (20.0, 10)])
def test_the_pause_between_reports_is_reset_after_a_base_time_without_failures(quiet: float, pause: int) -> None:
    """The first pause ends after 10 s."""
    ejections = pool(1)
    eject(ejections, 0, 0.0)
    assert verdict(eject(ejections, 0, quiet)) is Verdict.SPARED
    assert eject(ejections, 0, quiet + pause - 0.1) is None
    assert verdict(eject(ejections, 0, quiet + pause)) is Verdict.SPARED


def test_a_failing_backend_is_ejected_as_soon_as_max_ejected_allows_it() -> None:
    ejections = pool(2)
    eject(ejections, 0)
    spared = eject(ejections, 1, 1.0)
    assert spared is not None
    assert spared.evidence.endswith("; 1 of 2 are ejected, which is the maximum")
    assert eject(ejections, 1, 2.0) is None
    ejections.tick(11.0)
    ejections.give_back(0, "trial", "", 11.0)
    assert verdict(eject(ejections, 1, 11.0)) is Verdict.EJECTED


def test_the_pause_between_reports_of_a_backend_is_reset_by_its_ejection() -> None:
    ejections = pool(2)
    eject(ejections, 0)
    told = [second for second in range(35) if eject(ejections, 1, float(second)) is not None]
    assert told == [0, 10, 30]  # and not again before 60
    ejections.tick(35.0)
    ejections.give_back(0, "trial", "", 35.0)
    eject(ejections, 1, 35.0)
    ejections.tick(46.0)
    ejections.give_back(1, "trial", "", 46.0)
    eject(ejections, 0, 46.0)
    assert verdict(eject(ejections, 1, 46.0)) is Verdict.SPARED


def test_an_ejected_backend_is_on_trial_after_its_ejection_time() -> None:
    ejections = pool(2)
    decision = eject(ejections, 0, 5.0)
    assert decision is not None
    over = 5.0 + decision.seconds
    assert ejections.tick(over - 0.001) == []
    [half_open] = ejections.tick(over)
    assert (half_open.slot, half_open.verdict) == (0, Verdict.HALF_OPEN)
    assert ejections.circuit(0) is Circuit.HALF_OPEN
    assert ejections.tick(over + 1000.0) == []
    returned = ejections.give_back(0, "trial", "the trial request went well", over + 1000.0)
    assert (returned.slot, returned.verdict, returned.cause) == (0, Verdict.RETURNED, "trial")
    assert ejections.circuit(0) is Circuit.CLOSED


def seconds_of(decision: Decision | None) -> float:
    assert decision is not None
    return decision.seconds


def test_each_failed_trial_makes_the_next_ejection_longer_up_to_a_limit() -> None:
    ejections = pool(2)
    now, times = 0.0, [seconds_of(eject(ejections, 0))]
    for _ in range(9):
        now += times[-1]
        ejections.tick(now)
        decision = ejections.trial_failed(0, "connect_failed", now)
        assert (decision.verdict, decision.cause) == (Verdict.EJECTED, "trial")
        assert decision.evidence == "the trial request failed: connect_failed"
        times.append(decision.seconds)
    for seconds, expected in zip(times, [10, 20, 30, 40, 50, 60, 60, 60, 60, 60], strict=True):
        assert 0.9 * expected <= seconds <= 1.1 * expected


def test_ejection_times_vary_randomly_but_not_under_the_same_seed() -> None:
    def times(seed: int) -> list[float]:
        ejections = pool(100, OutlierDetection(base_ejection=10.0, max_ejected=1.0), seed)
        return [seconds_of(eject(ejections, slot)) for slot in range(99)]

    assert times(1) == times(1) != times(2)
    assert min(times(1)) < 9.2
    assert max(times(1)) > 10.8


def ejected_times(ejections: Ejections, count: int) -> float:
    """Eject a backend `count` times in a row. Return the time when it was used again."""
    now = seconds_of(eject(ejections, 0))
    ejections.tick(now)
    for _ in range(count - 1):
        now += ejections.trial_failed(0, "x", now).seconds
        ejections.tick(now)
    ejections.give_back(0, "trial", "", now)
    return now


@pytest.mark.parametrize(("healthy", "expected"), [(0.0, 50), (9.9, 50), (10.0, 40), (25.0, 30), (40.0, 10), (1e6, 10)])
def test_each_base_time_without_an_ejection_shortens_the_next_ejection_by_one_step(
    healthy: float, expected: int
) -> None:
    ejections = pool(2)
    back = ejected_times(ejections, 4)
    assert 0.9 * expected <= seconds_of(eject(ejections, 0, back + healthy + 1e-6)) <= 1.1 * expected


def test_one_minute_without_ejections_resets_the_ejection_time_to_the_base_time() -> None:
    ejections = pool(2)
    back = ejected_times(ejections, 500)
    assert seconds_of(eject(ejections, 0, back + 60.0)) <= 11.0


def test_an_observed_backend_is_reported_once_per_ejection_time() -> None:
    ejections = pool(4, OBSERVE)
    decision = eject(ejections, 0)
    assert decision is not None
    assert decision.verdict is Verdict.OBSERVED
    assert 9.0 <= decision.seconds <= 11.0
    assert ejections.circuit(0) is Circuit.OBSERVED
    assert ejections.tick(decision.seconds) == []
    assert ejections.circuit(0) is Circuit.CLOSED
    assert 18.0 <= seconds_of(eject(ejections, 0, decision.seconds)) <= 22.0


def test_observed_ejections_respect_the_allowed_share() -> None:
    ejections = pool(4, OBSERVE)
    found = [verdict(eject(ejections, slot)) for slot in range(4)]
    assert found == [Verdict.OBSERVED] * 2 + [Verdict.SPARED] * 2


def test_a_pool_that_shrinks_ends_the_ejections_with_the_least_time_left() -> None:
    ejections = pool(6)
    for slot in (3, 4, 5):
        eject(ejections, slot, float(slot))
    ejections.tick(14.5)  # the ejection of 3 is over, perhaps also that of 4, but not that of 5
    assert ejections.keep([3, 4, 5]) == [0, 1, 2]
    decisions = ejections.tick(14.5)
    assert [(each.verdict, each.cause) for each in decisions] == [(Verdict.RETURNED, "max_ejected")] * 2
    assert decisions[0].evidence == "3 of 3 are ejected, which is more than allowed"
    assert out(ejections, 6) == [5]
    assert ejections.tick(14.5) == []


def test_the_ejection_ends_if_no_other_backend_is_left_in_the_pool() -> None:
    ejections = pool(2)
    eject(ejections, 0)
    ejections.keep([0])
    assert [each.verdict for each in ejections.tick(1.0)] == [Verdict.RETURNED]
    ejections.keep([])
    assert ejections.tick(2.0) == []


def test_a_changed_pool_keeps_the_state_of_remaining_backends() -> None:
    ejections = pool(2)
    eject(ejections, 0)
    assert ejections.keep([0, 7, 8]) == [1]
    assert [ejections.circuit(slot) for slot in (0, 1, 7)] == [Circuit.OPEN, None, Circuit.CLOSED]
    assert ejections.tick(1.0) == []
    assert ejections.keep([7, 8]) == [0]
    ejections.keep([0, 7, 8])
    assert ejections.circuit(0) is Circuit.CLOSED
    assert ejections.tick(100.0) == []


def test_a_lower_max_ejected_ends_surplus_ejections() -> None:
    ejections = pool(4)
    eject(ejections, 0, 0.0)
    eject(ejections, 1, 5.0)
    ejections.reconfigure(OutlierDetection(base_ejection=10.0, max_ejected=0.25))
    assert [(each.slot, each.verdict) for each in ejections.tick(6.0)] == [(0, Verdict.RETURNED)]


def test_a_shorter_maximum_time_also_limits_running_ejections() -> None:
    ejections = pool(4, OutlierDetection(base_ejection=300.0, max_ejection=300.0))
    eject(ejections, 0, 0.0)
    ejections.reconfigure(OutlierDetection(base_ejection=1.0, max_ejection=2.0))
    assert ejections.tick(10.0) == []
    assert ejections.tick(12.19) == []
    assert [each.verdict for each in ejections.tick(12.2)] == [Verdict.HALF_OPEN]


def test_a_switch_to_observe_ends_all_ejections() -> None:
    ejections = pool(6)
    for slot in range(3):
        eject(ejections, slot)
    ejections.reconfigure(OBSERVE)
    decisions = ejections.tick(1.0)
    assert [(each.verdict, each.cause) for each in decisions] == [(Verdict.RETURNED, "settings")] * 3
    assert out(ejections, 6) == []


def test_a_switch_to_enforce_ejects_no_backend_that_was_only_observed() -> None:
    ejections = pool(4, OBSERVE)
    eject(ejections, 0)
    ejections.reconfigure(SETTINGS)
    assert ejections.tick(1.0) == []
    assert ejections.circuit(0) is Circuit.CLOSED
    assert verdict(eject(ejections, 0, 1.0)) is Verdict.EJECTED


def test_an_ejected_backend_reports_when_its_ejection_ends_and_its_ejection_count() -> None:
    ejections, observing = pool(2), pool(2, OBSERVE)
    assert ejections.ejection(0) is None
    seconds = seconds_of(eject(ejections, 0, 5.0))
    assert ejections.ejection(0) == (5.0 + seconds, 1)
    ejections.tick(20.0)
    assert ejections.ejection(0) == (5.0 + seconds, 1), "on trial"
    seconds = ejections.trial_failed(0, "x", 20.0).seconds
    assert ejections.ejection(0) == (20.0 + seconds, 2)
    ejections.give_back(0, "trial", "", 50.0)
    assert ejections.ejection(0) is None
    eject(observing, 0)
    assert observing.ejection(0) is None, "it is in use"


def test_one_backend_returns_if_a_pool_shrinks_to_only_ejected_backends() -> None:
    ejections = pool(6)
    for slot in (0, 1):
        eject(ejections, slot)
    ejections.keep([0, 1])
    ejections.tick(1.0)
    assert len(out(ejections, 2)) == 1
    ejections.keep(out(ejections, 2))
    ejections.tick(2.0)
    assert out(ejections, 2) == []
