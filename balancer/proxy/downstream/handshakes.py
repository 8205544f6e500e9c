"""Performs the TLS handshakes with clients, limits their number, and informs a client why its handshake failed. If a
load balancer sends a header of the PROXY protocol, this module reads that header first, even on a listener without TLS.

With the socket layer, each handshake is a `ClientHandshake`. With the transports of the event loop, it is a task.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.errors import TLS_CLIENT_GONE, TLS_HANDSHAKE_TIMEOUT, TLS_NOT_SPOKEN
from balancer.protocols.http1.answers import answer
from balancer.proxy.downstream.client_handshake import ClientHandshake
from balancer.proxy.downstream.handshake_failures import HandshakeFailures, explained, protocol_of
from balancer.proxy.downstream.peeked_name import peeked_name
from balancer.proxy.downstream.proxy_headers import ProxyHeaders, peer_of
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.proxy.exchange.local_replies import edited
from balancer.telemetry import metrics
from balancer.transport.scheduling.client_time import received_within
from balancer.transport.sockets.last_answer import send_last
from balancer.transport.sockets.loop_transports import Factory
from balancer.transport.sockets.proxy_protocol import ConnectionEnds
from balancer.transport.sockets.socket_state import hung_up
from balancer.transport.tls.listener_context import HandshakeError

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.transport.sockets.layer._layer import Transport

SPARE: Final = 64  # handshakes above the connection budget, so that clients over the limit get a refusal over TLS
_WRONG_PORT: Final = b"This port speaks TLS: ask with https://\n"


class Handshakes:
    def __init__(self, server: ConnectionServer) -> None:
        self._server = server
        self.under_way = 0
        self.hellos = server.hellos
        self.wheel = server.wheel
        self.layer = server.transports.tls_layer()
        self._failures = HandshakeFailures(server.registry, server.recorder)
        self._headers = ProxyHeaders(server.registry, server.recorder)

    def _has_room(self, plan: ListenerPlan, descriptor: int) -> bool:
        """Whether there are enough descriptors for another connection. `under_way` counts the connections in their
        handshake, which `admit` has not counted yet.
        """
        server = self._server
        if not server.lacks_descriptors(plan, descriptor, self.under_way + 1 - SPARE):
            return True
        server.registry.cells(metrics.LIMIT_REJECTIONS, "descriptors")[0] += 1
        server.idle.report("descriptors", plan, refused=True)
        return False

    async def ends(self, plan: ListenerPlan, connection: socket.socket) -> ConnectionEnds | None:
        """If the peer is listed in the listener's `proxy_protocol`, read the PROXY header and return its addresses.
        Return None if the addresses of the connection itself apply.

        Raises OSError if the connection cannot be served. The caller then closes it.
        """
        if plan.proxy_protocol is None or not plan.proxy_protocol.trusts_peer(peer_of(connection)):
            return None
        if not self._has_room(plan, connection.fileno()):
            raise ConnectionAbortedError("too many connections")
        self.under_way += 1
        try:
            return await self._headers.read(plan, connection)
        finally:
            self.under_way -= 1

    def may_open(self, plan: ListenerPlan, client: str) -> bool:
        """Whether the rate limits allow a new connection to a listener with TLS. `client` is the address that a load
        balancer has reported, or else that of the peer, or "-".
        """
        if not plan.connection_limits:
            return True
        if self._server.may_open(plan, client.strip("-"), monotonic()):
            return True
        self._server.registry.cells(metrics.LIMIT_REJECTIONS, "connection_rate")[0] += 1
        return False

    async def server_name(self, plan: ListenerPlan, connection: socket.socket, client: str) -> str:
        """Return the server name that a client sends, or "", without consuming a byte. Raises OSError if the connection
        cannot be served. For `client`, see `may_open`.
        """
        if not self._has_room(plan, connection.fileno()):
            raise ConnectionAbortedError("too many connections")
        self.under_way += 1
        try:
            await self.hellos.first_bytes(connection, plan.timeouts.head)
            return await received_within(plan.timeouts.head, partial(peeked_name, connection))
        except TimeoutError:
            self.late(plan, client, silent=True)
            raise
        finally:
            self.under_way -= 1

    def start(
        self, plan: ListenerPlan, transport: Transport, factory: Factory, done: Callable[[], None] | None
    ) -> bool:
        """Begin the handshake on a connection that the socket layer has accepted. Return False if a limit refuses it.
        Otherwise, `done` is called later. Raises OSError.
        """
        peer = transport.get_extra_info("peername")
        client: str = peer[0] if peer else "-"
        if not self.may_open(plan, client) or not self._has_room(plan, transport.fileno()):
            transport.abort()  # no answer is possible before the handshake
            return False
        transport.start(cast(asyncio.Protocol, ClientHandshake(self, plan, factory, client, done=done)))
        return True

    async def shake(self, plan: ListenerPlan, connection: socket.socket, factory: Factory, client: str) -> None:
        """Perform the handshake on a socket, and then serve it with a protocol from `factory`. If the handshake fails,
        close the connection. For `client`, see `may_open`. Raises OSError.
        """
        if not self._has_room(plan, connection.fileno()):
            connection.close()
        elif self.layer is None:
            await self._greet_with_loop(plan, connection, factory, client)
        else:
            done = asyncio.Event()
            handshake = ClientHandshake(self, plan, factory, client, done=done.set)
            self.layer.adopt(connection).start(cast(asyncio.Protocol, handshake))
            await done.wait()

    async def _greet_with_loop(
        self, plan: ListenerPlan, connection: socket.socket, factory: Factory, client: str
    ) -> None:
        self.under_way += 1
        try:
            first = await self.hellos.first_bytes(connection, plan.timeouts.head)
            if not first:  # the client only checked whether the port is open
                connection.close()
            elif other := protocol_of(first):
                await send_last(connection, self.wrong_protocol(plan, client, other))
                connection.close()
            else:
                await self._shake_with_loop(plan, connection, factory, client)
        except TimeoutError:
            self.late(plan, client, silent=True)
            connection.close()
        except OSError:
            connection.close()  # the client reset the connection
        finally:
            self.under_way -= 1

    async def _shake_with_loop(
        self, plan: ListenerPlan, connection: socket.socket, factory: Factory, client: str
    ) -> None:
        if hung_up(connection.fileno(), half_close=False):  # the client gave up while it waited for the handshake
            self.gone(plan, client)
            connection.close()
            return
        assert plan.tls is not None
        patience, refused = (plan.timeouts.head, self._server.is_busy), partial(self.refused, plan, client)
        try:
            await self._server.transports.serve_tls(connection, factory, plan.tls, patience, refused)
        except TimeoutError:
            self.late(plan, client, silent=False)
        except OSError:
            self.gone(plan, client)
            connection.close()

    # What a handshake reports.

    def began(self) -> None:
        self.under_way += 1

    def ended(self) -> None:
        self.under_way -= 1

    def late(self, plan: ListenerPlan, client: str, *, silent: bool) -> None:
        what = "the client sent nothing for" if silent else "it took more than"
        self._failures.happened(plan.name, client, TLS_HANDSHAKE_TIMEOUT, f"{what} {plan.timeouts.head:g} s")

    def wrong_protocol(self, plan: ListenerPlan, client: str, other: str) -> bytes:
        """Record that a client speaks the protocol that `other` describes, and return its answer."""
        self._failures.happened(plan.name, client, TLS_NOT_SPOKEN, other)
        return answer(400, close=True, fields=edited(b"", plan.edits.edit_error), body=_WRONG_PORT)

    def refused(self, plan: ListenerPlan, client: str, error: HandshakeError) -> None:
        self._failures.happened(plan.name, client, *explained(error.cause))

    def gone(self, plan: ListenerPlan, client: str) -> None:
        self._failures.happened(plan.name, client, TLS_CLIENT_GONE, "the client closed the connection")


def address_of(connection: socket.socket) -> str:
    """Return the client's address as in the access log, or "-" for a Unix socket."""
    with suppress(OSError):
        return peer_of(connection) or "-"
    return "-"
