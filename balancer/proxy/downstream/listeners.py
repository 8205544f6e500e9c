"""The listening sockets of one worker: accepts connections, and assigns them to a listener's plan.

Invariant: a socket is closed only immediately after its accept queue was found empty. When the last process closes a
socket, the kernel resets all connections that are still in the queue.
"""

import asyncio
import itertools
import socket
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.proxy.downstream.downstream import Downstream
from balancer.proxy.downstream.handshakes import Handshakes, address_of
from balancer.proxy.downstream.protocol_choice import PriorKnowledge, ProtocolChoice
from balancer.proxy.downstream.tcp_connection import TcpConnection
from balancer.proxy.downstream.tcp_exchange import head_for
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.sockets import listening as sockets
from balancer.transport.sockets.acceptor import Acceptor, accept_socket
from balancer.transport.sockets.proxy_protocol import ConnectionEnds

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.transport.sockets.loop_transports import Factory

log = get_logger()

QUEUE_SECONDS: Final = 2.0  # the time limit for emptying the accept queues, after new connections were blocked
QUEUE_POLL: Final = 0.005
GREETING_SECONDS: Final = 2.0  # a stopping worker waits at most this many seconds for handshakes in progress


class WorkerListeners:
    def __init__(self, server: ConnectionServer) -> None:
        self._server = server
        self._listening: dict[int, tuple[str, bool, Acceptor]] = {}
        self._keys = itertools.count(1)
        self._handshakes = Handshakes(server)
        self._greetings: set[asyncio.Task[None]] = set()

    async def listen(self, listener: str, sock: socket.socket) -> int:
        """Accept connections for `listener` on a bound socket. Return a key for `unlisten`."""
        sockets.allow_new(sock)
        tls = self._server.snapshot.listeners[listener].tls is not None
        sock.listen(sockets.BACKLOG)
        sockets.send_at_once(sock)
        key = next(self._keys)
        accept = partial(self._accept, listener, tls, sock)
        self._listening[key] = (listener, tls, Acceptor(sock, accept, _accept_failed))
        return key

    def _accept(self, listener: str, tls: bool, sock: socket.socket) -> bool:
        """Accept one connection. Return False if none waits."""
        plan = self._plan(listener, tls)
        accept, handover = self._server.transports.accept, self._server.handover
        # In place of an outdated plan, another worker would take the newer one.
        if handover is not None and (not handover.giving or (plan is not None and plan.outdated)):
            handover = None
        if accept is None or plan is None or self._needs_socket(plan):
            greet = partial(self._greet, plan) if handover is None else partial(handover.arrived, listener)
            return accept_socket(sock, greet)
        transport = accept(sock.fileno())
        if transport is None:
            return False
        if handover is not None and handover.passes(listener, transport.fileno()):
            transport.abort()
        elif plan.tls is None:
            transport.start(self._downstream(plan))
        elif handover is None:
            self._handshakes.start(plan, transport, partial(self._downstream, plan), None)
        elif self._handshakes.start(plan, transport, partial(self._downstream, plan), handover.handshake_ended):
            handover.handshake_began()
        return True

    def _needs_socket(self, plan: ListenerPlan) -> bool:
        """Whether a task must look at the first bytes of a connection, before it can get a transport."""
        if plan.proxy_protocol is not None:
            return True
        return plan.tls is not None and (plan.passthrough is not None or self._handshakes.layer is None)

    def _plan(self, listener: str, tls: bool | None = None) -> ListenerPlan | None:
        """Return the plan for a connection of `listener`, even if a reload has removed the listener meanwhile. `tls`
        says whether the listener had TLS when it got the socket, if that is known.
        """
        plan = self._server.snapshot.listeners.get(listener)
        if plan is not None and tls in (None, plan.tls is not None):
            return plan
        retired = self._server.retired
        return retired.plan(listener, tls=bool(tls)) or plan or retired.plan(listener, tls=not tls)

    def _downstream(self, plan: ListenerPlan, ends: ConnectionEnds | None = None) -> asyncio.Protocol:
        """Return the object for a new connection. `ends` are the addresses that a load balancer reported."""
        if plan.carries_tcp:
            return cast(asyncio.Protocol, TcpConnection(self._server, plan, ends))
        if plan.http2 is None:
            return cast(asyncio.Protocol, Downstream(self._server, plan, ends))
        if plan.tls is not None:
            return ProtocolChoice(self._server, plan, ends)
        return cast(asyncio.Protocol, PriorKnowledge(self._server, plan, ends))

    def listening(self) -> set[tuple[str, bool]]:
        """Return the listeners that have sockets in this worker. For each listener, also return whether it uses TLS."""
        return {(listener, tls) for listener, tls, _ in self._listening.values()}

    async def adopt(self, listener: str, connection: socket.socket) -> None:
        """Serve a connection that this worker or another one accepted. Raises OSError."""
        task = asyncio.current_task()
        assert task is not None
        self._greetings.add(task)
        try:
            await self._adopt(self._plan(listener), connection)
        finally:
            self._greetings.discard(task)

    async def _adopt(self, plan: ListenerPlan | None, connection: socket.socket) -> None:
        if plan is None:  # the worker that sent the connection uses a much older configuration
            connection.close()
            return
        ends = await self._handshakes.ends(plan, connection)
        if plan.tls is None:
            await self._server.transports.serve(connection, partial(self._downstream, plan, ends))
            return
        reported = "" if ends is None else ends.client
        client = reported or address_of(connection)
        if not self._handshakes.may_open(plan, client):
            connection.close()  # no answer is possible before the handshake, and a handshake would cost much
            return
        if plan.passthrough is not None:
            name = await self._handshakes.server_name(plan, connection, client)
            route = plan.passthrough.find(head_for(name), reported)
            if route is not None:
                passed = partial(TcpConnection, self._server, plan, ends, passed=(name, route))
                await self._server.transports.serve(connection, cast("Factory", passed))
                return
        await self._handshakes.shake(plan, connection, partial(self._downstream, plan, ends), client)

    def _greet(self, plan: ListenerPlan | None, connection: socket.socket) -> None:
        task = self._server.loop.create_task(self._adopt_or_close(plan, connection))
        self._greetings.add(task)
        task.add_done_callback(self._greetings.discard)

    async def _adopt_or_close(self, plan: ListenerPlan | None, connection: socket.socket) -> None:
        try:
            await self._adopt(plan, connection)
        except OSError:
            connection.close()  # the client closed the connection meanwhile

    async def greeted(self, grace: float = 0.0) -> None:
        """Wait for the handshakes in progress, so that a stopping worker still serves these clients. If clients are
        queued for a handshake, this can take `grace` seconds longer.
        """
        give_up = monotonic() + grace
        while self._is_greeting():
            late, until = self._server.is_busy(), monotonic() + GREETING_SECONDS
            while self._is_greeting() and monotonic() < until:
                await asyncio.sleep(QUEUE_POLL)
            if not late or monotonic() >= give_up:
                break

    def _is_greeting(self) -> bool:
        return bool(self._greetings) or self._handshakes.under_way > 0

    async def unlisten_all(self) -> None:
        for key in list(self._listening):
            await self.unlisten(key)

    async def unlisten(self, key: int) -> None:
        """Stop accepting on one socket.

        Serve its queued connections, because there may be no other process for them.
        """
        listener, _, acceptor = self._listening.pop(key)
        last = sockets.accept_all(acceptor.sock)
        acceptor.close()
        for connection in last:
            self._greet(self._plan(listener), connection)

    async def close(self) -> None:
        """Block new connections, accept the connections that are already queued, and close the sockets."""
        listening = list(self._listening.values())
        self._listening.clear()
        for *_, acceptor in listening:
            sockets.refuse_new(acceptor.sock)
        give_up = monotonic() + QUEUE_SECONDS
        while any(sockets.queued(acceptor.sock) for *_, acceptor in listening) and monotonic() < give_up:
            await asyncio.sleep(QUEUE_POLL)
        last = []
        for listener, _, acceptor in listening:
            # Some sockets cannot block new connections. So the event loop must not run between the last accept and the
            # close.
            last += [self.adopt(listener, connection) for connection in sockets.accept_all(acceptor.sock)]
            acceptor.close()
        await asyncio.gather(*last, return_exceptions=True)  # an OSError means that the client closed its connection
        await self.greeted()
        await asyncio.sleep(QUEUE_POLL)  # give the last connections time to reach their protocol


def _accept_failed(error: OSError) -> None:
    log.warning(events.LIBRARY_LOGGED, logger="accept", message=str(error))
