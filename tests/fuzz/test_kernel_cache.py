"""Fuzzes the extension for cached files."""

import pytest

from tests.fuzz import sanitized
from tests.support.running.kernel_cache import KERNEL_CACHE
from tests.support.running.tiers import scaled

SEED = 20261229


@KERNEL_CACHE
def test_a_short_run_of_random_inputs_causes_no_fault() -> None:
    from tests.fuzz.kernel_cache import CAMPAIGN  # it needs the extension

    assert {"read", "ENOENT", "EXDEV"} <= CAMPAIGN.run(SEED, 150).keys()


@KERNEL_CACHE
@pytest.mark.full(small="test_a_short_run_of_random_inputs_causes_no_fault")
@pytest.mark.timeout(0)
@pytest.mark.skipif(not sanitized.runtime(), reason="gcc has no sanitizers here")
@pytest.mark.parametrize("count", [scaled(1_000)])
def test_the_sanitizers_find_nothing(count: int) -> None:
    done = sanitized.run(count, SEED, peer="disk")
    assert done.returncode == 0, done.stdout
    assert all(f"  {label}: " in done.stdout for label in ("read", "ENOENT", "EXDEV"))
