"""Traefik's etcd provider and aetcd work unchanged. Each test also passes with a real etcd."""

import asyncio
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest

from loadtest.harness.processes import running, said
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.daemons.daemon import wait_until
from tests.support.etcd.etcd_versions import require_etcd
from tests.support.etcd.etcdctl import PATIENCE, Etcdctl
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module", params=["ours", pytest.param("etcd", marks=pytest.mark.full)])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Own | Etcd]:
    folder = tmp_path_factory.mktemp("server")
    with Own(folder) if request.param == "ours" else Etcd(folder, program=require_etcd("3.5")) as started:
        yield started


def connect(server: Own | Etcd, **login: str):
    import aetcd  # grpcio is slow to import, and other tiers do not need it

    return aetcd.Client("127.0.0.1", urlsplit(server.urls[0]).port, **login)


async def test_aetcd_reads_and_writes_keys(server: Own | Etcd) -> None:
    async with connect(server) as client:
        await client.put(b"keys/a", b"1")
        assert (await client.put(b"keys/a", b"2", prev_kv=True)).prev_kv.value == b"1"
        assert await client.replace(b"keys/a", b"2", b"3")
        assert not await client.replace(b"keys/a", b"2", b"4")
        operations = client.transactions
        large = bytes(range(256)) * 4000
        succeeded, _ = await client.transaction(
            [operations.version(b"keys/b") == 0], [operations.put(b"keys/b", large)], []
        )
        assert succeeded
        found = await client.get_prefix(b"keys/", sort_order="descend")
        assert [(kv.key, kv.value, kv.version) for kv in found] == [(b"keys/b", large, 1), (b"keys/a", b"3", 3)]
        assert (await client.delete_prefix(b"keys/")).deleted == 2
        assert await client.get(b"keys/a") is None


async def test_aetcd_watches_the_end_of_a_lease(server: Own | Etcd) -> None:
    async with connect(server) as client, asyncio.timeout(PATIENCE):
        canceled, watch = await client.watch(b"leased/a"), await client.watch_prefix(b"leased/")
        await canceled.cancel()  # it has the id 0, which protobuf leaves out
        lease = await client.lease(600)
        await client.put(b"leased/a", b"1", lease=lease)
        assert (await lease.refresh()).TTL == 600
        assert await lease.keys() == [b"leased/a"]
        await lease.revoke()
        events = aiter(watch)
        assert [(await anext(events)).kind for _ in range(2)] == ["PUT", "DELETE"]


async def test_aetcd_hands_a_lock_over(server: Own | Etcd) -> None:
    holders = []

    async def hold(name: int) -> None:
        async with connect(server) as client:
            lock = client.lock(b"lock", ttl=600)
            assert await lock.acquire(timeout=PATIENCE)
            holders.append(name)
            assert await lock.is_acquired()
            holders.append(name)
            await lock.release()

    await asyncio.gather(*map(hold, range(3)))
    assert holders[::2] == holders[1::2]


async def test_aetcd_finds_the_leader_and_no_alarms(server: Own | Etcd) -> None:
    async with connect(server) as client:
        (member,) = [member async for member in client.members()]
        assert (await client.status()).leader.id == member.id
        assert [alarm async for alarm in client.list_alarms()] == []


def test_traefik_follows_its_routes_also_after_a_restart_of_the_server(server: Own | Etcd, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    argv = [
        str(require_program("traefik")),
        *("--global.checknewversion=false", "--global.sendanonymoususage=false", "--log.level=info"),
        *(f"--entrypoints.web.address=127.0.0.1:{port}", "--ping.manualrouting=true"),
        f"--providers.etcd.endpoints={urlsplit(server.urls[0]).netloc}",
        "--providers.providersthrottleduration=10ms",
    ]

    def change(*words: str) -> None:
        assert asyncio.run(Etcdctl("3.5", server.urls).run(*words)).status == 0

    def answers(path: str, status: int) -> None:
        def asked() -> bool:
            try:
                return client.get(f"http://127.0.0.1:{port}{path}").status_code == status
            except httpx.TransportError:
                return False

        assert wait_until(asked, PATIENCE), said(tmp_path)

    router = "traefik/http/routers/one"
    change("put", f"{router}/service", "ping@internal")
    change("put", f"{router}/rule", "Path(`/first`)")
    with running(argv, core=None, folder=tmp_path, stdout=subprocess.DEVNULL), httpx.Client(trust_env=False) as client:
        answers("/first", 200)
        change("put", f"{router}/rule", "Path(`/second`)")
        answers("/second", 200)
        answers("/first", 404)
        server.kill()
        server.restart()
        change("put", f"{router}/rule", "Path(`/third`)")
        answers("/third", 200)
