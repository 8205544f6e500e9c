"""The UDP ports of one worker, from `listen` to their close.

    take the sessions of the previous reader -> read -> give them to the next reader, or end them -> finish the queries

A released port is no longer read, but stays open until its last query has sent its answer.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Final

from balancer.clock import monotonic
from balancer.errors import SESSION_OUTDATED, SHUTDOWN, Outcome
from balancer.proxy.downstream.connection_server import ConnectionServer
from balancer.proxy.udp import handover
from balancer.proxy.udp.plan import UdpPlan
from balancer.proxy.udp.port import UdpPort
from balancer.proxy.udp.session import Query, Session
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.sockets.datagrams import Poller

log = get_logger()

SESSIONS_PER_TURN: Final = 100  # so that ending thousands of sessions does not block the event loop
LAST_BATCHES: Final = 200  # more than a full receive buffer; a closing port reads no more, even if clients go on
LOOK_EVERY: Final = 0.02  # seconds between two looks whether the last queries have ended


@dataclass(slots=True)
class _Held:
    port: UdpPort
    released: asyncio.Event = field(default_factory=asyncio.Event)
    is_read: bool = False


class UdpPorts:
    def __init__(self, server: ConnectionServer) -> None:
        self._server = server
        self._held: dict[int, _Held] = {}  # by key, until their release
        self._tasks: dict[asyncio.Task[None], UdpPort] = {}
        self._poller: Poller | None = None  # exists while there are ports

    def __contains__(self, key: int) -> bool:
        return key in self._held

    def listen(self, key: int, listener: str, sock: socket.socket, pipes: tuple[socket.socket, socket.socket]) -> None:
        """`pipes` are the one from the previous reader of the socket, and the one to the next."""
        plan = self._plans()[listener]
        if self._poller is None:
            self._poller = Poller()
        held = self._held[key] = _Held(UdpPort(sock, plan, self._server, self._poller))
        task = self._server.loop.create_task(self._serve(held, *pipes))
        self._tasks[task] = held.port
        task.add_done_callback(self._closed)

    def release(self, key: int) -> None:
        self._held.pop(key).released.set()

    def release_all(self) -> None:
        for key in list(self._held):
            self.release(key)

    async def finish(self, is_late: Callable[[], bool]) -> None:
        """Wait until all ports are closed. As soon as `is_late()`, end what is left."""
        self.release_all()
        while self._tasks:
            await asyncio.wait(set(self._tasks), timeout=LOOK_EVERY)
            for task in self._tasks if is_late() else ():
                task.cancel()

    async def _serve(self, held: _Held, incoming: socket.socket, outgoing: socket.socket) -> None:
        port, loop = held.port, self._server.loop
        try:
            if error := await handover.take(port, incoming):
                log.warning(events.UDP_SESSIONS_LOST, listener=port.plan.listener.name, error=error)
            held.is_read = True
            loop.add_reader(port.sock.fileno(), port.read)
            await held.released.wait()
            loop.remove_reader(port.sock.fileno())
            await self._let_go(port, outgoing)
        finally:
            loop.remove_reader(port.sock.fileno())
            for session in list(port.sessions.values()):
                session.end(SHUTDOWN, monotonic())
            outgoing.close()
            port.sock.close()

    async def _let_go(self, port: UdpPort, outgoing: socket.socket) -> None:
        port.count_kernel_drops()
        if handover.has_reader(outgoing):
            await handover.give(port, outgoing)
        else:
            for _ in range(LAST_BATCHES):
                if not port.read():
                    break
                await asyncio.sleep(0)
        outcome = SHUTDOWN if self._server.closing else SESSION_OUTDATED
        for _ in _in_turns(port, lambda each, now: None if isinstance(each, Query) else each.end(outcome, now)):
            await asyncio.sleep(0)
        while port.sessions:
            await asyncio.sleep(LOOK_EVERY)

    def _closed(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        if not self._tasks and self._poller is not None:
            self._poller.close()
            self._poller = None
        if not task.cancelled():
            task.result()  # the event loop logs an error

    # Changes.

    def _plans(self) -> dict[str, UdpPlan]:
        snapshot, registry = self._server.snapshot, self._server.registry
        listeners = snapshot.config.listeners
        return {each.name: UdpPlan(each, each.udp, snapshot, registry) for each in listeners if each.udp is not None}

    def reloaded(self, pools: Collection[str] | None = None) -> None:
        """Use the new snapshot, in which all pools or only `pools` have changed.

        The port of a removed listener keeps its plan until it is released.
        """
        affected = [held for held in self._held.values() if pools is None or held.port.plan.pool.name in pools]
        plans = self._plans() if affected else {}
        for held in affected:
            plan = plans.get(held.port.plan.listener.name)
            if plan is not None:
                held.port.use(plan)
                self._step(_in_turns(held.port, lambda each, now: each.follow(each.port.plan, now)))

    def uses(self, generation: int) -> bool:
        """Whether a port or a query still has a plan of this generation or an earlier one. O(sessions)."""
        return any(
            port.plan.generation <= generation
            or any(session.plan.generation <= generation for session in port.sessions.values())
            for port in self._tasks.values()
        )

    def leave(self, reasons: dict[int, Outcome]) -> None:
        """End the attempts at the backends with these slots. The next datagram of a client gets another backend."""
        for held in self._held.values() if reasons else ():
            self._step(_in_turns(held.port, lambda each, now: each.leave(reasons, now)))

    def _step(self, work: Iterator[None]) -> None:
        for _ in work:
            self._server.loop.call_soon(self._step, work)
            return

    def close_spares(self) -> None:
        if self._poller is not None:
            self._poller.close_spares()

    def count_kernel_drops(self) -> None:
        for held in self._held.values():
            if held.is_read:
                held.port.count_kernel_drops()


def _in_turns(port: UdpPort, change: Callable[[Session, float], None]) -> Iterator[None]:
    """Call `change` for the present sessions of a port, with pauses."""
    sessions = list(port.sessions.values())
    for first in range(0, len(sessions), SESSIONS_PER_TURN):
        now = monotonic()
        for session in sessions[first : first + SESSIONS_PER_TURN]:
            if session.attempts:  # otherwise it has ended meanwhile
                change(session, now)
        yield
