"""Registrations on a virtual clock. Each client stands for one process of a service."""

import asyncio

import pytest

from balancer.client import ClosedError, Coordination
from tests.unit.fleet.virtual_store import Store, run

KEY, ADDRESS = "/services/api/app-1", b"10.0.0.5:8080"


@pytest.mark.parametrize("ending", ["stop", "crash"])
def test_the_key_stays_without_a_gap_until_the_last_process_ends(ending: str) -> None:
    async def scenario(store: Store) -> None:
        reader, _ = store.client()
        clients = [store.client()[0] for _ in range(3)]
        registrations = [await client.register(KEY, ADDRESS).start() for client in clients]
        created = (await reader.get(KEY)).create_revision
        for client, registration in zip(clients, registrations, strict=True):
            assert (await reader.get(KEY)).create_revision == created
            assert registration.registered
            await (registration.stop() if ending == "stop" else client.close())
            await asyncio.sleep(0 if ending == "stop" else 30)
        assert await reader.get(KEY) is None

    run(scenario)


def test_processes_that_stop_together_delete_the_key() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        registrations = await asyncio.gather(*(client.register(KEY, ADDRESS).start() for _ in range(4)))
        await asyncio.gather(*(registration.stop() for registration in registrations))
        assert await client.get(KEY) is None

    run(scenario)


def test_the_key_returns_after_outages_and_a_deletion(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        wire.cut()
        async with client.register(KEY, {"weight": 2, "address": "a:1"}) as registration:
            for _ in range(2):
                wire.cut()
                await asyncio.sleep(60)
                assert not registration.registered
                wire.mend()
                await asyncio.sleep(10)
                assert registration.registered
            assert (await client.delete(KEY)).deleted == 1
            await asyncio.sleep(0.1)
            assert (await client.get(KEY)).value == b'{"address":"a:1","weight":2}'

    run(scenario)
    assert f"the registration {KEY} was lost: it was not renewed in time" in caplog.messages
    assert f"the registration {KEY} was lost: its key was deleted" in caplog.messages


def test_the_newest_value_wins_until_its_process_ends() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with client.register(KEY, ADDRESS) as old:
            async with client.register(KEY, "new:1"):
                written = await client.get(KEY)
                await asyncio.sleep(60)
                assert written.value == b"new:1"
                assert await client.get(KEY) == written
                assert not old.registered
            await asyncio.sleep(0.1)
            assert (await client.get(KEY)).value == ADDRESS

    run(scenario)


def test_wrong_uses_are_refused() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with client, client.register(KEY, ADDRESS) as registration:
            with pytest.raises(RuntimeError, match="already started"):
                await registration.start()
        with pytest.raises(ClosedError):
            await registration.start()

    run(scenario)
    with pytest.raises(ValueError, match="needs a key and a value"):
        Coordination().register(KEY, "")
