"""Ticks become longer while the event loop or the disk is slow."""

from balancer.cluster.member.adaptive_tick import MOST, SEEN, AdaptiveTick


def test_slow_disk_writes_make_the_ticks_longer() -> None:
    pace = AdaptiveTick(0.01, 0.3)
    for _ in range(SEEN):
        pace.synced(0.06)
        pace.ticked(0.0)
    assert pace.stretch == 2.0


def test_a_single_slow_write_is_forgotten_without_further_writes() -> None:
    """Otherwise, a cluster with little traffic would notice a lost leader late for hours, because it seldom writes."""
    pace = AdaptiveTick(0.01, 0.3)
    pace.synced(0.5)
    for _ in range(SEEN // 2):
        pace.ticked(0.0)
    assert pace.stretch == MOST
    for _ in range(SEEN):
        pace.ticked(0.0)
    assert pace.stretch == 1.0
    assert pace.sync_p99 == 0.5


def test_a_very_late_tick_starts_a_measurement_that_ends_by_itself() -> None:
    pace = AdaptiveTick(0.01, 0.3)
    pace.ticked(0.02)
    assert not pace.is_measuring
    pace.ticked(0.04)
    for _ in range(SEEN - 1):
        assert pace.is_measuring
        pace.ticked(0.0)
    assert not pace.is_measuring


def test_a_slow_write_also_counts_and_is_forgotten_during_sleep() -> None:
    pace = AdaptiveTick(0.01, 0.3)
    pace.synced(0.5)
    for stretch in (MOST, 1.0):
        for _ in range(SEEN // 8):
            pace.skipped(5)
        assert pace.stretch == stretch
