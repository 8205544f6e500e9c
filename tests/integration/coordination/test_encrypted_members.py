"""A running cluster changes from signed to encrypted links, one member at a time, and loses no write."""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import TracebackType
from typing import Self

import pytest
import uvloop

from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.cluster.storage.storage import Storage
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.requests import PutRequest, RangeRequest
from balancer.config.model import ClusterTls
from tests.support.cluster.engines import chosen_engine
from tests.support.network.certificates import issued, tls_files
from tests.support.running.polling import until

PATIENCE = 60.0
SECRET = b"a secret of the members of a test"
NAMES = ("n1", "n2", "n3")


@pytest.fixture(autouse=True)
def _small_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use small segments for the log. A member first fills each segment with zeros, which takes a while for 64 MiB."""
    for function in (Storage.open.__func__, Storage.create.__func__):  # type: ignore[attr-defined]
        monkeypatch.setitem(function.__kwdefaults__, "segment_bytes", 256 * 1024)


def tls(*, required: bool = True) -> ClusterTls:
    return ClusterTls(**tls_files(issued("127.0.0.1")), required=required)


def run(test: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(2 * PATIENCE):
            await test()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(bounded())


class Cluster:
    """Three members in this process. They begin with a secret and without TLS."""

    def __init__(self, folder: Path) -> None:
        self.members: dict[str, RunningMember] = {}
        self._folder = folder
        self._running: dict[str, tuple[asyncio.Event, asyncio.Task[int]]] = {}
        self._sockets = {name: socket.create_server(("127.0.0.1", 0)) for name in NAMES}
        self._ports = {name: sock.getsockname()[1] for name, sock in self._sockets.items()}

    async def __aenter__(self) -> Self:
        for name in NAMES:
            self.start(name, None)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        for name in list(self._running):
            await self.stop(name)

    def start(self, name: str, tls: ClusterTls | None) -> None:
        settings = MemberSettings(
            name=name,
            members={each: f"127.0.0.1:{port}" for each, port in self._ports.items()},
            data_dir=str(self._folder / name),
            engine=chosen_engine(),
            secret=SECRET,
            tls=tls,
        )
        peer = self._sockets.pop(name, None) or socket.create_server(("127.0.0.1", self._ports[name]))
        member = self.members[name] = RunningMember(settings, peer, socket.create_server(("127.0.0.1", 0)))
        stop = asyncio.Event()
        self._running[name] = stop, asyncio.ensure_future(member.run(stop))

    async def stop(self, name: str) -> None:
        stop, task = self._running.pop(name)
        stop.set()
        assert await task == 0

    async def put(self, name: str, key: bytes) -> None:
        """Write a key at this member. Repeat the write until it is acknowledged."""
        async with asyncio.timeout(PATIENCE):
            while True:
                service = self.members[name].service
                with contextlib.suppress(CoordinationError):
                    if service is not None:
                        await service.put(PutRequest(key))
                        return
                await asyncio.sleep(0.01)

    def encrypted(self) -> list[bool | None]:
        """For each link between two members, whether it is encrypted. None means that it is down."""
        found = []
        for member in self.members.values():
            for link in [] if member._peers is None else member._peers._links.values():
                connection = link._connection
                found.append(None if connection is None else connection.handshake.channel.encrypted)
        return found


def test_a_running_cluster_changes_to_encrypted_links(tmp_path: Path) -> None:
    async def test() -> None:
        async with Cluster(tmp_path) as cluster:
            written: list[bytes] = []

            async def put(name: str) -> None:
                written.append(b"%d" % len(written))
                await cluster.put(name, written[-1])

            for security, names in ((tls(required=False), NAMES), (tls(), NAMES[:1])):
                for name in names:
                    await put(name)
                    await cluster.stop(name)
                    await put(next(each for each in NAMES if each != name))
                    cluster.start(name, security)
                    await put(name)
                await until(lambda: cluster.encrypted() == [True] * 6)
            service = cluster.members[NAMES[0]].service
            assert service is not None
            found = await service.range(RangeRequest(b"0", b"\0"))
            assert {kv.key for kv in found.kvs} >= {*written}

    run(test)
