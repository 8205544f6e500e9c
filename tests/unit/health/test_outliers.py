"""The outlier detector of a pool: which reports lead to which decisions."""

from random import Random

import pytest

from balancer.config.model import OutlierDetection
from balancer.health.ejection import OTHERS_FAIL, Decision, Verdict
from balancer.health.latency_outliers import AnswerTimes
from balancer.health.outliers import PROOF, OutlierDetector
from tests.support.running.rows import failing

SETTINGS = OutlierDetection(latency=True)
type Brief = list[tuple[int, Verdict, str]]


def detector(backends: int = 4, settings: OutlierDetection = SETTINGS) -> OutlierDetector:
    made = OutlierDetector(settings, Random(1))
    made.keep(range(backends))
    made.tick(0.0)
    return made


def brief(decisions: list[Decision]) -> Brief:
    return [(each.slot, each.verdict, each.cause) for each in decisions]


def fail(made: OutlierDetector, slot: int, count: int, now: float = 0.0) -> list[Decision]:
    return [each for _ in range(count) for each in made.failed(slot, "upstream_reset", 0, now)]


def until(made: OutlierDetector, end: float, start: float) -> list[Decision]:
    """Tick ten times per second. Returns all decisions."""
    return [each for step in range(1, round((end - start) * 10) + 1) for each in made.tick(start + step / 10)]


def on_trial(backends: int = 4) -> OutlierDetector:
    """Return a detector whose backend 0 is on trial at 11 s."""
    made = detector(backends)
    fail(made, 0, 5)
    until(made, 11.0, 0.0)
    assert made.is_half_open(0)
    return made


EJECTED_IN_A_ROW = [(0, Verdict.EJECTED, "consecutive_failures")]


def test_the_fifth_failure_in_a_row_ejects_a_backend() -> None:
    made = detector()
    assert fail(made, 0, 4) == []
    assert not made.is_ejected(0)
    [decision] = made.failed(0, "connect_failed", 0, 0.0)
    assert brief([decision]) == EJECTED_IN_A_ROW
    assert decision.evidence == "5 failures in a row, last connect_failed"
    assert 9.0 <= decision.seconds <= 11.0
    assert made.is_ejected(0)
    assert not made.is_half_open(0)
    assert not made.is_ejected(1)


def test_a_success_before_a_failure_restarts_the_count() -> None:
    made = detector()
    made.succeeded(1, 50, AnswerTimes.alike(50, 0.01), 0.0)
    for _ in range(10):
        assert fail(made, 0, 3) == []
        assert made.failed(0, "upstream_reset", 1, 0.0) == []
    assert fail(made, 0, 3) == []
    assert brief(fail(made, 0, 1)) == EJECTED_IN_A_ROW


@pytest.mark.parametrize(("answers_elsewhere", "needed"), [(0, 20), (5, 18), (200, 5)])
def test_among_scattered_failures_a_streak_needs_proof_that_others_do_better(
    answers_elsewhere: int, needed: int
) -> None:
    made = detector()
    made.succeeded(1, answers_elsewhere, AnswerTimes.alike(answers_elsewhere, 0.01), 0.0)
    for _ in range(30):
        assert made.failed(0, "status_500", 3, 0.0) == []
    verdicts = [made.failed(0, "status_500", 0, 0.0) for _ in range(30)]
    assert [streak for streak, verdict in enumerate(verdicts, start=2) if verdict] == [needed]


def test_a_success_at_another_worker_restarts_the_count() -> None:
    made = detector()
    made.succeeded(1, 50, AnswerTimes.alike(50, 0.01), 0.0)
    for _ in range(10):
        assert fail(made, 0, 4) == []
        assert made.succeeded(0, 1, AnswerTimes.alike(1, 0.01), 0.0) == []
    assert fail(made, 0, 4) == []
    assert made.succeeded(0, 0, AnswerTimes.alike(0, 0.0), 0.0) == []  # no success at all
    assert brief(fail(made, 0, 1)) == EJECTED_IN_A_ROW


def test_each_backend_has_a_count_of_its_own() -> None:
    made = detector()
    for _ in range(4):
        assert made.failed(0, "x", 0, 0.0) == made.failed(1, "x", 0, 0.0) == []
        made.succeeded(2, 1, AnswerTimes.alike(1, 0.01), 0.0)
    assert brief(fail(made, 0, 1)) == EJECTED_IN_A_ROW


def test_failures_in_a_row_eject_no_backend_if_the_rule_is_off() -> None:
    made = detector(settings=OutlierDetection(consecutive_failures=None))
    assert fail(made, 0, 1000) == []


def test_late_failures_do_not_make_an_ejection_longer() -> None:
    made = detector()
    fail(made, 0, 5)
    assert fail(made, 0, 1000, now=8.0) == []
    assert brief(until(made, 12.0, 8.0)) == [(0, Verdict.HALF_OPEN, "time")]


def test_late_successes_do_not_end_an_ejection() -> None:
    made = detector()
    fail(made, 0, 5)
    assert made.succeeded(0, 10, AnswerTimes.alike(10, 0.1), 1.0) == []
    assert made.is_ejected(0)


def test_a_backend_is_used_again_after_a_successful_trial() -> None:
    made = on_trial()
    assert made.is_ejected(0)
    assert brief(made.succeeded(0, 1, AnswerTimes.alike(1, 0.01), 11.0)) == [(0, Verdict.RETURNED, "trial")]
    assert not made.is_ejected(0)
    assert not made.is_half_open(0)


def test_a_failed_trial_causes_a_longer_ejection() -> None:
    made = on_trial()
    [decision] = made.failed(0, "connect_failed", 0, 11.0)
    assert brief([decision]) == [(0, Verdict.EJECTED, "trial")]
    assert decision.evidence == "the trial request failed: connect_failed"
    assert 18.0 <= decision.seconds <= 22.0
    assert made.is_ejected(0)
    assert not made.is_half_open(0)


def test_the_failures_of_a_returned_backend_are_counted_from_zero() -> None:
    made = on_trial()
    made.succeeded(0, 1, AnswerTimes.alike(1, 0.01), 11.0)
    assert fail(made, 0, 4, now=11.0) == []
    assert brief(fail(made, 0, 1, now=11.0)) == EJECTED_IN_A_ROW


def test_a_passed_check_ends_an_ejection_and_changes_nothing_else() -> None:
    made = detector()
    fail(made, 1, 4)
    fail(made, 0, 5)
    assert made.checked_healthy(1, 1.0) == made.checked_healthy(99, 1.0) == []
    assert made.is_ejected(0)
    assert brief(fail(made, 1, 1)) == [(1, Verdict.EJECTED, "consecutive_failures")]  # checks do not reset the count
    until(made, 11.0, 1.0)
    assert brief(made.checked_healthy(0, 11.0)) == [(0, Verdict.RETURNED, "health_check")]
    assert not made.is_ejected(0)


def test_failures_beyond_the_allowed_share_are_only_reported() -> None:
    made = detector(4)
    found = [each for slot in range(3) for each in brief(fail(made, slot, 50))]
    assert [verdict for _, verdict, _ in found] == [Verdict.EJECTED] * 2 + [Verdict.SPARED]
    assert [made.is_ejected(slot) for slot in range(4)] == [True, True, False, False]


def test_the_only_backend_of_a_pool_is_not_ejected() -> None:
    made = detector(1)
    assert brief(fail(made, 0, 50)) == [(0, Verdict.SPARED, "consecutive_failures")]
    assert not made.is_ejected(0)


def seconds(made: OutlierDetector, count: int, failing: list[float], start: int = 0, seed: int = 1) -> list[Decision]:
    """For `count` seconds, send 20 requests per second to each backend in use. `failing` has the share of requests that
    each backend fails. Return all decisions.
    """
    rng = Random(seed)
    decisions = []
    for second in range(start, start + count):
        for slot, share in enumerate(failing):
            if made.is_ejected(slot):
                continue
            bad = sum(rng.random() < share for _ in range(20))
            decisions += made.succeeded(slot, 20 - bad, AnswerTimes.alike(20 - bad, (20 - bad) * 0.01), float(second))
            for _ in range(bad):
                decisions += made.failed(slot, "status_5xx", 0, float(second))
        decisions += made.tick(second + 1.0)
    return decisions


def told_by_workers(made: OutlierDetector, count: int, failing: list[float], workers: int) -> list[Decision]:
    """Do the same as `seconds`, but report as workers do: successes together with the next failure, or at the end of
    the second.
    """
    rng = Random(2)
    decisions = []
    for second in range(count):
        for slot in [slot for slot in range(len(failing)) if not made.is_ejected(slot)]:
            for _ in range(workers):
                good = 0
                for _ in range(20 // workers):
                    if rng.random() < failing[slot]:
                        decisions += made.failed(slot, "status_5xx", good, float(second))
                        good = 0
                    else:
                        good += 1
                decisions += made.succeeded(slot, good, AnswerTimes.alike(good, good * 0.01), second + 0.99)
        decisions += made.tick(second + 1.0)
    return decisions


RATE_ONLY = OutlierDetection(consecutive_failures=None)


@pytest.mark.parametrize("others", [1, 2, 3, 4, 5])
def test_a_backend_that_fails_half_of_its_requests_is_ejected_within_a_window(others: int) -> None:
    made = detector(1 + others, RATE_ONLY)
    decisions = seconds(made, 10, [0.5] + [0.01] * others)
    assert brief(decisions) == [(0, Verdict.EJECTED, "failure_rate")]
    assert "requests failed" in decisions[0].evidence


def test_two_of_four_backends_can_be_ejected_together() -> None:
    made = detector(4, RATE_ONLY)
    decisions = seconds(made, 10, [0.5, 0.0, 0.5, 0.0])
    assert sorted(brief(decisions)) == [(0, Verdict.EJECTED, "failure_rate"), (2, Verdict.EJECTED, "failure_rate")]


@pytest.mark.parametrize("workers", [1, 4])
def test_the_failure_rate_includes_successes_that_workers_report_with_a_failure(workers: int) -> None:
    assert told_by_workers(detector(3, RATE_ONLY), 60, [0.06, 0.0, 0.0], workers) == []
    [decision] = told_by_workers(detector(3, RATE_ONLY), 10, [0.5, 0.02, 0.02], workers)
    assert (decision.slot, decision.verdict) == (0, Verdict.EJECTED)


@pytest.mark.parametrize("backends", [2, 3, 4, 5])
def test_backends_that_fail_at_the_same_rate_are_not_ejected(backends: int) -> None:
    def check(share: float) -> None:
        assert seconds(detector(backends, RATE_ONLY), 120, [share] * backends) == []

    assert failing(check, [0.02, 0.3, 0.5, 1.0]) == []


def test_ejection_by_failure_rate_can_be_switched_off() -> None:
    settings = OutlierDetection(consecutive_failures=None, failure_rate=False)
    assert seconds(detector(4, settings), 60, [0.9, 0.0, 0.0, 0.0]) == []


def test_failures_before_an_ejection_are_not_counted_again() -> None:
    made = detector(3, OutlierDetection(consecutive_failures=None, base_ejection=1.0))
    assert brief(seconds(made, 3, [0.5, 0.0, 0.0]))[:1] == [(0, Verdict.EJECTED, "failure_rate")]
    made.tick(5.0)
    assert brief(made.succeeded(0, 1, AnswerTimes.alike(1, 0.01), 5.0)) == [(0, Verdict.RETURNED, "trial")]
    assert seconds(made, 20, [0.0] * 3, start=5) == []


def test_old_requests_are_not_judged_after_a_long_pause_between_ticks() -> None:
    made = detector(3, RATE_ONLY)
    failing = [0.4, 0.0, 0.0]
    assert seconds(made, 1, failing) == []
    assert made.tick(1000.0) == []
    assert seconds(made, 1, failing, start=1000) == []
    assert brief(seconds(made, 1, failing, start=1001)) == [(0, Verdict.EJECTED, "failure_rate")]  # 2 s are enough


def slow_seconds(made: OutlierDetector, count: int, times: list[float], start: int = 0) -> list[Decision]:
    decisions = []
    for second in range(start, start + count):
        for slot, mean in enumerate(times):
            decisions += made.succeeded(slot, 20, AnswerTimes.alike(20, 20 * mean), float(second))
        decisions += made.tick(second + 1.0)
    return decisions


SLOWED = [(0, Verdict.SLOWED, "latency")]


def test_a_latency_outlier_loses_and_regains_its_share_but_is_never_ejected() -> None:
    made = detector(3)
    assert brief(slow_seconds(made, 30, [0.3, 0.01, 0.01])) == SLOWED
    assert not made.is_ejected(0)
    assert made.share(0) == pytest.approx(1 / 30)
    assert made.share(1) == made.share(99) == 1.0
    decisions = slow_seconds(made, 10, [0.01, 0.01, 0.01], start=30)
    assert brief(decisions) == [(0, Verdict.SPED_UP, "latency")] * 5
    assert made.share(0) == 1.0


def test_latency_detection_can_be_switched_off() -> None:
    assert slow_seconds(detector(3, OutlierDetection(latency=False)), 30, [0.3, 0.01, 0.01]) == []


@pytest.mark.parametrize("settings", [OutlierDetection(latency=False), OutlierDetection(mode="observe", latency=True)])
def test_a_reload_that_forbids_lowered_shares_restores_them(settings: OutlierDetection) -> None:
    made = detector(3)
    slow_seconds(made, 5, [0.3, 0.01, 0.01])
    made.reconfigure(settings)
    assert brief(made.tick(5.0)) == [(0, Verdict.SPED_UP, "latency")]
    assert made.share(0) == 1.0
    assert made.tick(5.1) == []


def test_an_ejection_restores_the_full_share() -> None:
    made = detector(3)
    slow_seconds(made, 5, [0.3, 0.01, 0.01])
    fail(made, 0, 5, now=5.0)
    assert made.share(0) == 1.0


OBSERVE = OutlierDetection(mode="observe", latency=True)


def test_the_mode_observe_reports_everything_and_ejects_no_backend() -> None:
    made = detector(4, OBSERVE)
    assert brief(fail(made, 0, 100)) == [(0, Verdict.OBSERVED, "consecutive_failures")]
    rate_only = detector(4, OutlierDetection(mode="observe", consecutive_failures=None))
    assert brief(seconds(rate_only, 5, [0.5, 0.0, 0.0, 0.0])) == [(0, Verdict.OBSERVED, "failure_rate")]
    slow = detector(4, OBSERVE)
    assert brief(slow_seconds(slow, 60, [0.3, 0.01, 0.01, 0.01])) == [(0, Verdict.OBSERVED, "latency")]
    for each in (made, rate_only, slow):
        assert not each.is_ejected(0)
        assert not each.is_half_open(0)
        assert each.share(0) == 1.0


def test_a_failing_backend_in_observe_mode_is_reported_less_and_less_often() -> None:
    made = detector(4, OBSERVE)
    told = []
    for step in range(1000):
        now = step / 10
        told += [now for each in made.failed(0, "x", 0, now) + made.tick(now) if each.verdict is Verdict.OBSERVED]
    assert 3 <= len(told) <= 5  # at 0, and after about 10, 20, 30 s more


def test_a_switch_to_observe_ends_an_ejection_without_a_trial() -> None:
    made = on_trial()
    made.reconfigure(OBSERVE)
    assert made.failed(0, "x", 0, 11.0) == []
    assert brief(made.tick(11.1)) == [(0, Verdict.RETURNED, "settings")]
    assert not made.is_ejected(0)


def test_new_limits_apply_from_the_next_failure_on() -> None:
    made = detector()
    fail(made, 0, 2)
    made.reconfigure(OutlierDetection(consecutive_failures=3))
    assert brief(fail(made, 0, 1)) == EJECTED_IN_A_ROW


def test_rare_requests_are_judged_as_soon_as_the_window_has_enough_of_them() -> None:
    """With three requests per second, a backend has the necessary 20 requests after seven seconds. The window has ten
    seconds.
    """
    made = detector(3, RATE_ONLY)
    found = []
    for second in range(10):
        for slot, failures in ((0, 2), (1, 0), (2, 0)):
            made.succeeded(slot, 3 - failures, AnswerTimes.alike(3 - failures, 0.03), float(second))
            found += fail(made, slot, failures, now=float(second))
        found += made.tick(second + 1.0)
    assert brief(found)[0] == (0, Verdict.EJECTED, "failure_rate")


@pytest.mark.parametrize(("window", "ejected"), [(RATE_ONLY.window, True), (60.0, False)])
def test_counts_are_kept_if_the_window_is_unchanged(window: float, ejected: bool) -> None:
    made = detector(3, RATE_ONLY)
    for slot, failures in ((0, 60), (1, 0), (2, 0)):
        fail(made, slot, failures)
        made.succeeded(slot, 100 - failures, AnswerTimes.alike(100 - failures, 1.0), 0.0)
    made.reconfigure(OutlierDetection(consecutive_failures=None, latency=False, window=window))
    assert (brief(until(made, 9.0, 0.0)) == [(0, Verdict.EJECTED, "failure_rate")]) is ejected


def test_changing_the_window_length_resets_the_counts() -> None:
    made = detector(3, RATE_ONLY)
    assert seconds(made, 1, [0.25, 0.0, 0.0]) == []
    made.reconfigure(OutlierDetection(consecutive_failures=None, window=60.0))
    assert until(made, 8.0, 1.0) == []
    decisions = [each for start in range(8, 40) for each in seconds(made, 1, [0.25, 0.0, 0.0], start)]
    assert brief(decisions)[0] == (0, Verdict.EJECTED, "failure_rate")


def test_unknown_slots_are_ignored() -> None:
    made = detector(2)
    assert (
        fail(made, 9, 100) == made.succeeded(9, 5, AnswerTimes.alike(5, 0.1), 0.0) == made.checked_healthy(9, 0.0) == []
    )
    assert not made.is_ejected(9)
    assert not made.is_half_open(9)
    assert made.share(9) == 1.0


def test_a_reused_slot_starts_without_history() -> None:
    made = detector(4)
    fail(made, 0, 5)
    fail(made, 1, 4)
    made.keep([2, 3])
    made.keep(range(4))
    assert not made.is_ejected(0)
    assert fail(made, 1, 4) == []


def test_remaining_backends_keep_their_state() -> None:
    made = detector(4)
    fail(made, 0, 5)
    fail(made, 1, 4)
    made.keep([0, 1, 5, 6])
    assert made.is_ejected(0)
    assert brief(fail(made, 1, 1)) == [(1, Verdict.EJECTED, "consecutive_failures")]


def test_a_smaller_pool_keeps_at_least_one_backend() -> None:
    made = detector(4)
    fail(made, 0, 5)
    fail(made, 1, 5)
    made.keep([0, 1])
    assert [verdict for _, verdict, _ in brief(made.tick(1.0))] == [Verdict.RETURNED]
    assert [made.is_ejected(0), made.is_ejected(1)].count(True) == 1


def test_the_same_seed_gives_the_same_decisions() -> None:
    def run() -> list[Decision]:
        return seconds(detector(4), 60, [0.5, 0.2, 0.0, 0.0])

    assert run() == run() != []


def test_a_backend_that_begins_to_fail_half_of_its_requests_is_ejected_in_seconds() -> None:
    made = detector(4, OutlierDetection(consecutive_failures=None, latency=False))
    decisions: list[Decision] = []
    for second in range(13):
        for slot in range(second >= 10, 4):
            made.succeeded(slot, 250, AnswerTimes.alike(250, 1.5), float(second))
        for _ in range(125 if second >= 10 else 0):
            made.failed(0, "status_5xx", 1, float(second))
        decisions += made.tick(second + 1.0)
    assert [(decision.slot, decision.cause) for decision in decisions] == [(0, "failure_rate")]


def test_during_an_outage_of_all_backends_all_of_them_stay_in_use() -> None:
    made = detector(8)
    for slot in range(8):
        made.succeeded(slot, 100, AnswerTimes(1.0, 100, 0.0), 0.0)
    for _ in range(20):
        for slot in range(8):
            made.failed(slot, "connect_failed", 0, 0.5)
    assert not any(map(made.is_ejected, range(8)))


def test_an_ejected_backend_that_answers_a_request_returns() -> None:
    made = detector()
    fail(made, 0, 5)
    assert brief(made.answered(0, 1.0)) == [(0, Verdict.RETURNED, "trial")]
    assert not made.is_ejected(0)
    assert made.answered(0, 1.0) == [], "it is in use"


def test_one_answer_also_ends_an_ejection_that_follows_soon_after_the_last_one() -> None:
    made = detector()
    for now in (0.0, 2.0):
        assert brief(fail(made, 0, 5, now=now)) == EJECTED_IN_A_ROW
        assert brief(made.answered(0, now + 1.0)) == [(0, Verdict.RETURNED, "trial")]


def test_all_ejections_end_when_the_other_backends_fail_too() -> None:
    made = detector(3)
    fail(made, 0, 5)
    fail(made, 1, 2)
    assert brief(fail(made, 2, 5)) == [(2, Verdict.SPARED, "consecutive_failures"), (0, Verdict.RETURNED, OTHERS_FAIL)]
    made.succeeded(1, PROOF, AnswerTimes.alike(PROOF, 0.01), 1.0)
    [again] = fail(made, 0, 5, now=1.0)
    assert again.verdict is Verdict.EJECTED, "another backend does better now"
    assert again.seconds <= 1.1 * SETTINGS.base_ejection


def test_the_failures_of_a_shared_outage_eject_no_backend_afterwards() -> None:
    made = detector()
    for number in range(400):
        fail(made, number % 4, 9 if number % 4 == 0 else 1, now=number / 200)
    for slot in range(4):
        made.succeeded(slot, 500, AnswerTimes.alike(500, 1.0), 2.0)
    assert until(made, 15.0, 2.0) == []


@pytest.mark.parametrize("backups", [0, 1])
@pytest.mark.parametrize(("backends", "rate"), [(2, 0.8), (4, 0.95), (20, 0.95), (4, 1.0)])
def test_ejections_and_returns_do_not_alternate_while_all_backends_fail(
    backends: int, rate: float, backups: int
) -> None:
    made, rng = OutlierDetector(SETTINGS, Random(1), is_backup=lambda slot: slot >= backends), Random(2)
    made.keep(range(backends + backups))
    decisions = []
    for number in range(2500):
        slot, now = number % backends, number / 500
        decisions += made.tick(now)
        if rng.random() < rate:
            decisions += made.failed(slot, "status_503", 0, now)
        else:
            decisions += made.succeeded(slot, 1, AnswerTimes.alike(1, 0.01), now)
    assert sum(each.verdict is Verdict.EJECTED for each in decisions) <= backends


def test_a_failure_during_a_shared_outage_does_not_look_at_every_backend() -> None:
    looks: list[int] = []

    def is_usable(slot: int) -> bool:
        looks.append(slot)
        return True

    made = OutlierDetector(SETTINGS, Random(1), is_usable)
    made.keep(range(200))
    for number in range(3000):
        made.failed(number % 200, "status_503", 0, number / 3000)
    assert len(looks) < 5 * 3000
