"""Jobs that two machines start every night, although one of their clocks is a second late."""

import asyncio
from collections import Counter

import pytest

from balancer.client import Coordination
from balancer.client.once import Once

pytestmark = pytest.mark.ci

JOBS, NIGHTS = 100, 2
NIGHT = 14.0  # seconds from one start of a job to the next one
PERIOD = 6.0
LATE = 1.0
TAKES = 0.1


def test_a_nightly_job_of_several_machines_runs_once_each_night(url: str) -> None:
    """To save time, the test runs all jobs in the same nights."""
    runs: Counter[tuple[int, int]] = Counter()

    async def machine(client: Coordination, job: int, late: float) -> None:
        began = asyncio.get_running_loop().time() + late
        for night in range(NIGHTS):
            await asyncio.sleep(began + night * NIGHT - asyncio.get_running_loop().time())
            async with client.lock(f"job-{job}", ttl=30) as grant:
                once = Once(client, f"job-{job}", PERIOD)
                if not await once.is_done():
                    await asyncio.sleep(TAKES)
                    runs[job, night] += 1
                    await once.mark(grant)

    async def scenario() -> None:
        async with Coordination(url) as first, Coordination(url) as second, asyncio.TaskGroup() as group:
            for job in range(JOBS):
                group.create_task(machine(first, job, 0.0))
                group.create_task(machine(second, job, LATE))

    asyncio.run(scenario())
    assert runs == {(job, night): 1 for job in range(JOBS) for night in range(NIGHTS)}


def test_a_mark_ends_although_its_lease_was_renewed(url: str) -> None:
    async def scenario() -> None:
        async with Coordination(url) as client, client.lock("renewed") as grant, asyncio.timeout(60):
            await Once(client, "renewed", 600).mark(grant)
            while await Once(client, "renewed", 0.1).is_done():
                await asyncio.sleep(0.02)

    asyncio.run(scenario())


def test_older_releases_and_this_one_understand_each_others_marks(url: str) -> None:
    async def scenario() -> None:
        async with Coordination(url) as client, client.lock("mixed") as grant:
            once = Once(client, "mixed", 600)
            async with client.lease(600) as lease:
                await client.put("mixed.done", str(grant.token), lease=lease)
                assert await once.is_done()
            assert not await once.is_done()
            await once.mark(grant)
            mark = await client.get("mixed.done")
            assert mark is not None
            assert mark.lease, "older releases skip the job while the key exists"

    asyncio.run(scenario())
