"""A member that is asked to stop finishes its running writes. Watches and waits for locks do not delay it."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb

from balancer.client.http import Server
from balancer.cluster.member import client_api
from balancer.cluster.member.client_api import ClientApi
from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.cluster.store.requests import LockRequest, PutRequest, RangeRequest
from balancer.config.model import Bind, ClusterTls, ZooKeeper
from balancer.transport.api.http_rules import QUIET
from balancer.transport.tls.member_tls import MemberTls
from tests.support.cluster.engines import chosen_engine
from tests.support.etcd.etcd_grpc import DEADLINE, RawClient
from tests.support.etcd.etcd_memory_service import MemoryService
from tests.support.network.certificates import issued, tls_files
from tests.support.running.polling import until

pytestmark = pytest.mark.ci


def listening() -> socket.socket:
    return socket.create_server(("127.0.0.1", 0))


class Member(RunningMember):
    def __init__(self, name: str, peers: dict[str, socket.socket], folder: Path) -> None:
        members = {name: f"127.0.0.1:{sock.getsockname()[1]}" for name, sock in peers.items()}
        settings = MemberSettings(name=name, members=members, data_dir=str(folder / name), engine=chosen_engine())
        client = listening()
        super().__init__(settings, peers[name], client)
        self.port = client.getsockname()[1]
        self.stop = asyncio.Event()
        self.task = asyncio.create_task(self.run(self.stop))

    @property
    def leads(self) -> bool:
        return self.driver is not None and self.driver.replica.leads


@asynccontextmanager
async def one_of_three(folder: Path, *, leads: bool) -> AsyncIterator[Member]:
    peers = {name: listening() for name in "abc"}
    members = [Member(name, peers, folder) for name in peers]
    try:
        await until(lambda: all(each.service for each in members) and any(each.leads for each in members))
        yield next(each for each in members if each.leads == leads)
    finally:
        for each in members:
            each.task.cancel()
        await asyncio.wait([each.task for each in members])


@pytest.mark.parametrize(("leads", "protocol"), [(True, "grpc"), (True, "json"), (False, "grpc"), (False, "json")])
def test_a_running_write_is_answered(
    leads: bool, protocol: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_api, "DRAIN_WITHIN", 2 * DEADLINE)

    async def scenario(member: Member, channel: Any, server: Server) -> None:
        service, (_, idle) = (
            member.service,
            await asyncio.get_running_loop().create_connection(RawClient, "127.0.0.1", member.port),
        )
        assert service is not None
        apply = service.apply

        async def slow(request: Any, *more: Any) -> Any:
            if isinstance(request, PutRequest):
                member.stop.set()
                await idle.until(lambda: idle.goaway == 0)
                await asyncio.sleep(2 * QUIET)
            return await apply(request, *more)

        monkeypatch.setattr(service, "apply", slow)
        await service.lock(LockRequest(b"a"))
        watch = channel.unary_stream("/etcdserverpb.Watch/Watch")(b"\n\x03\n\x01w")
        lock = channel.unary_unary("/v3lockpb.Lock/Lock")(b"\n\x01a")
        others = asyncio.gather(
            server.exchange("/v3/lock/lock", b'{"name":"YQ=="}', timeout=DEADLINE),
            server.exchange("/v3/watch", b'{"create_request":{"key":"dw=="}}', timeout=DEADLINE),
            return_exceptions=True,
        )
        await watch.read()
        await until(lambda: (service.hub.watchers, service.machine.range(RangeRequest(b"a", b"b")).count) == (2, 3))
        if protocol == "grpc":
            await channel.unary_unary("/etcdserverpb.KV/Put")(pb.PutRequest(key=b"k").SerializeToString())
        else:
            assert (await server.exchange("/v3/kv/put", b'{"key":"aw=="}', timeout=DEADLINE)).status == 200
        assert await member.task == 0
        assert await watch.code() == await lock.code() == grpc.StatusCode.UNAVAILABLE
        await others
        idle.transport.abort()

    async def run() -> None:
        async with (
            asyncio.timeout(DEADLINE),
            one_of_three(tmp_path, leads=leads) as member,
            grpc.aio.insecure_channel(f"127.0.0.1:{member.port}", [("grpc.enable_http_proxy", 0)]) as channel,
        ):
            with closing(Server(f"http://127.0.0.1:{member.port}")) as server:
                await scenario(member, channel, server)

    asyncio.run(run())


def test_a_request_that_never_ends_does_not_prevent_the_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_api, "DRAIN_WITHIN", 0.05)

    async def scenario() -> None:
        async with asyncio.timeout(DEADLINE), one_of_three(tmp_path, leads=True) as member:

            async def hang(*_: object) -> None:
                member.stop.set()
                await asyncio.Event().wait()

            monkeypatch.setattr(member.service, "apply", hang)
            with socket.create_connection(("127.0.0.1", member.port)) as client:
                client.sendall(
                    b'POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\ncontent-length: 14\r\n\r\n{"key":"aw=="}'
                )
                assert await member.task == 0

    asyncio.run(scenario())


def test_zookeepers_encrypted_port_sends_a_plain_client_nothing_and_drains() -> None:
    async def scenario(etcd: socket.socket, port: socket.socket) -> None:
        tls = ClusterTls(**tls_files(issued("127.0.0.1")))
        api = ClientApi(etcd, tls, MemberTls(tls))
        await api.start_zookeeper(MemoryService(), port, ZooKeeper(bind=Bind(host="127.0.0.1", port=0)))
        reader, writer = await asyncio.open_connection(*port.getsockname())
        with closing(writer), suppress(ConnectionResetError):
            writer.write(b"ruok")
            assert await reader.read() == b""
        await api.drain()
        await api.close()

    with listening() as etcd, listening() as port:
        asyncio.run(asyncio.wait_for(scenario(etcd, port), DEADLINE))
