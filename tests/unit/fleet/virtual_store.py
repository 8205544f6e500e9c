"""A cluster with a virtual clock. The client and the gateway are real, and the wire between them can fail.

store = Store()
link = store.link("n1")
link.wire.cut()
"""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import cast

from balancer.client import Coordination as Client
from balancer.client.http import Headers, Lines, Server
from balancer.cluster.api.json.gateway import Gateway
from balancer.config.model import Bind, Coordination, EmbeddedCluster, Etcd
from balancer.credentials.cluster_token import ClusterToken
from balancer.daemon.secret_files import read_credential
from balancer.fleet.key_space import KeySpace
from balancer.fleet.link import ClusterLink
from balancer.fleet.member.connections import MemberConnections
from balancer.fleet.token_watch import TokenWatch
from balancer.transport.api.http_client import ExchangeError
from balancer.transport.api.http_client import Response as Answer
from balancer.transport.api.http_server import Request
from tests.support.etcd.etcd_memory_service import MemoryService
from tests.support.running import polling
from tests.support.running.virtual_loop import run_virtually

URL = "http://127.0.0.1:1"


class Wire:
    """Replaces the `Server` of a client. `requests` has the paths of the requests that arrived."""

    def __init__(self, gateway: Gateway) -> None:
        self.url = URL
        self.addresses = 1
        self.connections = 0
        self.requests: list[str] = []
        self._gateway = gateway
        self._whole = asyncio.Event()
        self._whole.set()
        self._streams: set[_Stream] = set()

    def cut(self) -> None:
        """From now on, nothing arrives, and no error is reported."""
        self._whole.clear()

    def snap(self) -> None:
        """Do the same as `cut`, and also break all streams."""
        self.cut()
        for stream in self._streams:
            stream.break_off()

    def lead_to(self, gateway: Gateway) -> None:
        """From now on, another server answers."""
        self._gateway = gateway
        for stream in self._streams:
            stream.break_off()

    def mend(self) -> None:
        """Repair the wire. Waiting requests arrive."""
        self._whole.set()

    def close(self) -> None:
        self.snap()

    def __copy__(self) -> Wire:
        """Like the copy of a server, this one is open."""
        return Wire(self._gateway)

    async def exchange(self, path: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Answer:
        try:
            async with asyncio.timeout(timeout):
                await self._whole.wait()
                self.requests.append(path)
                response = await self._gateway(_request(path, body))
                body = response.body
                if not isinstance(body, bytes | tuple):
                    body = tuple([piece async for piece in body])
                answer = body if isinstance(body, bytes) else b"".join(body)
                await self._whole.wait()
        except TimeoutError:
            raise ExchangeError("nobody answers", sent=True) from None
        return Answer(response.status, answer)

    @asynccontextmanager
    async def stream(
        self, path: str, body: bytes, *, timeout: float, headers: Headers = ()
    ) -> AsyncIterator[tuple[int, _Stream]]:
        try:
            async with asyncio.timeout(timeout):
                await self._whole.wait()
                self.requests.append(path)
                response = await self._gateway(_request(path, body))
        except TimeoutError:
            raise ExchangeError("nobody answers", sent=True) from None
        assert not isinstance(response.body, bytes | tuple)
        stream = _Stream(response.body, self._whole)
        self._streams.add(stream)
        try:
            yield response.status, stream
        finally:
            self._streams.discard(stream)
            await stream.close()


class _Stream:
    """Replaces `Lines`."""

    def __init__(self, pieces: AsyncIterator[bytes], whole: asyncio.Event) -> None:
        self._pieces = pieces
        self._whole = whole
        self._lines: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._pump = asyncio.ensure_future(self._run())

    async def _run(self) -> None:
        async for piece in self._pieces:
            await self._whole.wait()
            self._lines.put_nowait(piece)

    def break_off(self) -> None:
        self._lines.put_nowait(None)

    async def next(self) -> bytes | None:
        line = await self._lines.get()
        if line is None:
            raise ExchangeError("the connection broke", sent=True)
        return line

    async def close(self) -> None:
        self._pump.cancel()
        await asyncio.wait([self._pump])
        await self._pieces.aclose()  # type: ignore[attr-defined]


class VirtualLink(ClusterLink):
    """A link whose wire can be cut."""

    wire: Wire


class Store:
    """The cluster. Create it inside a running event loop."""

    def __init__(self) -> None:
        self.service = MemoryService()
        self.gateway = Gateway(self.service, own=True)
        self._clients = 0

    def client(self) -> tuple[Client, Wire]:
        """Return a client and its wire."""
        self._clients += 1
        client = Client([URL], clock=asyncio.get_running_loop().time, rng=random.Random(self._clients))
        wire = Wire(self.gateway)
        client._endpoints.servers = [cast("Server", wire)]
        return client, wire

    def link(self, name: str, *, embedded: bool = True, auto_compaction: bool = True) -> VirtualLink:
        """Return the link of a balancer to this cluster."""
        bind = Bind(host="127.0.0.1", port=1)
        member = EmbeddedCluster(
            name=name,
            members={name: "127.0.0.1:1"},
            client=bind,
            peer=bind,
            data_dir="/nowhere",
            auto_compaction=auto_compaction,
        )
        settings = Coordination(embedded=member) if embedded else Coordination(etcd=Etcd(endpoints=(URL,), name=name))
        connections = MemberConnections()
        connections.ended()  # no call waits for a member, because the client uses a store instead
        link = VirtualLink(settings, connections, read_credential)
        link.client, link.wire = self.client()
        return link

    def keys(
        self, name: str, admin_token: str | None = None, token: TokenWatch | None = None, *, embedded: bool = True
    ) -> KeySpace:
        """Return the key space of a balancer, with a link of its own."""
        watch = token or TokenWatch()
        return KeySpace(self.link(name, embedded=embedded), watch, lambda: asyncio.sleep(0, watch.signers(admin_token)))


def watching(*tokens: str) -> TokenWatch:
    """Return a watch whose file has these cluster tokens."""
    return TokenWatch("cluster.token", lambda _: ClusterToken(tokens))


def run(scenario: Callable[[Store], Awaitable[None]]) -> None:
    """Run a scenario with a new store. It has an hour of virtual time."""

    async def running() -> None:
        async with asyncio.timeout(3600):
            await scenario(Store())

    run_virtually(running())


async def until(condition: Callable[[], object], seconds: float = 10.0) -> float:
    """Wait until the condition is true, and return the time of the loop. Fail if this takes longer than `seconds`."""
    await polling.until(condition, seconds, pause=0.005)
    return asyncio.get_running_loop().time()


def _request(path: str, body: bytes) -> Request:
    return Request("POST", path, "1.1", {"host": "127.0.0.1"}, body)


__all__ = ["Lines", "Store", "VirtualLink", "Wire", "run", "until"]
