"""Performs the TLS handshakes with clients, limits their number, and informs a client why its handshake failed. If a
load balancer sends a header of the PROXY protocol, this module reads that header first, even on a listener without TLS.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from balancer.clock import monotonic
from balancer.errors import TLS_CLIENT_GONE, TLS_HANDSHAKE_TIMEOUT, TLS_NOT_SPOKEN
from balancer.protocols.http1.answers import answer
from balancer.proxy.downstream.handshake_failures import HandshakeFailures, explained, protocol_of
from balancer.proxy.downstream.peeked_name import peeked_name
from balancer.proxy.downstream.proxy_headers import ProxyHeaders, peer_of
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.proxy.exchange.local_replies import edited
from balancer.telemetry import metrics
from balancer.transport.scheduling.client_time import received_within
from balancer.transport.sockets.last_answer import send_last
from balancer.transport.sockets.proxy_protocol import ConnectionEnds
from balancer.transport.sockets.socket_state import hung_up
from balancer.transport.tls.listener_context import HandshakeError

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer

SPARE = 64  # handshakes allowed above the connection budget, so that clients over the limit get a refusal over TLS
_WRONG_PORT = b"This port speaks TLS: ask with https://\n"


class Handshakes:
    def __init__(self, server: "ConnectionServer") -> None:
        self._server = server
        self._under_way = 0
        self._hellos = server.hellos
        self._failures = HandshakeFailures(server.registry)
        self._headers = ProxyHeaders(server.registry)

    def _has_room(self, plan: ListenerPlan, connection: socket.socket) -> bool:
        """Whether there are enough descriptors for another connection. `_under_way` counts the connections in their
        handshake, which `admit` has not counted yet.
        """
        server = self._server
        if not server.lacks_descriptors(plan, connection.fileno(), self._under_way + 1 - SPARE):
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
        if not self._has_room(plan, connection):
            raise ConnectionAbortedError("too many connections")
        self._under_way += 1
        try:
            return await self._headers.read(plan, connection)
        finally:
            self._under_way -= 1

    def may_open(self, plan: ListenerPlan, connection: socket.socket, client: str) -> bool:
        """Whether the rate limits allow a new connection to a listener with TLS. `client` is the address that a load
        balancer has reported, or "" if the peer itself is the client.
        """
        if not plan.connection_limits:
            return True
        if self._server.may_open(plan, (client or _address(connection)).strip("-"), monotonic()):
            return True
        self._server.registry.cells(metrics.LIMIT_REJECTIONS, "connection_rate")[0] += 1
        return False

    async def server_name(self, plan: ListenerPlan, connection: socket.socket, client: str) -> str:
        """Return the server name that a client sends, or "", without consuming a byte. Raises OSError if the connection
        cannot be served. For `client`, see `may_open`.
        """
        if not self._has_room(plan, connection):
            raise ConnectionAbortedError("too many connections")
        self._under_way += 1
        try:
            await self._hellos.first_bytes(connection, plan.timeouts.head)
            return await received_within(plan.timeouts.head, lambda: peeked_name(connection))
        except TimeoutError:
            self._late(plan, client or _address(connection))
            raise
        finally:
            self._under_way -= 1

    async def shake(
        self,
        plan: ListenerPlan,
        connection: socket.socket,
        protocol: Callable[[], asyncio.Protocol],
        client: str = "",
    ) -> None:
        """Perform the handshake on an accepted connection, and then serve it with `protocol`. If the handshake fails,
        close the connection. For `client`, see `may_open`.
        """
        if not self._has_room(plan, connection):
            connection.close()  # no answer is possible before the handshake
            return
        self._under_way += 1
        client = client or _address(connection)
        try:
            first = await self._hellos.first_bytes(connection, plan.timeouts.head)
            if not first:  # the client only checked whether the port is open
                connection.close()
            elif other := protocol_of(first):
                await self._refuse(plan, connection, client, other)
            else:
                await self._shake(plan, connection, protocol, client)
        except TimeoutError:
            self._late(plan, client)
            connection.close()
        except OSError:
            connection.close()  # the client reset the connection
        finally:
            self._under_way -= 1

    def _late(self, plan: ListenerPlan, client: str) -> None:
        detail = f"the client sent nothing for {plan.timeouts.head:g} s"
        self._failures.happened(plan.name, client, TLS_HANDSHAKE_TIMEOUT, detail)

    async def _refuse(self, plan: ListenerPlan, connection: socket.socket, client: str, other: str) -> None:
        """Answer a client that speaks another protocol, which `other` describes."""
        self._failures.happened(plan.name, client, TLS_NOT_SPOKEN, other)
        fields = edited(b"", plan.edits.edit_error)
        await send_last(connection, answer(400, close=True, fields=fields, body=_WRONG_PORT))
        connection.close()

    async def _shake(
        self, plan: ListenerPlan, connection: socket.socket, protocol: Callable[[], asyncio.Protocol], client: str
    ) -> None:
        if hung_up(connection.fileno(), half_close=False):  # the client gave up while it waited for the handshake
            self._gone(plan, client)
            connection.close()
            return
        assert plan.tls is not None

        def refused(error: HandshakeError) -> None:
            self._failures.happened(plan.name, client, *explained(error.cause))

        patience = plan.timeouts.head, self._server.is_busy
        try:
            await self._server.transports.serve_tls(connection, protocol, plan.tls, patience, refused)
        except TimeoutError:
            detail = f"it took more than {plan.timeouts.head:g} s"
            self._failures.happened(plan.name, client, TLS_HANDSHAKE_TIMEOUT, detail)
        except OSError:
            self._gone(plan, client)
            connection.close()

    def _gone(self, plan: ListenerPlan, client: str) -> None:
        self._failures.happened(plan.name, client, TLS_CLIENT_GONE, "the client closed the connection")


def _address(connection: socket.socket) -> str:
    """Return the client's address as in the access log, or "-" for a Unix socket."""
    with suppress(OSError):
        return peer_of(connection) or "-"
    return "-"
