"""Connects a transport of the data path with a `WirePeer`, and records what its protocol is told."""

import asyncio
import os
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, cast

from balancer.proxy.downstream.client_handshake import ClientHandshake
from balancer.transport.scheduling.timers import TimerWheel
from balancer.transport.sockets.loop_transports import LoopTransports, Target
from balancer.transport.tls.contexts import hold_unread
from balancer.transport.tls.handshake_queue import TlsHandshakeQueue
from balancer.transport.tls.listener_context import HandshakeError
from tests.support.network.wire_peer import NAME, WirePeer, own_context, peer_context

PATIENCE = 30.0
_TURNS = 10  # of the event loop, in which a transport does all that it can do without its peer


class User(asyncio.Protocol):
    """`calls` has the names of the calls, apart from `data_received`. A function in `on` runs at the end of a call."""

    transport: asyncio.Transport

    def __init__(self, **on: Callable[[User], object]) -> None:
        self.on = on
        self.calls: list[str] = []
        self.data = bytearray()
        self.error: Exception | None = None
        self.stays_open = False

    @property
    def lost(self) -> bool:
        return "connection_lost" in self.calls

    def _note(self, call: str) -> None:
        if call != "data_received" or self.lost:
            self.calls.append(call)
        if call in self.on:
            self.on[call](self)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        hold_unread(transport)
        self._note("connection_made")

    def data_received(self, data: bytes) -> None:
        self.data += data
        self._note("data_received")

    def eof_received(self) -> bool:
        self._note("eof_received")
        return self.stays_open

    def pause_writing(self) -> None:
        self._note("pause_writing")

    def resume_writing(self) -> None:
        self._note("resume_writing")

    def connection_lost(self, exc: Exception | None) -> None:
        self.error = exc
        self._note("connection_lost")


@dataclass(frozen=True)
class Case:
    """`kind` is "layer" or "uvloop", `tls` is "", "1.2" or "1.3", and `role` that of the transport."""

    kind: str
    tls: str = ""
    role: str = "server"

    def __str__(self) -> str:
        return f"{self.kind}-{self.tls or 'plain'}-{self.role}"

    def transports(self) -> LoopTransports:
        if self.kind == "uvloop":
            return LoopTransports(asyncio.get_running_loop())
        from balancer.transport.sockets.layer.transports import LayerTransports

        return LayerTransports(asyncio.get_running_loop())


def open_sockets() -> set[str]:
    found = set()
    for name in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # the descriptor of this listing
            found.add(os.readlink(f"/proc/self/fd/{name}"))
    return {target for target in found if target.startswith("socket:")}


class Link:
    """`reported` has the exceptions that the event loop was told of, and `refusals` those of a handshake."""

    peer: WirePeer
    opening: asyncio.Task[Any]

    def __init__(self, case: Case, user: User, listener: socket.socket, stack: ExitStack) -> None:
        self.case, self.user, self.listener, self._stack = case, user, listener, stack
        self.transports = case.transports()
        self.reported: list[object] = []
        self.refusals: list[HandshakeError] = []
        self._peers: list[WirePeer] = []
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: self.reported.append(context.get("exception", context)))

    @property
    def transport(self) -> asyncio.Transport:
        return self.user.transport

    def connect(self, header: bytes = b"") -> asyncio.Task[asyncio.Protocol]:
        """Let the transports connect to `listener`."""
        address = self.listener.getsockname()
        target: Target = ("", 0, address) if isinstance(address, str) else (address[0], address[1], "")
        tls, name = (own_context(server_side=False), NAME) if self.case.tls else (None, None)
        return asyncio.create_task(self.transports.connect(target, lambda: self.user, tls, name, header))

    def dial(self) -> socket.socket:
        sock = self._stack.enter_context(socket.socket(self.listener.family))
        sock.connect(self.listener.getsockname())
        return sock

    async def accepted(self) -> socket.socket:
        async with asyncio.timeout(PATIENCE):
            sock, _ = await asyncio.get_running_loop().sock_accept(self.listener)
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return sock

    async def begin(self, greeting: bytes = b"", *, ca: str = "test authority", patience: float = PATIENCE) -> None:
        """Make `peer` and `opening`. A handshake proceeds only in `until`."""
        if self.case.role == "client":
            self.opening = self.connect()
            sock = self._stack.enter_context(await self.accepted())
        else:
            sock, ours = self.dial(), await self.accepted()
            if self.case.tls and self.transports.tls_layer():
                serving = self._shake_with_layer(ours, patience)
            elif self.case.tls:
                context, limit = own_context(server_side=True), (patience, lambda: False)
                serving = self.transports.serve_tls(ours, lambda: self.user, context, limit, self.refusals.append)
            else:
                serving = self.transports.serve(ours, lambda: self.user)
            self.opening = asyncio.create_task(serving)
        self.meet(sock, greeting, ca)

    async def _shake_with_layer(self, ours: socket.socket, patience: float) -> None:
        """Run a `ClientHandshake`, and report its end as `serve_tls` does."""
        done, failures = asyncio.Event(), list[type[OSError]]()
        plan: Any = SimpleNamespace(tls=own_context(server_side=True), timeouts=SimpleNamespace(head=patience))
        owner: Any = SimpleNamespace(
            layer=self.transports,
            wheel=TimerWheel(),
            hellos=TlsHandshakeQueue(),
            began=lambda: owner.wheel.start(asyncio.get_running_loop()),
            ended=lambda: owner.wheel.stop(),
            late=lambda *_, silent: failures.append(TimeoutError),
            gone=lambda *_: failures.append(ConnectionError),
            refused=lambda _plan, _client, error: self.refusals.append(error),
        )
        owner.layer.adopt(ours).start(ClientHandshake(owner, plan, lambda: self.user, "-", done=done.set))
        await done.wait()
        if failures:
            raise failures[0]

    def meet(self, sock: socket.socket, greeting: bytes = b"", ca: str = "test authority") -> None:
        """Make `peer` for this socket."""
        context = peer_context(self.case.tls, server_side=self.case.role == "client", ca=ca) if self.case.tls else None
        self.peer = WirePeer(self._stack.enter_context(sock), context, greeting)
        self._peers.append(self.peer)

    async def until(self, condition: Callable[[], object]) -> None:
        """Let the peer and the event loop work until `condition` holds."""
        deadline, idle = time.monotonic() + PATIENCE, 0
        while not condition():
            assert time.monotonic() < deadline, f"nothing more happens after {self.user.calls}"
            idle = 0 if any(peer.pump() for peer in self._peers) else idle + 1
            await asyncio.sleep(0 if idle < _TURNS else 0.001)

    async def settle(self) -> None:
        """Give the transport the chance to do something that it must not do."""
        turns = iter(range(_TURNS, -1, -1))
        await self.until(lambda: not next(turns))


@asynccontextmanager
async def unopened(case: Case, user: User | None = None, address: str = "127.0.0.1") -> AsyncIterator[Link]:
    """A link that has only its listener, on an IP address or a path. Whatever the test does with it, a protocol must
    get `connection_lost` once and last, no socket may stay open, and `reported` must be empty at the end.
    """
    before, is_path = open_sockets(), address.startswith("/")
    with ExitStack() as stack:
        family = socket.AF_UNIX if is_path else socket.AF_INET6 if ":" in address else socket.AF_INET
        listener = stack.enter_context(socket.create_server(address if is_path else (address, 0), family=family))
        listener.setblocking(False)
        link = Link(case, user or User(), listener, stack)
        link.transports.wait_directly(case.role == "server")  # so the contract covers both ways to wait
        try:
            yield link
        finally:
            link.transports.wait_directly(False)
            if link.user.calls and not link.user.lost:
                link.transport.abort()
    await link.until(lambda: open_sockets() <= before and (link.user.lost or not link.user.calls))
    await link.settle()
    assert "connection_lost" not in link.user.calls[:-1]
    assert link.reported == []


@asynccontextmanager
async def linked(
    case: Case, user: User | None = None, address: str = "127.0.0.1", greeting: bytes = b""
) -> AsyncIterator[Link]:
    """Like `unopened`, with a connection on which both sides can send."""
    async with unopened(case, user, address) as link:
        await link.begin(greeting)
        await link.until(link.opening.done)
        link.opening.result()
        await link.until(lambda: link.peer.is_ready)
        yield link
