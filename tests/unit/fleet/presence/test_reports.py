"""Each balancer publishes its report when it changes, and knows the reports of all others."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from balancer import __version__
from balancer.fleet.keys import REPORTS
from balancer.fleet.presence.report import Report
from balancer.fleet.presence.reports import NOT_REPORTED, TRAFFIC_EVERY, Reports
from balancer.telemetry import events
from tests.unit.fleet.virtual_store import Store, run, until


class Balancer:
    def __init__(self, store: Store, name: str, *, embedded: bool = True) -> None:
        keys = store.keys(name, embedded=embedded)
        self.link, self.nodes = keys.link, keys.nodes
        self.reports = Reports(keys, self._describe)
        self.report = Report(release="0.9.0", ready=True, fingerprint=name)

    async def _describe(self) -> Report:
        return self.report

    def change(self, **fields: object) -> None:
        self.report = replace(self.report, **fields)

    def knows(self, other: Balancer) -> bool:
        return self.reports.of_live().get(other.link.name) == other.report


@asynccontextmanager
async def running(store: Store, *names: str, embedded: bool = True) -> AsyncIterator[list[Balancer]]:
    made = [Balancer(store, name, embedded=embedded) for name in names]
    tasks = [asyncio.create_task(part.run()) for each in made for part in (each.nodes, each.reports)]
    try:
        await until(lambda: all(one.knows(other) for one in made for other in made))
        yield made
    finally:
        for task in tasks:
            task.cancel()
        for each in made:
            await each.link.close()
        await asyncio.wait(tasks)


async def revision(store: Store) -> int:
    return (await store.client()[0].get_prefix(REPORTS.prefix)).header.revision


def test_a_change_is_written_once_and_an_idle_cluster_writes_nothing() -> None:
    async def scenario(store: Store) -> None:
        async with running(store, "n1", "n2") as (first, second):
            before = await revision(store)
            with capture_logs() as logged:
                second.change(ready=False, reason="draining", shared={"site": 7})
                await until(lambda: first.knows(second), 1.1)
                await asyncio.sleep(120)
            assert await revision(store) == before + 1
            assert logged == []

    run(scenario)


def test_traffic_is_written_only_after_a_large_step_and_not_too_often() -> None:
    async def scenario(store: Store) -> None:
        async with running(store, "n1", "n2") as (first, second):
            second.change(per_second=100.0)
            await until(lambda: first.knows(second), TRAFFIC_EVERY + 2)
            before, rng = await revision(store), Random(1)
            for _ in range(60):
                second.change(per_second=rng.uniform(80, 120))
                await asyncio.sleep(1)
            assert await revision(store) == before
            for step in range(60):
                second.change(per_second=1000.0 * (step + 1) ** 3)
                await asyncio.sleep(1)
            assert 1 < await revision(store) - before <= 60 / TRAFFIC_EVERY + 1
            for rate in (0.1, 0.0):
                second.change(per_second=rate)
                await until(lambda: first.knows(second), TRAFFIC_EVERY + 2)

    run(scenario)


@pytest.mark.parametrize(
    "value",
    [
        b"\xff",
        b'{"version": 2, "release": "1"}',
        b'{"version": 1, "release": "%b"}' % (b"x" * 201),
        b'{"version": 1, "release": "1", "per_second": -1}',
        b'{"version": 1, "release": "1", "problems": ["a", "a", "a", "a", "a", "a"]}',
        b'{"version": 1, "release": "1", "shared": {%b}}' % b",".join(b'"%d": 1' % n for n in range(5000)),
    ],
    ids=range(6),
)
def test_an_invalid_report_is_ignored_and_its_owner_repairs_it(value: bytes) -> None:
    async def scenario(store: Store) -> None:
        async with running(store, "n1", "n2") as (first, second):
            with capture_logs() as logged:
                await store.client()[0].put(REPORTS.prefix + "n2", value)
                await until(lambda: first.reports.of_live()["n2"] == Report(release=__version__, reason=NOT_REPORTED))
                await until(lambda: first.knows(second))
            assert {entry["event"] for entry in logged} == {events.KEY_IGNORED}

    run(scenario)


def test_a_report_returns_with_the_next_lease() -> None:
    async def scenario(store: Store) -> None:
        async with running(store, "n1", "n2") as (first, second):
            second.link.wire.cut()
            await until(lambda: "n2" not in first.reports.of_live())
            second.link.wire.mend()
            await until(lambda: first.knows(second), 30)

    run(scenario)
