"""Three etcds behind one address, like a Kubernetes service. Watches miss nothing if one etcd hangs or is cut off."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from itertools import cycle

import pytest

from balancer.client import Coordination
from balancer.client.errors import NotReachedError
from balancer.client.kv import exists
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.etcd.etcd_versions import VERSIONS, require_etcd
from tests.support.running.tiers import others_in_ci

pytestmark = pytest.mark.real_part("etcd")


@pytest.fixture(scope="module", params=others_in_ci(reversed(VERSIONS)))
def etcd(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcd]:
    with Etcd(tmp_path_factory.mktemp("etcd"), members=3, program=require_etcd(request.param)) as running:
        yield running


@asynccontextmanager
async def one_address(etcd: Etcd) -> AsyncIterator[str]:
    """Yield an address whose connections go to the members in turn, even to a member that hangs."""
    turns = cycle(int(url.rpartition(":")[2]) for url in etcd.urls)
    ways: set[asyncio.Task[None]] = set()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(65536):
                writer.write(data)
                await writer.drain()
        except OSError:
            pass
        finally:
            writer.transport.abort()

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", next(turns))
        ways.update(asyncio.create_task(relay(*way)) for way in ((reader, far_writer), (far_reader, writer)))

    async with await asyncio.start_server(connected, "127.0.0.1", 0) as server:
        try:
            yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            for way in ways:
                way.cancel()


async def number_of(etcd: Etcd, member: int) -> int:
    """Return the position of the etcd with this id."""
    async with Coordination(etcd.urls) as client:
        found = [one.status.header.member_id for one in await client.status() if one.status is not None]
    return found.index(member)


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    async def running() -> None:
        async with asyncio.timeout(90):
            await scenario()

    asyncio.run(running())


@pytest.mark.ci
def test_a_watch_gets_each_change_once_even_if_its_member_hangs_for_a_while(etcd: Etcd) -> None:
    async def scenario() -> None:
        async with one_address(etcd) as url, Coordination([url], timeout=1.0) as client:
            async with client.watch("a", idle=0.3) as watch:
                hanging = await number_of(etcd, watch._streams[0].member)
                others = [address for number, address in enumerate(etcd.urls) if number != hanging]
                async with Coordination(others, timeout=20.0) as writer:
                    await writer.put("a", "0")
                    assert (await anext(watch)).kv.value == b"0"
                    hanging = await number_of(etcd, watch._streams[0].member)
                    etcd.pause(hanging)
                    try:
                        await writer.get("a")  # this waits for a new leader if the paused etcd was the leader
                        await writer.put("a", "1")
                        assert (await anext(watch)).kv.value == b"1"
                    finally:
                        etcd.resume(hanging)
                    for number in range(2, 30):
                        await writer.put("a", str(number))
                        assert (await anext(watch)).kv.value == b"%d" % number

    run(scenario)


@pytest.mark.ci
def test_a_member_without_a_majority_ends_watches_and_refuses_transactions(etcd: Etcd) -> None:
    async def scenario() -> None:
        async with Coordination([etcd.urls[0]], timeout=20.0) as client:
            await client.put("a", "1")
        async with Coordination([etcd.urls[0]], timeout=1.0) as client:
            async with client.watch("a", idle=1000.0, resume=False) as watch:
                etcd.pause(1)
                etcd.pause(2)
                try:
                    assert [event async for event in watch] == []
                    with pytest.raises(NotReachedError):
                        await client.txn([exists("a")])
                finally:
                    etcd.resume(1)
                    etcd.resume(2)
        async with Coordination([etcd.urls[0]], timeout=20.0) as client:
            answer = await client.txn([exists("a")])
            assert (answer.succeeded, answer.responses) == (True, ())

    run(scenario)
