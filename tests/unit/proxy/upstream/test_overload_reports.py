"""Each overload is reported once for all workers, and at a bounded rate."""

from types import SimpleNamespace
from typing import Any

from structlog.testing import capture_logs

from balancer.balancing.overload.limiter import Overload
from balancer.balancing.overload.waste import Waste
from balancer.proxy.upstream.overload_reports import QUIET, OverloadReports
from balancer.telemetry import events, metrics
from balancer.telemetry.registry import Registry

STEP = 0.125
CROWD = Overload(limit=24, served=800.0, offered=4000.0, backends=8, one_client=False)


class Workers:
    def __init__(self) -> None:
        self.registries = [Registry(), Registry()]
        self.reports = [OverloadReports(each) for each in self.registries]
        self._now = 100.0

    def see(self, overload: Overload | None, seconds: float, leader: int = 0) -> None:
        for _ in range(round(seconds / STEP)):
            self._now += STEP
            for number, reports in enumerate(self.reports):
                limiter = SimpleNamespace(overload=overload, leads=overload is not None and number == leader)
                limiter.waste = Waste()
                plan: Any = SimpleNamespace(name="app", state=SimpleNamespace(limiter=limiter))
                reports.look(plan, self._now)

    def total(self, family: str) -> float:
        return sum(each.cells(family, "app")[0] for each in self.registries)


def test_a_pool_without_an_overload_has_no_series() -> None:
    workers = Workers()
    workers.see(None, 1.0)
    assert [each.changes() for each in workers.registries] == [[], []]


def test_events_and_metrics_count_once_also_if_the_leader_changes() -> None:
    workers = Workers()
    with capture_logs() as logs:
        for leader in (0, 1):
            workers.see(CROWD, 2.0, leader)
            assert (workers.total(metrics.CONCURRENCY_LIMIT), workers.total(metrics.MISSING_BACKENDS)) == (24, 32)
        workers.see(None, QUIET + 1.0)
    assert [each["event"] for each in logs] == [events.OVERLOAD_BEGAN, events.OVERLOAD_MEASURED, events.OVERLOAD_ENDED]
    assert (workers.total(metrics.CONCURRENCY_LIMIT), workers.total(metrics.MISSING_BACKENDS)) == (0, 0)
    assert workers.total(metrics.LIMITED_SECONDS) == logs[-1]["duration_ms"] / 1000 == 4.0 - STEP


def test_the_figures_leave_out_the_times_without_responses_and_without_excess_load() -> None:
    workers = Workers()
    with capture_logs() as logs:
        workers.see(CROWD._replace(served=0.0), 2.0)
        workers.see(CROWD, 2.0)
        workers.see(CROWD._replace(served=100.0, offered=100.0), 30.0)
    [measured] = [each for each in logs if each["event"] == events.OVERLOAD_MEASURED][:1]
    assert (measured["served_per_second"], measured["offered_per_second"]) == (800, 4000)
    assert measured["missing_backends"] == 32


def test_a_limit_that_comes_and_goes_is_one_episode() -> None:
    workers = Workers()
    with capture_logs() as logs:
        for _ in range(15):
            workers.see(CROWD, 1.0)
            workers.see(None, 1.0)
    assert [each["event"] for each in logs] == [events.OVERLOAD_BEGAN, *[events.OVERLOAD_MEASURED] * 3]


def test_the_episode_of_a_removed_pool_ends() -> None:
    workers = Workers()
    workers.see(CROWD, 0.5)
    with capture_logs() as logs:
        for reports in workers.reports:
            reports.keep_only(())
    assert [each["event"] for each in logs] == [events.OVERLOAD_ENDED]
    assert workers.total(metrics.CONCURRENCY_LIMIT) == 0
