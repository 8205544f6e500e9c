"""The records of what went wrong at backends: failures, outages and slow answers."""

from math import log

from balancer.admin.fault_records import FRESH, LONGEST_LASTS, STABLE_AFTER, FaultRecords
from balancer.admin.status import NO_FAULTS
from balancer.health.known_backend import EventKind, HealthEvent
from balancer.health.latency_outliers import NO_TIMES, AnswerTimes
from balancer.health.streak import NO_STREAK, one_failure


def happen(records: FaultRecords, *kinds: EventKind, expected: bool = False) -> None:
    for kind in kinds:
        records.happened(0, HealthEvent(kind, 0, evidence=kind.value), 10.0, expected=expected)


def answer(records: FaultRecords, seconds: range, each: float) -> None:
    """Report ten answers in each second."""
    for now in seconds:
        records.succeeded(0, AnswerTimes.alike(10, 10 * each), now)


def test_a_success_resets_the_count_of_consecutive_failures() -> None:
    records = FaultRecords()
    for time in (1.0, 2.0, 4.0, 5.0):
        records.results(0).add(3.0, one_failure("connect_failed", time), 0.0)
    assert records.faults(0, 0.0).failures_in_a_row == 2
    happen(records, EventKind.RETURNED)
    assert records.faults(0, 0.0).failing_since == "1970-01-01T00:00:04.000Z"
    records.results(0).add(6.0, NO_STREAK, 0.0)
    assert (records.faults(0, 0.0).failures_in_a_row, records.faults(0, 0.0).last_failure) == (0, "connect_failed")
    records.keep(lambda slot: False)
    assert records.faults(0, 0.0) == NO_FAULTS


def test_each_outage_outside_a_drain_counts_once_and_is_forgotten_later() -> None:
    records = FaultRecords()
    happen(records, EventKind.EJECTED, EventKind.BECAME_UNHEALTHY, EventKind.HALF_OPEN, EventKind.EJECTED)
    happen(records, EventKind.BECAME_HEALTHY, EventKind.RETURNED)
    happen(records, EventKind.BECAME_UNHEALTHY, EventKind.BECAME_HEALTHY, expected=True)
    assert records.faults(0, 10.0).outages == 1
    happen(records, EventKind.BECAME_UNHEALTHY)
    assert (records.faults(0, 10.0).outages, records.faults(0, 10.0).last_outage) == (2, "became_unhealthy")
    assert records.faults(0, 10.0 + STABLE_AFTER) == NO_FAULTS


def test_a_backend_with_many_slow_answers_counts_as_slow_until_it_recovers_or_idles() -> None:
    records = FaultRecords()
    answer(records, range(30), 0.01)
    answer(records, range(30, 36), 1.0)
    assert not records.faults(0, 36.0).slow_ms
    answer(records, range(36, 42), 1.0)
    assert (records.faults(0, 42.0).slow_ms, round(records.faults(0, 42.0).usual_ms, -1)) == (1000.0, 10.0)
    assert not records.faults(0, 42.0 + FRESH).slow_ms
    answer(records, range(42, 48), 0.01)
    assert not records.faults(0, 48.0).slow_ms


def test_a_lasting_slow_response_time_becomes_the_usual_time() -> None:
    records = FaultRecords()
    answer(records, range(30), 0.1)
    answer(records, range(30, 180), 1.0)
    assert records.faults(0, 180.0).slow_ms
    answer(records, range(180, 300), 1.0)
    assert not records.faults(0, 300.0).slow_ms


def test_more_requests_to_a_slow_route_do_not_make_a_backend_slow() -> None:
    records = FaultRecords()
    for slot in (0, 1):
        for now in range(30):
            records.succeeded(slot, AnswerTimes.alike(10, 0.1), now)
    for now in range(30, 90):
        records.succeeded(0, AnswerTimes(10, 6 * 0.01 + 4 * 2.0, 6 * log(0.01) + 4 * log(2.0)), now)
        records.succeeded(1, AnswerTimes.alike(1, 2.0 if now % 2 else 0.01), now)
        assert records.faults(0, now) == records.faults(1, now) == NO_FAULTS


def test_the_longest_response_time_is_remembered_for_a_while() -> None:
    records = FaultRecords()
    assert records.longest_answer(0, 0.0) == 0.0
    answer(records, range(1), 25.0)
    records.succeeded(0, NO_TIMES, 1.0)
    answer(records, range(1, 30), 0.01)
    assert (records.longest_answer(0, 30.0), records.longest_answer(0, LONGEST_LASTS)) == (25.0, 0.0)
