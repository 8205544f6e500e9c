"""A change is made once although its answer is lost, because a member dies, a connection breaks or a session ends.

The client reaches each member through a proxy that can drop answers. When the proxy has an answer, the change is made.
"""

import asyncio
import json
import random
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from balancer.client import Coordination
from balancer.client.errors import OutcomeUnknownError
from balancer.client.kv import DELETE, PUT, TXN, missing, put
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.sessions import SESSIONS_MAX
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.etcd.etcd_http import EtcdHttp
from tests.support.network.answer_proxy import AnswerProxy
from tests.support.running.polling import run_in_time

TIMEOUT = 30.0
OPENING = 8


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Own]:
    with Own(tmp_path_factory.mktemp("members"), members=3) as running:
        yield running


@asynccontextmanager
async def behind_proxies(urls: list[str]) -> AsyncIterator[tuple[Coordination, list[AnswerProxy]]]:
    """Yield a client and the proxies that it uses, in the order of `urls`."""
    async with AsyncExitStack() as stack:
        proxies = [await stack.enter_async_context(AnswerProxy(url)) for url in urls]
        yield (
            await stack.enter_async_context(Coordination([proxy.url for proxy in proxies], timeout=TIMEOUT)),
            proxies,
        )


async def found(cluster: Own, key: str, at: int = 0) -> KeyValue:
    async with Coordination([cluster.urls[at]], timeout=TIMEOUT) as client:
        kv = await client.get(key)
        assert kv is not None
        return kv


async def leader_first(cluster: Own) -> list[int]:
    """Return the positions of all members in `cluster.urls`, beginning with the leader."""
    async with Coordination(cluster.urls, timeout=TIMEOUT) as client:
        while True:
            statuses = [server.status for server in await client.status()]
            for number, status in enumerate(statuses):
                if status is not None and status.leader == status.header.member_id:
                    return [number, *(other for other in range(len(statuses)) if other != number)]
            await asyncio.sleep(0.02)


@pytest.mark.ci
def test_changes_are_made_once_although_their_responses_are_lost(cluster: Own) -> None:
    async def scenario() -> None:
        async with behind_proxies(cluster.urls) as (client, proxies):
            for number in range(1, 11):
                for proxy in random.Random(number).sample(proxies, 2):
                    proxy.lose(PUT)
                revision = (await client.put("lost", str(number))).header.revision
                kv = await found(cluster, "lost", at=number % 3)
                assert (kv.version, kv.mod_revision, kv.value) == (number, revision, str(number).encode())
            assert sum(proxy.caught.qsize() for proxy in proxies) >= 10

    run_in_time(scenario)


def test_a_repeated_change_gets_the_answer_of_its_first_execution(cluster: Own) -> None:
    async def scenario() -> None:
        async with behind_proxies(cluster.urls) as (client, proxies):
            for proxy in proxies[:2]:
                proxy.lose(TXN)
            created = await client.txn([missing("made")], then=[put("made", "1")], otherwise=[put("made", "2")])
            assert created.succeeded
            for proxy in proxies:
                proxy.lose(DELETE)
            assert (await client.delete("made")).deleted == 1
            lost = [proxy.caught.qsize() for proxy in proxies]
            assert sum(lost) >= 3, lost

    run_in_time(scenario)


@pytest.mark.ci
@pytest.mark.both_engines
def test_a_change_is_made_once_if_the_leader_dies_before_its_answer(cluster: Own) -> None:
    async def scenario() -> None:
        order = await leader_first(cluster)
        async with behind_proxies([cluster.urls[number] for number in order]) as (client, proxies):
            proxies[0].hold(PUT)
            changing = asyncio.create_task(client.put("killed", "1"))
            answer = json.loads(await proxies[0].caught.get())
            await asyncio.to_thread(cluster.kill, order[0])
            try:
                proxies[0].cut()
                revision = (await changing).header.revision
                assert revision == int(answer["header"]["revision"])
                for number in order[1:]:
                    kv = await found(cluster, "killed", at=number)
                    assert (kv.version, kv.mod_revision) == (1, revision)
            finally:
                await asyncio.to_thread(cluster.restart, order[0])

    run_in_time(scenario)


@pytest.mark.full(small="test_a_change_is_made_once_if_the_leader_dies_before_its_answer")
@pytest.mark.timeout(300)
def test_a_change_is_applied_once_no_matter_when_the_leader_dies(cluster: Own) -> None:
    async def scenario() -> None:
        for number in range(1, 11):
            order = await leader_first(cluster)
            async with Coordination([cluster.urls[each] for each in order], timeout=TIMEOUT) as client:
                await client.get("any")  # opens the connection
                changing = asyncio.create_task(client.put("whenever", str(number)))
                await asyncio.sleep(random.uniform(0, 0.02))
                await asyncio.to_thread(cluster.kill, order[0])
                try:
                    revision = (await changing).header.revision
                    kv = await found(cluster, "whenever", at=order[1])
                    assert (kv.version, kv.mod_revision, kv.value) == (number, revision, str(number).encode())
                finally:
                    await asyncio.to_thread(cluster.restart, order[0])

    run_in_time(scenario, 280)


async def push_out(url: str) -> None:
    """Open as many sessions as the cluster allows. So the cluster ends all earlier sessions."""
    clients = [EtcdHttp(url) for _ in range(OPENING)]

    async def open_some(client: EtcdHttp) -> None:
        for _ in range(SESSIONS_MAX // OPENING + 1):
            assert (await client.call("/v3/balancer/session", {})).status == 200
        await client.close()

    await asyncio.gather(*map(open_some, clients))


@pytest.mark.ci
def test_a_change_is_not_repeated_after_its_session_ends_and_its_outcome_is_unknown(cluster: Own) -> None:
    async def scenario() -> None:
        async with behind_proxies(cluster.urls) as (client, proxies):
            await client.put("other", "1")  # this opens the session
            proxies[0].hold(PUT)
            changing = asyncio.create_task(client.put("expired", "1"))
            await proxies[0].caught.get()
            await push_out(cluster.urls[1])
            proxies[0].cut()
            with pytest.raises(OutcomeUnknownError, match=r"may or may not have made .*session is unknown"):
                await changing
            assert (await found(cluster, "expired")).version == 1
            await client.put("expired", "2")  # with a new session
            assert (await found(cluster, "expired")).version == 2

    run_in_time(scenario, 120)


@pytest.mark.ci
def test_a_change_whose_session_has_expired_is_made_once_with_a_new_session(cluster: Own) -> None:
    async def scenario() -> None:
        async with Coordination(cluster.urls, timeout=TIMEOUT) as client:
            await client.put("renewed", "1")
            await push_out(cluster.urls[2])
            await client.put("renewed", "2")
            assert (await found(cluster, "renewed")).version == 2

    run_in_time(scenario, 120)


def test_a_lost_answer_from_etcd_is_an_unknown_outcome_because_etcd_has_no_sessions(tmp_path: Path) -> None:
    with Etcd(tmp_path) as etcd:

        async def scenario() -> None:
            async with behind_proxies(etcd.urls) as (client, proxies):
                assert (await client.put("k", "1")).header.revision > 0
                proxies[0].lose(PUT)
                with pytest.raises(OutcomeUnknownError, match="may or may not have made this change"):
                    await client.put("k", "2")
                await client.put("k", "3")
                kv = await client.get("k")
                assert kv is not None
                assert (kv.version, kv.value) == (3, b"3")

        run_in_time(scenario)
