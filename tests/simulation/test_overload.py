"""The short form of `python -m loadtest concurrency`."""

import pytest

from loadtest.resilience.concurrency import HARMLESS, LONG, LOSS_MAX, OVERLOADS, START, in_time


@pytest.mark.ci
@pytest.mark.parametrize("workers", [1, 4])
def test_an_overloaded_pool_serves_nearly_what_it_can(workers):
    workload = OVERLOADS["w7"]._replace(lasts=5)
    result = workload.run(workers=workers)
    assert in_time(result, START + 2, START + 5) > 31  # a third is possible
    assert in_time(result, START + 5.5, START + 10) == 100
    assert result.limited_s < 5 + 4
    assert 14 <= result.overload.missing_backends <= 22  # 16 are missing


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.ci if name in ("late", "too late", "impatient") else pytest.mark.full)
        for name in HARMLESS
    ],
)
def test_the_limit_does_no_harm_without_an_overload(name):
    result = HARMLESS[name].run()
    plain = HARMLESS[name].run(limits=False) if result.limited_s else result
    assert 100 * result.in_time >= 100 * plain.in_time - LOSS_MAX


@pytest.mark.full
def test_the_limit_does_not_drift_in_ten_minutes():
    result, end = LONG.run(), START + LONG.lasts
    assert in_time(result, end - 60, end) >= in_time(result, START, START + 60) > 30
    assert result.limited_s < LONG.lasts + 4


@pytest.mark.full
def test_the_limit_holds_for_clients_that_wait_as_long_as_a_long_poll():
    workload = OVERLOADS["patient"]
    assert in_time(workload.run(), 100, workload.lasts) > 40  # about 45 is possible
