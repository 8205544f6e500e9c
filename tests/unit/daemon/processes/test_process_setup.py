"""Garbage collection in a process that keeps very many objects."""

import gc
from collections.abc import Iterator

import pytest

from balancer.cluster.store.responses import KeyValue
from balancer.daemon.processes.process_setup import collect_in_short_steps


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
