"""The marks of finished jobs in real stores."""

import asyncio
import time

import pytest

from balancer.client import Coordination
from balancer.client.once import Once

pytestmark = pytest.mark.ci

PERIOD = 3600.0


async def test_a_mark_is_deleted_after_its_period(url: str) -> None:
    async with Coordination(url) as client, client.lock("short", ttl=60) as grant, asyncio.timeout(60):
        await Once(client, "short", 5).mark(grant)
        while await client.get("short.done") is not None:
            await asyncio.sleep(0.1)
        assert not await Once(client, "short", PERIOD).is_done()


def test_the_period_of_the_reader_counts(url: str) -> None:
    async def scenario() -> None:
        async with Coordination(url) as client, client.lock("renewed") as grant, asyncio.timeout(60):
            await Once(client, "renewed", 600).mark(grant)
            while await Once(client, "renewed", 1).is_done():
                await asyncio.sleep(0.02)
            assert await Once(client, "renewed", 600).is_done()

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
