"""Plays draws through one balancer, several at a time, and judges them.

A backend learns its draw from the client's port: in the PROXY header for TCP, and in the path for a WebSocket.
"""

import asyncio
import itertools
import socket
from collections.abc import Coroutine, Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from typing import Any

from balancer.transport.sockets.layer.extension import SWITCH
from tests.fuzz.endings.draws import Draw
from tests.fuzz.endings.peers import Peer, narrow_socket
from tests.fuzz.findings import FindingError, check
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.network.certificates import authority, issued
from tests.support.network.wire_peer import NAME, peer_context

PATIENCE = 30.0
AT_ONCE = 24  # draws
_LATE = 0.1  # seconds that a late reader waits, and that an ender waits for room before it gives up its message
_CONTENT = Random(0).randbytes(1_000_000)
_VERSIONS = ("", "1.2", "1.3")
_UPGRADE = b"Upgrade: websocket\r\nConnection: Upgrade\r\n"
_KEY = b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"

type Finding = tuple[Draw | None, str]


def _pool(protocol: str, version: str) -> str:
    return f"{'ws' if protocol == 'WebSocket' else 'tcp'}{version.replace('.', '')}"


def _listener(protocol: str, client_tls: str, backend_tls: str) -> str:
    kind = "ws" if protocol == "WebSocket" else _pool(protocol, backend_tls) + ("-proxy" if "PROXY" in protocol else "")
    return f"{kind}-{'tls' if client_tls else 'plain'}"


def _configuration(ports: dict[tuple[str, str], int]) -> dict[str, Any]:
    pair = issued(NAME)
    pools: dict[str, Any] = {}
    listeners: dict[str, Any] = {}
    for (protocol, version), port in ports.items():
        pool = pools[_pool(protocol, version)] = {"backends": [f"127.0.0.1:{port}"]}
        if protocol == "TCP":
            pool["proxy_protocol"] = "v1"
        if version:
            pool["tls"] = {"ca": str(authority().cert_path), "server_name": NAME}
    for protocol, tls, version in itertools.product(("TCP", "TCP behind PROXY", "WebSocket"), ("", "1.3"), _VERSIONS):
        listener = listeners[_listener(protocol, tls, version)] = {"bind": "127.0.0.1:0"}
        if protocol != "WebSocket":
            listener["tcp"] = _pool(protocol, version)
        if "PROXY" in protocol:
            listener["proxy_protocol"] = ["127.0.0.1"]
        if tls:
            listener["tls"] = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    routes = [{"name": name, "match": {"path_prefix": f"/{name}/"}, "pool": name} for name in pools if "ws" in name]
    return {"workers": 1, "listeners": listeners, "routes": routes, "pools": pools}


class Play:
    """One draw. `given` is the part of the message that must arrive."""

    def __init__(self, draw: Draw, *, layer: bool) -> None:
        self.draw, self._layer = draw, layer
        self.peers: dict[str, asyncio.Future[Peer]] = {side: asyncio.Future() for side in ("client", "backend")}
        self.given = 0
        start = Random(draw.name).randrange(400_000)
        self._message, self._opposite = _CONTENT[start:][: draw.message], _CONTENT[start + 7 :][: draw.opposite]
        self._ender = self.peers[draw.ender]
        self._other = self.peers["backend" if draw.ender == "client" else "client"]

    async def run(self, opening: Coroutine[None, None, None]) -> None:
        """The backend does not wait for the `opening` of the client, so its end can arrive with its first bytes."""
        tasks = [asyncio.create_task(each) for each in (opening, self._be_ender(), self._be_other())]
        try:
            await tasks[0]
            await tasks[1]
            if not self.draw.owes_message(layer=self._layer):
                self.given = 0
            if self.given or self._other.done() or self.draw.owes_opposite(layer=self._layer):
                await tasks[2]  # otherwise the balancer need not connect to a backend
                self._judge(self._ender.result(), self._other.result())
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _be_ender(self) -> None:
        draw, peer = self.draw, await self._ender
        if draw.delay is not None:
            await self._other
            await asyncio.sleep(draw.delay)
        if draw.is_half_close:
            await asyncio.gather(self._half_close(peer), peer.read_all())
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(2 * _LATE):
                await peer.send(self._message)
                if draw.ending == "close" and draw.ender_tls:
                    await peer.send_end()
                while peer.under_way():
                    await asyncio.sleep(0.01)
        self.given = peer.given()
        (peer.reset if draw.ending == "reset" else peer.sock.close)()

    async def _half_close(self, peer: Peer) -> None:
        await peer.send(self._message)
        is_bare = self.draw.ending == "bare FIN"
        await peer.send_end(notify=not is_bare, fin=is_bare)
        self.given = len(self._message)

    async def _be_other(self) -> None:
        draw, peer = self.draw, await asyncio.shield(self._other)
        if draw.answers:
            await self._read(peer)
            await peer.send(self._opposite)
        elif draw.reader == "after sending":
            await peer.send(self._opposite)
            await peer.read_all()
        else:
            await asyncio.gather(peer.send(self._opposite), self._read(peer))
        await peer.send_end()

    async def _read(self, peer: Peer) -> None:
        if self.draw.reader != "at once":
            await asyncio.sleep(3 * _LATE)
        await peer.read_all()

    def _judge(self, ender: Peer, other: Peer) -> None:
        draw = self.draw
        check(self._message.startswith(other.received), "the message is damaged")
        check(self._opposite.startswith(ender.received), "the opposite data is damaged")
        check(len(other.received) >= self.given, f"the message is cut: {len(other.received)} of {self.given} bytes")
        if draw.owes_opposite(layer=self._layer):
            check(ender.received == self._opposite, f"the opposite data is cut: {len(ender.received)} bytes")
            check(ender.end == other.end == "in order", f"an end has changed: {ender.end}, and {other.end}")
        # A side that sends may get the reset as the error of a write.
        if self._layer and draw.ending == "reset" and draw.protocol != "WebSocket" and not draw.opposite:
            check(other.end == "reset" or not self.given, f"the reset has changed: {other.end}")


class Campaign:
    """`program` is the command of another balancer than this one."""

    def __init__(self, *, layer: bool, patience: float = PATIENCE, program: Sequence[str] = ()) -> None:
        self._layer, self._patience, self._program = layer, patience, program
        self._plays: dict[int, tuple[Play, ExitStack]] = {}  # by the client's port
        self._findings: list[Finding] = []

    def run(self, draws: Iterable[Draw], folder: Path) -> list[Finding]:
        with ExitStack() as stack:
            backends = {
                key: stack.enter_context(narrow_socket()) for key in itertools.product(("TCP", "WebSocket"), _VERSIONS)
            }
            for sock in backends.values():
                sock.bind(("127.0.0.1", 0))
                sock.listen(4 * AT_ONCE)
                sock.setblocking(False)
            configuration = _configuration({key: sock.getsockname()[1] for key, sock in backends.items()})
            environ = {SWITCH: "" if self._layer else "1"}
            self._daemon = stack.enter_context(Daemon(configuration, folder, environ=environ, program=self._program))
            asyncio.run(self._play_all(draws, backends))
            if not wait_until(lambda: not self._open_connections(), self._patience):
                self._findings.append((None, f"connections stay open: {self._open_connections()}"))
            errors = [event for event in self._daemon.events() if event["level"] in ("error", "critical")]
            return self._findings + [(None, f"the balancer logs an error: {event}") for event in errors]

    def _open_connections(self) -> list[str]:
        lines = get(self._daemon.admin_address, "/metrics")[1].decode().splitlines()
        gauges = [line for line in lines if line.startswith("balancer_downstream_connections{")]
        assert gauges
        return [line for line in gauges if float(line.split()[-1])]

    async def _play_all(self, draws: Iterable[Draw], backends: dict[tuple[str, str], socket.socket]) -> None:
        async def lane() -> None:
            for draw in left:
                await self._play(draw)

        left = iter(draws)
        servers = [asyncio.create_task(self._accept(sock, *key)) for key, sock in backends.items()]
        await asyncio.gather(*(lane() for _ in range(AT_ONCE)))
        for server in servers:
            server.cancel()

    async def _play(self, draw: Draw) -> None:
        play = Play(draw, layer=self._layer)
        with ExitStack() as stack:
            sock = stack.enter_context(narrow_socket())
            sock.bind(("127.0.0.1", 0))
            port = sock.getsockname()[1]
            while port in self._plays:  # a late connection to a backend must not meet another draw
                sock = stack.enter_context(narrow_socket())
                sock.bind(("127.0.0.1", 0))
                port = sock.getsockname()[1]
            self._plays[port] = play, stack
            sock.connect(self._daemon.address(_listener(draw.protocol, draw.client_tls, draw.backend_tls)))
            try:
                async with asyncio.timeout(self._patience):
                    await play.run(self._open_client(play, Peer(sock), port))
            except TimeoutError:
                has_backend = play.peers["backend"].done() and not play.peers["backend"].cancelled()
                self._findings.append(
                    (draw, "the tunnel does not end" if has_backend else "no backend gets the client")
                )
            except (FindingError, OSError) as error:
                self._findings.append((draw, str(error) or repr(error)))
            play.peers["backend"].cancel()
        asyncio.get_running_loop().call_later(self._patience, self._plays.pop, port)

    async def _open_client(self, play: Play, peer: Peer, port: int) -> None:
        draw = play.draw
        if "PROXY" in draw.protocol:
            await peer.send_head(b"PROXY TCP4 127.0.0.1 127.0.0.1 %d 443\r\n" % port)
        if draw.client_tls:
            await peer.shake(peer_context(draw.client_tls, server_side=False))
        if draw.protocol == "WebSocket":
            path = f"/{_pool(draw.protocol, draw.backend_tls)}/{port}".encode()
            await peer.send_head(b"GET %b HTTP/1.1\r\nHost: a.test\r\n%b%b\r\n" % (path, _UPGRADE, _KEY))
            if b" 101 " not in await peer.read_head():
                check(not draw.owes_message(layer=self._layer), "the response 101 is lost")
                peer.received.clear()
                peer.end = "reset"
        play.peers["client"].set_result(peer)

    async def _accept(self, listening: socket.socket, protocol: str, version: str) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                sock, _ = await asyncio.get_running_loop().sock_accept(listening)
                group.create_task(self._open_backend(Peer(sock), protocol, version))

    async def _open_backend(self, peer: Peer, protocol: str, version: str) -> None:
        with ExitStack() as own, suppress(OSError, IndexError):  # the balancer may give up a connection
            own.enter_context(peer.sock)
            port = (await peer.read_proxy_header()).split()[4] if protocol == "TCP" else b""
            if version:
                await peer.shake(peer_context(version, server_side=True))
            if protocol == "WebSocket":
                port = (await peer.read_head()).split()[1].rpartition(b"/")[2]
                await peer.send_head(b"HTTP/1.1 101 Switching Protocols\r\n%b\r\n" % _UPGRADE)
            play, stack = self._plays[int(port)]
            if not play.peers["backend"].done():
                stack.enter_context(own.pop_all())
                play.peers["backend"].set_result(peer)
