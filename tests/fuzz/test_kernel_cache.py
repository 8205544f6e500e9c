"""Fuzzes the extension for cached files."""

import pytest

from tests.fuzz import sanitized
from tests.support.running.kernel_cache import KERNEL_CACHE

SEED = 20261229


@KERNEL_CACHE
@pytest.mark.ci
@pytest.mark.skipif(not sanitized.runtime(), reason="gcc has no sanitizers here")
@pytest.mark.parametrize("count", [150, pytest.param(20_000, marks=[pytest.mark.full, pytest.mark.timeout(0)])])
def test_the_sanitizers_find_nothing(count: int) -> None:
    done = sanitized.run(count, SEED, peer="disk")
    assert done.returncode == 0, done.stdout
    assert all(f"  {label}: " in done.stdout for label in ("read", "ENOENT", "EXDEV"))
