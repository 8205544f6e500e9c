"""Every balancer knows how many requests the others still have at drained backends."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.shared import drained_work
from balancer.fleet.shared.drained_work import LOOK_EVERY, SETTLED, DrainedWork
from tests.unit.fleet import deciding_balancer
from tests.unit.fleet.virtual_store import Store, run, until

SOON = SETTLED + 2 * LOOK_EVERY


class Balancer(deciding_balancer.Balancer):
    """A balancer with `work`, the number of its requests at each backend."""

    def __init__(self, store: Store, name: str, folder: Path) -> None:
        super().__init__(store, name, folder)
        self.nodes = self.keys.nodes
        self.work: dict[tuple[str, str], int] = {}
        self.drained = DrainedWork(self.keys, self.changes, lambda pool, backend: self.work.get((pool, backend), 0))

    def elsewhere(self) -> dict[str, int | None]:
        return self.drained.elsewhere("web", "a")


@asynccontextmanager
async def balancers(store: Store, folder: Path, *names: str) -> AsyncIterator[list[Balancer]]:
    made = [Balancer(store, name, folder) for name in names]
    tasks = {each: asyncio.create_task(run_all(each)) for each in made}
    try:
        await until(lambda: all(len(each.nodes.live) == len(names) for each in made))
        yield made
    finally:
        for task in tasks.values():
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task


async def run_all(balancer: Balancer) -> None:
    async with asyncio.TaskGroup() as tasks:
        for part in (balancer.nodes, balancer.changes, balancer.drained):
            tasks.create_task(part.run())


def test_request_counts_of_other_balancers_are_unknown_until_they_also_drain(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2", "n3") as (first, second, _):
            second.work["web", "a"] = 2
            assert first.elsewhere() == {}
            await first.drain()
            assert first.elsewhere() == {"n2": None, "n3": None}
            await asyncio.sleep(SOON)
            assert first.elsewhere() == {"n2": 2, "n3": 0}
            second.work["web", "a"] = 0
            await asyncio.sleep(SOON)
            assert first.elsewhere() == {"n2": 0, "n3": 0}

    run(scenario)


def test_the_report_of_an_earlier_drain_does_not_count(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            await asyncio.sleep(SOON)
            assert first.elsewhere() == {"n2": 0}
            await first.drain(False)
            assert first.elsewhere() == {}
            second.work["web", "a"] = 5
            await second.drain()
            await until(lambda: first.says() == (None, True))
            assert first.elsewhere() == {"n2": None}
            await asyncio.sleep(SOON)
            assert first.elsewhere() == {"n2": 5}

    run(scenario)


def test_a_balancer_without_reports_stays_unknown(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (first,):
            task = asyncio.create_task(Nodes(store.link("old")).run())
            await until(lambda: len(first.nodes.live) == 2)
            await first.drain()
            await asyncio.sleep(10 * SOON)
            assert first.elsewhere() == {"old": None}
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task

    run(scenario)


def test_the_newest_drains_are_reported_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (first,):
            for name in "abc":
                await first.drain(name=name)
                await asyncio.sleep(SOON)
            monkeypatch.setattr(drained_work, "ENTRIES_MAX", 2)
            assert [each.name for each in first.drained._own()] == ["b", "c"]

    run(scenario)


@pytest.mark.parametrize("returns", [True, False], ids=["the successor reports", "the successor fails"])
def test_the_requests_of_a_balancer_are_unknown_during_its_upgrade(tmp_path: Path, returns: bool) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (first,):
            old = Balancer(store, "n2", tmp_path)
            task = asyncio.create_task(run_all(old))
            await until(lambda: len(first.nodes.live) == 2)
            await old.drained.announce_successor()
            await asyncio.sleep(SOON)
            task.cancel()
            await until(lambda: len(first.nodes.live) == 1)
            await first.drain()
            await asyncio.sleep(10 * SOON)
            assert first.elsewhere() == {"n2": None}
            (tmp_path / "new").mkdir()
            new = Balancer(store, "n2", tmp_path / "new")
            new.work["web", "a"] = 3
            task = asyncio.create_task(run_all(new) if returns else asyncio.sleep(0))
            await asyncio.sleep(drained_work.SUCCESSOR_WITHIN)
            assert first.elsewhere() == ({"n2": 3} if returns else {})
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    run(scenario)
