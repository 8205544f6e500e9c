"""A member keeps the answer to a waiter until its turn. So a handover wakes one waiter, and nothing else changes."""

import asyncio
import json
from contextlib import AsyncExitStack
from typing import Any

import pytest

from balancer.client import Coordination, NotAcquiredError
from balancer.client.claim import LONG_QUEUE, PlaceDeletedError
from balancer.transport.api.http_client import ExchangeError, Response
from tests.support.running.virtual_loop import loop_time
from tests.unit.client.test_locks import TXN, WATCH, enqueue, use, with_two_members
from tests.unit.fleet.virtual_store import Store, Wire, run


class OlderMember(Wire):
    """It ignores the fields that etcd does not know."""

    async def exchange(self, path: str, body: bytes, **options: Any) -> Response:
        known = {name: value for name, value in json.loads(body).items() if name not in ("turn", "wait_ms")}
        return await super().exchange(path, json.dumps(known).encode(), **options)


async def take_turns(clients: list[Coordination], rounds: int, seconds: float) -> None:
    """Each client uses the lock `rounds` times. They must get it in a fixed order, one at a time."""
    holders: list[Coordination] = []
    tokens: list[int] = []

    async def contend(client: Coordination) -> None:
        for _ in range(rounds):
            async with client.lock("l", ttl=60) as grant:
                holders.append(client)
                tokens.append(grant.token)
                await asyncio.sleep(seconds)
                assert holders[-1] is client

    await asyncio.gather(*map(contend, clients))
    assert tokens == sorted(set(tokens))
    assert holders == holders[: len(clients)] * rounds


@pytest.mark.parametrize(("contenders", "reads"), [(1, 0), (8, 0), (LONG_QUEUE + 8, 1)])
def test_a_handover_wakes_one_waiter(contenders: int, reads: int) -> None:
    """Without a watch, only answers wake a client: one for its release, and one for its turn."""

    async def scenario(store: Store) -> None:
        clients, wires = zip(*(store.client() for _ in range(contenders)), strict=True)
        async with AsyncExitStack() as stack:
            for client in clients:
                await stack.enter_async_context(client)
            await take_turns(list(clients), rounds=3, seconds=0.01)
            assert not any(WATCH in wire.requests for wire in wires)
            assert max(wire.requests.count(TXN) for wire in wires) == 3 * (2 + reads)

    run(scenario)


@pytest.mark.parametrize("seconds", [0.01, 0.07, 0.3, 2])
def test_waiters_at_older_members_take_turns_with_the_others(seconds: float) -> None:
    async def scenario(store: Store) -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(store.client()[0]) for _ in range(4)]
            for client in clients[::2]:
                client._endpoints.servers = [OlderMember(store.gateway)]
            await take_turns(clients, rounds=3, seconds=seconds)

    run(scenario)


def test_the_watch_of_a_former_wait_ends_when_the_lock_gets_busy() -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client, store.client()[0] as other:
            await use(client, 0.2)
            assert wire._streams
            await take_turns([client, other], rounds=10, seconds=0.01)
            assert not wire._streams

    run(scenario)


def test_a_kept_answer_does_not_cost_the_next_waiter_of_the_client_its_place() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client, store.client()[0] as other:
            async with other.lock("l"):
                tasks = []
                for each in client, client, other:
                    tasks.append(asyncio.create_task(use(each)))
                    await asyncio.sleep(0.02)
            tokens = [grant.token for grant in await asyncio.gather(*tasks)]
            assert tokens == sorted(tokens)

    run(scenario)


@pytest.mark.parametrize("end", ["cancelled", "timeout", "deleted"])
def test_a_wait_that_ends_before_the_answer_leaves_nothing(end: str) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client, store.client()[0] as other:
            await other.put("l/0", "")
            waiter = asyncio.create_task(client.lock("l").acquire(timeout=0.03 if end == "timeout" else None))
            await asyncio.sleep(0.02)
            assert (await other.get_prefix("l/")).count == 2
            if end == "cancelled":
                waiter.cancel()
            elif end == "deleted":
                await other.delete_prefix("l/")
            errors = {"cancelled": asyncio.CancelledError, "timeout": NotAcquiredError, "deleted": PlaceDeletedError}
            with pytest.raises(errors[end]):
                await waiter
            await client.flush()
            assert loop_time() < 0.04
            assert {kv.key for kv in (await other.get_prefix("l/")).kvs} <= {b"l/0"}
            assert not store.service._turn_waits._ends
            assert not store.service._turn_waits._waiters

    run(scenario)


def test_a_key_that_is_deleted_directly_after_its_turn_gets_no_lock() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client, store.client()[0] as other:
            await other.put("l/0", "")
            waiter = asyncio.create_task(client.lock("l").acquire())
            await asyncio.sleep(0.02)
            await other.delete("l/0")
            await other.delete_prefix("l/")
            with pytest.raises(PlaceDeletedError):
                await waiter

    run(scenario)


def test_a_waiter_whose_turn_is_lost_on_the_way_keeps_its_place() -> None:
    class Forgetful(Wire):
        async def exchange(self, path: str, body: bytes, **options: Any) -> Response:
            response = await super().exchange(path, body, **options)
            if b'"token"' in response.body:
                raise ExchangeError("the connection broke", sent=True)
            return response

    async def scenario(store: Store) -> None:
        client, wire = store.client()
        client._endpoints.servers.insert(0, Forgetful(store.gateway))
        async with client, store.client()[0] as other:
            async with other.lock("l") as first:
                waiter = asyncio.create_task(use(client))
                await asyncio.sleep(0.02)
            assert (await waiter).token == first.token + 1
            assert "/v3/lease/revoke" in wire.requests  # a late copy of the join must not create the key again

    run(scenario)


@pytest.mark.parametrize("hangs_at", [0.03, 0.2], ids=["in the join", "in a read"])
def test_a_member_that_hangs_with_the_answer_delays_the_turn_by_a_second_at_most(hangs_at: float) -> None:
    async def scenario(store: Store) -> None:
        client, first = with_two_members(store)
        async with client, store.client()[0] as other:
            await other.put("l/0", "")
            await other.put("l/1", "")
            waiter = asyncio.create_task(client.lock("l").acquire())
            await asyncio.sleep(0.02)
            await other.delete("l/0")
            await asyncio.sleep(hangs_at)
            first.cut()
            await other.delete("l/1")
            assert (await asyncio.wait_for(waiter, 1)).held
            assert WATCH not in first.requests

    run(scenario)


def test_a_queue_that_stops_is_watched() -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client, store.client()[0] as other:
            await other.put("l/0", "")
            await other.put("l/1", "")
            asyncio.get_running_loop().call_later(0.05, asyncio.create_task, other.delete("l/0"))
            waiter = await enqueue(client.lock("l"))
            await asyncio.sleep(2)
            assert [path for path in wire.requests if path in (TXN, WATCH)] == [TXN, TXN, WATCH]
            await other.delete("l/1")
            assert (await asyncio.wait_for(waiter, 0.01)).held

    run(scenario)
