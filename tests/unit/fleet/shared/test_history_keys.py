"""The history of decisions: its order, its bounds, and what it does without the cluster."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from balancer.admin.authors import Author
from balancer.admin.decisions import ENTRIES_MAX
from balancer.client.errors import RefusedError
from balancer.client.kv import Operation
from balancer.cluster.store.errors import Code
from balancer.cluster.store.requests import Compare
from balancer.fleet.keys import HISTORY, KNOWN
from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.saved.history import History
from balancer.fleet.shared import history_keys
from balancer.fleet.shared.history_keys import ClusterHistory, history_put
from balancer.fleet.values import Mark
from tests.support.daemons.saved_files import loaded
from tests.support.running.virtual_loop import loop_time
from tests.unit.fleet.virtual_store import Store, run

ALICE = Author("alice@n1", "kernel update")


class Balancer:
    def __init__(self, store: Store, file: Path) -> None:
        keys = store.keys("n1")
        self.link = keys.link
        self.local = History(loaded(file))
        self.cluster = ClusterHistory(keys, self.local)

    async def listed(self) -> list[str]:
        entries, _ = await self.cluster.entries()
        return [entry.what for entry in self.local.merged_with(entries)]


@asynccontextmanager
async def running(store: Store, folder: Path) -> AsyncIterator[Balancer]:
    balancer = Balancer(store, folder / "history.json")
    tasks = [asyncio.create_task(part.run()) for part in (balancer.cluster, Nodes(balancer.link))]
    await asyncio.sleep(1)
    try:
        yield balancer
    finally:
        balancer.link.wire.mend()
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


async def decide(store: Store, what: str) -> int:
    answer = await store.keys("n2").write(history_put(ALICE, what))
    await asyncio.sleep(2)
    return answer.revision


def test_revisions_order_the_entries_also_if_a_clock_runs_backward(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history_keys, "wall", iter([300.0, 200.0, 100.0]).__next__)

    async def scenario(store: Store) -> None:
        async with running(store, tmp_path) as balancer:
            balancer.local.record(ALICE, "a")
            revision = await decide(store, "b")
            (entry,), error = await balancer.cluster.entries()
            assert (entry.revision, entry.everywhere, Author(entry.by, entry.message)) == (revision, True, ALICE)
            assert not error
            balancer.local.record(ALICE, "c")
            await decide(store, "d")
        restarted = Balancer(store, tmp_path / "history.json")  # it has not reached the cluster yet
        restarted.local.record(ALICE, "e")
        await decide(store, "f")
        assert await restarted.listed() == [*"abcdef"]

    run(scenario)


def test_entries_of_a_new_cluster_follow_the_local_ones(tmp_path: Path) -> None:
    earlier = History(loaded(tmp_path / "history.json"))
    earlier.follow(5000)
    earlier.record(ALICE, "a")

    async def scenario(store: Store) -> None:
        async with running(store, tmp_path) as balancer:
            await decide(store, "b")
            assert await balancer.listed() == ["a", "b"]

    run(scenario)


def test_without_a_majority_the_known_entries_come_at_once(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with running(store, tmp_path) as balancer:
            await decide(store, "a")
            balancer.link.wire.cut()
            await asyncio.sleep(3)
            began = loop_time()
            entries, error = await balancer.cluster.entries()
            assert ([entry.what for entry in entries], loop_time() - began) == (["a"], pytest.approx(1))
            assert "no majority" in error

    run(scenario)


def test_the_oldest_entries_of_the_cluster_are_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history_keys, "ENTRIES_MAX", 3)
    monkeypatch.setattr(history_keys, "AT_ONCE", 2)

    async def scenario(store: Store) -> None:
        for what in "abcdefg":
            await decide(store, what)
        await store.client()[0].put(f"{HISTORY.prefix}x", b"\x1b[2J")
        async with running(store, tmp_path) as balancer:
            await asyncio.sleep(5)
            *kept, damaged = await balancer.listed()
            assert kept == ["f", "g"]
            assert damaged.startswith(f"{HISTORY.prefix}x cannot be read")

    run(scenario)


def test_the_local_history_is_bounded_and_replaces_a_damaged_file(tmp_path: Path) -> None:
    path = tmp_path / "history.json"
    path.write_text("{")
    file = loaded(path)
    file.may_write = False  # a thousand waits for the disk would be slow
    history = History(file)
    for number in range(ENTRIES_MAX + 1):
        history.record(Author(), str(number))
    file.may_write = True
    file.flush()
    assert [int(entry.what) for entry in History(loaded(path)).merged_with([])] == [*range(1, ENTRIES_MAX + 1)]
    assert path.with_suffix(".unreadable").read_text() == "{"


@pytest.mark.parametrize("code", [Code.PERMISSION_DENIED, Code.RESOURCE_EXHAUSTED])
def test_a_decision_is_stored_without_an_entry_that_is_refused(code: Code) -> None:
    async def scenario(store: Store) -> None:
        keys = store.keys("n1")
        txn = keys.link.client.txn

        async def refusing(compare: Sequence[Compare], then: Sequence[Operation]) -> object:
            if len(then) > 1:
                raise RefusedError(code, "refused")
            return await txn(compare, then=then)

        keys.link.client.txn = refusing
        outcome = await keys.write(KNOWN.put("n1", Mark()), history_put(ALICE, "drain web a"))
        assert [*outcome.stored] == [KNOWN.at("n1")]

    run(scenario)
