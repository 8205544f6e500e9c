"""Garbage collection in a process that keeps very many objects."""

import gc
import subprocess
import sys
import weakref
from collections.abc import Iterator

import pytest

from balancer.cluster.store.responses import KeyValue
from balancer.daemon.processes.process_setup import SPARE_BLOCKS, CycleCollector, collect_in_short_steps


@pytest.fixture
def _own_thresholds() -> Iterator[None]:
    before = gc.get_threshold()
    yield
    gc.set_threshold(*before)


@pytest.mark.usefixtures("_own_thresholds")
def test_a_garbage_collection_never_visits_all_objects_of_a_large_store() -> None:
    visited: dict[int, int] = {}

    def noted(phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            generation = info["generation"]
            young = sum(len(gc.get_objects(number)) for number in range(generation + 1))
            visited[generation] = max(visited.get(generation, 0), young)

    collect_in_short_steps()
    gc.collect(1)
    gc.callbacks.append(noted)
    try:
        kept = [[number] for number in range(200_000)]
    finally:
        gc.callbacks.remove(noted)
    assert len(kept) == 200_000
    assert visited.keys() == {0, 1}
    assert max(visited.values()) < 12_000


def test_a_garbage_collection_does_not_visit_the_versions_of_keys() -> None:
    changes = (KeyValue(b"a", 2, 2, 1, b"value"),)
    assert not gc.is_tracked(changes[0])
    gc.collect(0)
    assert not gc.is_tracked(changes)


class Cycle:
    def __init__(self, blocks: int) -> None:
        self.parts = [self, *([] for _ in range(blocks))]


@pytest.fixture
def cycles(_own_thresholds: None) -> CycleCollector:
    gc.collect()
    collect_in_short_steps()
    return CycleCollector(frozen_blocks=sys.getallocatedblocks())


def test_old_cycles_are_freed_when_the_memory_has_grown(cycles: CycleCollector) -> None:
    assert not cycles.is_due()
    for _ in range(2):
        garbage = weakref.ref(Cycle(2 * SPARE_BLOCKS))
        assert cycles.is_due()
        cycles.collect()
        assert garbage() is None


def test_live_objects_cause_one_collection_for_each_doubling(cycles: CycleCollector) -> None:
    kept = [Cycle(2 * SPARE_BLOCKS)]
    cycles.collect()
    kept.append(Cycle(2 * SPARE_BLOCKS))
    assert not cycles.is_due()
    kept.append(Cycle(2 * SPARE_BLOCKS))
    assert cycles.is_due()


def test_a_store_causes_no_collection_while_it_grows_or_shrinks(cycles: CycleCollector) -> None:
    store = Cycle(4 * SPARE_BLOCKS)
    cycles.expect(len(store.parts))
    assert not cycles.is_due()
    cycles.expect(0)  # a compaction frees its memory later
    assert not cycles.is_due()


LARGE_RELOADS = """
import sys
from balancer.daemon.processes.process_setup import Settling, settle_memory

settle_memory()
settling = Settling()
for _ in range(15):
    settling.begin()
    configuration = [[] for _ in range(160_000)]
    configuration.append(configuration)
    settling.settle()
    print(sys.getallocatedblocks())
"""


def test_cycles_that_large_reloads_have_frozen_do_not_pile_up() -> None:
    printed = subprocess.check_output([sys.executable, "-c", LARGE_RELOADS], timeout=60)
    first, *later = map(int, printed.split())
    assert max(later) < 3 * first
