"""Jobs that two machines start every night, although one of their clocks is a second late."""

import asyncio
import time
from collections import Counter
from types import SimpleNamespace

import pytest

from balancer.client import Coordination
from balancer.client.once import Once

pytestmark = pytest.mark.ci

JOBS, NIGHTS = 100, 2
NIGHT = 24 * 3600.0  # seconds from one start of a job to the next one
PERIOD = 3600.0
LATE = 1.0
TAKES = 0.1


async def test_a_nightly_job_of_several_machines_runs_once_each_night(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All jobs run in the same nights. The wall clock skips the day."""
    runs: Counter[tuple[int, int]] = Counter()
    night = 0
    monkeypatch.setattr("balancer.client.once.time", SimpleNamespace(time=lambda: time.time() + night * NIGHT))

    async def machine(client: Coordination, job: int, late: float) -> None:
        await asyncio.sleep(late)
        async with client.lock(f"job-{job}", ttl=300) as grant:
            once = Once(client, f"job-{job}", PERIOD)
            if not await once.is_done():
                await asyncio.sleep(TAKES)
                runs[job, night] += 1
                await once.mark(grant)

    async with Coordination(url, timeout=120) as first, Coordination(url, timeout=120) as second:
        while night < NIGHTS:
            async with asyncio.TaskGroup() as group:
                for job in range(JOBS):
                    group.create_task(machine(first, job, 0.0))
                    group.create_task(machine(second, job, LATE))
            night += 1
    assert runs == {(job, night): 1 for job in range(JOBS) for night in range(NIGHTS)}


async def test_a_mark_is_deleted_after_its_period(url: str) -> None:
    async with Coordination(url) as client, client.lock("short", ttl=60) as grant, asyncio.timeout(60):
        await Once(client, "short", 5).mark(grant)
        while await client.get("short.done") is not None:
            await asyncio.sleep(0.1)
        assert not await Once(client, "short", PERIOD).is_done()


def test_a_mark_ends_although_its_lease_was_renewed(url: str) -> None:
    async def scenario() -> None:
        async with Coordination(url) as client, client.lock("renewed") as grant, asyncio.timeout(60):
            await Once(client, "renewed", 600).mark(grant)
            while await Once(client, "renewed", 0.1).is_done():
                await asyncio.sleep(0.02)

    asyncio.run(scenario())


def test_stored_marks_count_with_and_without_a_timestamp(url: str) -> None:
    async def scenario() -> None:
        async with Coordination(url) as client, client.lock("mixed") as grant:
            once = Once(client, "mixed", 600)
            async with client.lease(600) as lease:
                await client.put("mixed.done", str(grant.token), lease=lease)
                assert await once.is_done()
            assert not await once.is_done()
            await client.put("mixed.done", f'{{"token":7,"finished":{time.time()},"version":1}}')
            assert await once.is_done(), "the stored form with a timestamp"
            await once.mark(grant)
            mark = await client.get("mixed.done")
            assert mark is not None
            assert mark.lease, "the cluster deletes the mark"

    asyncio.run(scenario())
