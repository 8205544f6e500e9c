"""Orders of `balancer deploy --cluster` on their way through the store."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from balancer.admin.deployments import Relayed
from balancer.admin.tokens import Tokens
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import ALIVE, ANSWERS, ORDERS
from balancer.fleet.order_relay import OrderRelay
from balancer.fleet.token_watch import TokenWatch
from tests.unit.fleet.virtual_store import Store, run, until


@asynccontextmanager
async def two_balancers(store, own="a", other="a", seconds=0, links=()):
    """Yields the sender, a client, and the stored orders that the receiver has obeyed, each within `seconds`."""
    obeyed = []

    async def obey(pool: str, order: str, _author: object) -> Relayed:
        assert (pool, order) == ("web", "look")
        obeyed.extend((await links[1].client.get_prefix(ORDERS.prefix)).kvs)
        await asyncio.sleep(seconds)
        return Relayed(200, "{}")

    links = links or [store.link(name) for name in ("n1", "n2")]
    spaces = [
        KeySpace(link, TokenWatch(), Tokens(each).current) for link, each in zip(links, (own, other), strict=True)
    ]
    nodes = [each.nodes for each in spaces]
    sender, receiver = (OrderRelay(each, obey) for each in spaces)
    tasks = [asyncio.create_task(work) for work in (nodes[0].run(), nodes[1].run(), receiver.run())]
    await until(lambda: nodes[0].lease is not None and "n2" in nodes[0].live)
    yield sender, links[0].client, obeyed
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    for link in links:
        await link.close()


def answer_key(order):
    return ANSWERS.prefix.encode() + order.key.rpartition(b"/")[2]


@pytest.mark.parametrize(
    ("own", "other", "status"),
    [("a", "a", 200), ("b", "a", 409), (None, "a", 409), ("a", None, 409), (None, None, 409)],
)
def test_an_order_needs_the_token_and_leaves_no_key(own: str | None, other: str | None, status: int) -> None:
    async def scenario(store: Store) -> None:
        async with two_balancers(store, own, other) as (sender, client, obeyed):
            assert (await sender.send("n2", "web", "look")).status == status
            assert not (await client.get_prefix("/balancer/deploy/")).kvs
            assert len(obeyed) == (status == 200)

    run(scenario)


@pytest.mark.parametrize("stalled", [0, 1], ids=["sender", "receiver"])
def test_an_order_outlasts_the_presence_of_a_stalled_balancer(stalled: int) -> None:
    async def scenario(store: Store) -> None:
        links = [store.link(name) for name in ("n1", "n2")]
        async with two_balancers(store, seconds=1, links=links) as (sender, _, obeyed):
            sending = asyncio.create_task(sender.send("n2", "web", "look", is_patient=False))
            await until(lambda: obeyed)
            links[stalled].wire.cut()
            await asyncio.sleep(2 * ALIVE)
            links[stalled].wire.mend()
            assert (await sending).status == 200

    run(scenario)


def test_a_copy_of_an_order_is_refused() -> None:
    async def scenario(store: Store) -> None:
        async with two_balancers(store) as (sender, client, obeyed):
            await sender.send("n2", "web", "look")
            [order] = obeyed
            await client.put(order.key, b"")
            await client.put(order.key, order.value)
            await asyncio.sleep(1)
            reply = await client.get(answer_key(order))
            assert json.loads(reply.value)["answer"]["status"] == 409
            assert obeyed == [order]

    run(scenario)


def test_an_answer_without_the_signature_is_no_success() -> None:
    async def scenario(store: Store) -> None:
        async with two_balancers(store, seconds=10) as (sender, client, obeyed):
            sending = asyncio.create_task(sender.send("n2", "web", "look"))
            await until(lambda: obeyed)
            reply = {"version": 1, "answer": {"status": 200, "body": "{}"}, "signature": ""}
            await client.put(answer_key(obeyed[0]), json.dumps(reply))
            assert (await sending).status == 409

    run(scenario)


@pytest.mark.parametrize("change", [{"raft_term": 2}, {"cluster_id": 7}], ids=["election", "restore"])
@pytest.mark.parametrize("is_waiting", [True, False], ids=["its sender waits", "its sender is gone"])
def test_an_order_from_before_an_outage_is_obeyed_only_if_it_is_sent_again(change: dict, is_waiting: bool) -> None:
    async def scenario(store: Store) -> None:
        links = [store.link(name) for name in ("n1", "n2")]
        async with two_balancers(store, links=links) as (sender, _, obeyed):
            links[1].wire.cut()
            sending = asyncio.create_task(sender.send("n2", "web", "look"))
            await asyncio.sleep(0.5)
            if not is_waiting:
                links[0].wire.cut()
            header = store.service.header
            store.service.header = lambda revision: replace(header(revision), **change)
            links[1].wire.mend()
            await asyncio.sleep(3)
            assert len(obeyed) == is_waiting
            links[0].wire.mend()
            assert (await sending).status == 200
            assert len(obeyed) == 1

    run(scenario)
