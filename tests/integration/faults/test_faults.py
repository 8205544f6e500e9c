"""Faults of backends and workers under load cause only a limited number of failures for clients."""

import sys
from pathlib import Path

import pytest

from loadtest.resilience.steady.load import Size
from loadtest.resilience.steady.proxies import OURS
from loadtest.resilience.steady.run import DEFAULT, problems, run_row
from loadtest.resilience.steady.scenarios import SCENARIOS, Scenario
from tests.support.running.tiers import scaled

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

FULL = Size(gets=scaled(8_000), posts=scaled(2_000), seconds=scaled(10))
OUTAGE = Size(gets=800, posts=200, seconds=10.0)  # longer than `retry.wait`; each waiting request needs a connection
SMALL = {"killed"}
IN_CI = {"worker_killed", "three_killed", "silence", "half_500", "reset", "all_down"}
"""Together with SMALL one row of each kind. The others cause the same fault in another way."""
CASES = [
    *(pytest.param(each, DEFAULT, id=f"{each.name}-small") for each in SCENARIOS if each.name in SMALL),
    *(
        pytest.param(
            each, OUTAGE if each.name == "all_down" else DEFAULT, id=f"{each.name}-small", marks=pytest.mark.ci
        )
        for each in SCENARIOS
        if each.name in IN_CI
    ),
    *(
        pytest.param(each, FULL, id=f"{each.name}-full", marks=(pytest.mark.full, pytest.mark.timeout(300)))
        for each in SCENARIOS
    ),
]


@pytest.mark.parametrize(("scenario", "size"), CASES)
def test_a_fault_causes_no_more_failures_than_allowed(scenario: Scenario, size: Size, tmp_path: Path) -> None:
    row = run_row(scenario, OURS, size, tmp_path)
    assert row is not None
    assert problems(scenario, row) == [], f"{dict(row.kinds)}, at the origins {dict(row.journal.kinds)}"
