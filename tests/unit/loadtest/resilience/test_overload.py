"""The measurement of an overload: the capacity of its backends, its limits, and a short run with real daemons."""

import asyncio
from pathlib import Path

import pytest
import uvloop

from loadtest.resilience.overload import AT_ONCE, QUEUE, RATE, Backend, Run, measure, problems


def run(attempts: int, *good: int) -> Run:
    return Run([100] * len(good), [attempts] * len(good), list(good), 0, 0.0)


def test_a_backend_refuses_requests_beyond_its_capacity_and_queue() -> None:
    backend = Backend(capacity=100, failing=0.0, seed=0)
    ends = [backend.accept(1.0) for _ in range(AT_ONCE + QUEUE + 5)]
    assert ends[:AT_ONCE] == [(pytest.approx(1.04), "200")] * AT_ONCE
    assert sum(kind == "200" for _, kind in ends) == AT_ONCE + QUEUE
    assert ends[-1] == (1.0, "503")
    assert backend.accept(1.1) == (pytest.approx(1.14), "200")


def test_a_backend_without_capacity_refuses_all() -> None:
    assert Backend(capacity=0, failing=0.0, seed=0).accept(1.0) == (1.0, "503")


def test_the_overload_test_reports_each_exceeded_limit() -> None:
    good = run(120, 90, 90, 90)
    assert problems(good, good) == []
    assert "1.210 attempts" in problems(run(121, 90, 90, 90), good)[0]
    assert "fell from 90 to 87" in problems(run(120, 90, 90, 87), good)[0]
    assert "with `retry: off`" in problems(run(120, 88, 88, 88), good)[0]


@pytest.mark.ci
def test_a_short_run_counts_all_requests_and_attempts(tmp_path: Path) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        default, off = runner.run(measure(1, 100, 0.1, tmp_path))
    for each in (default, off):
        assert sum(each.requests) == RATE
        assert sum(each.attempts) >= RATE
        assert 0 < sum(each.good) < RATE
