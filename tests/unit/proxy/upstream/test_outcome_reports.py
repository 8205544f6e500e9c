"""What a worker reports about its attempts: failures at once, and the number of successes every second."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from balancer import errors
from balancer.balancing.backend import Address, BackendState
from balancer.health.latency_outliers import AnswerTimes
from balancer.health.retry import failure_reason
from balancer.proxy.upstream.backend_counters import BackendCounters
from balancer.proxy.upstream.outcome_reports import EVERY, FailureReport, OutcomeReports, SuccessReport
from balancer.telemetry.registry import Registry
from tests.support.running import polling

type Told = list[tuple[list[FailureReport], list[SuccessReport]]]


def backend(slot: int = 3) -> BackendState:
    made = BackendState(pool="p", name="b", address=Address("127.0.0.1", 1), slot=slot)
    made.counters = BackendCounters(Registry(), "p", "b")
    return made


def run(test: Callable[[OutcomeReports, Told], Awaitable[None]]) -> None:
    async def main() -> None:
        told: Told = []
        reports = OutcomeReports(asyncio.get_running_loop())
        reports.send = lambda failures, successes: told.append((failures, successes))
        await test(reports, told)

    asyncio.run(main())


until = partial(polling.until, seconds=5, pause=0)


def test_failures_in_one_iteration_of_the_event_loop_are_sent_together() -> None:
    async def check(reports: OutcomeReports, told: Told) -> None:
        one = backend()
        loop = asyncio.get_running_loop()
        began = loop.time()  # before the first report, so that a pause of this process cannot shorten the interval
        reports.failed(one, "upstream_reset")
        reports.failed(one, "connect_failed")
        assert not told, "the turn is not over"
        await until(lambda: len(told) == 1)
        reports.failed(one, "upstream_reset")
        await until(lambda: len(told) == 2)
        assert loop.time() - began >= EVERY * 0.8
        assert told == [([(3, "upstream_reset", 0), (3, "connect_failed", 0)], []), ([(3, "upstream_reset", 0)], [])]

    run(check)


def test_successes_that_precede_a_failure_are_reported_only_once() -> None:
    async def check(reports: OutcomeReports, told: Told) -> None:
        one = backend()
        one.counters.codes[2] += 4
        one.counters.codes[4] += 1  # an error of the client is no failure of the backend
        reports.failed(one, "upstream_reset")
        reports.failed(one, "upstream_reset")
        await until(lambda: bool(told))
        assert told[0][0] == [(3, "upstream_reset", 5), (3, "upstream_reset", 0)]

    run(check)


def test_a_response_that_fails_after_a_good_status_does_not_count_as_a_success() -> None:
    async def check(reports: OutcomeReports, told: Told) -> None:
        one = backend()
        one.counters.codes[2] += 1  # the head was good, but the body was incomplete
        one.counters.spoiled += 1
        reports.failed(one, "upstream_truncated")
        await until(lambda: bool(told))
        reports.succeeded([one])
        assert told == [([(3, "upstream_truncated", 0)], [])]

    run(check)


def test_a_report_counts_new_successes_and_omits_backends_without_any() -> None:
    async def check(reports: OutcomeReports, told: Told) -> None:
        busy, quiet = backend(1), backend(2)
        busy.counters.codes[2] += 2
        busy.counters.codes[4] += 1
        busy.counters.first_byte += 0.5
        reports.succeeded([busy, quiet])
        reports.succeeded([busy, quiet])
        assert told == [([], [(1, 3, AnswerTimes(2, 0.5, 0.0))])]

    run(check)


def test_a_backend_is_blamed_only_for_its_own_failures() -> None:
    for row in errors.OUTCOMES.values():
        assert (failure_reason(row, 200) == row.reason) == row.counts_against_backend
        if row.source is errors.Source.DOWNSTREAM:
            assert not failure_reason(row, 503), "the client's doing is never the backend's fault"
    assert not failure_reason(errors.STALE_CONNECTION, 0), "closing an idle connection is no fault"
    statuses = [status for status in range(100, 600) if failure_reason(errors.COMPLETED, status)]
    assert statuses == [500, 502, 503, 504, *range(506, 600)]
    assert failure_reason(errors.COMPLETED, 999) == "status_5xx"
