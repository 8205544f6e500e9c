"""A nightly job of two machines runs once each night."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from balancer.client import once
from tests.support.running.virtual_loop import run_virtually
from tests.unit.fleet.virtual_store import Store

PERIOD, YEAR = 30.0, 365 * 86_400.0


@pytest.mark.parametrize(("difference", "has_election"), [(0, False), (YEAR, False), (-YEAR, False), (0, True)])
def test_neither_a_wrong_clock_nor_an_election_changes_the_period(
    monkeypatch: pytest.MonkeyPatch, difference: float, has_election: bool
) -> None:
    async def scenario() -> None:
        store, now = Store(), asyncio.get_running_loop().time
        client, _ = store.client()
        job = once.Once(client, "job", PERIOD)
        monkeypatch.setattr(once, "time", SimpleNamespace(time=now))
        async with client.lock("job") as grant:
            await job.mark(grant)
        monkeypatch.setattr(once, "time", SimpleNamespace(time=lambda: now() + difference))
        await asyncio.sleep(PERIOD - 2)
        if has_election:
            header = store.service.header
            monkeypatch.setattr(store.service, "header", lambda revision: replace(header(revision), raft_term=2))
            assert await store.service.renew((await client.get("job.done")).lease)
        assert await job.is_done()
        await asyncio.sleep(4)
        assert not await job.is_done()
        await client.close()

    run_virtually(scenario())
