"""Reads the PROXY header that a load balancer sends at the start of a connection.

A header comes before everything else, even before TLS. So this module reads it from the socket, before the connection
gets a transport. Invariant: no byte after the header is consumed.
"""

import asyncio
import socket

from balancer.errors import PROXY_HEADER_INVALID, PROXY_HEADER_TIMEOUT, Outcome
from balancer.proxy.downstream.handshake_failures import HandshakeFailures
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.proxy.exchange.recorder import Recorder
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.client_time import received_within
from balancer.transport.sockets.linux import SO_PEERNAME
from balancer.transport.sockets.proxy_protocol import (
    HEADER_BYTES,
    ConnectionEnds,
    ProxyHeaderError,
    header_end,
    parse_header,
)

log = get_logger()


class ProxyHeaders:
    def __init__(self, registry: Registry, recorder: Recorder) -> None:
        self._failures = HandshakeFailures(registry, recorder)

    async def read(self, plan: ListenerPlan, connection: socket.socket) -> ConnectionEnds | None:
        """Return the addresses that the load balancer reports, or None if it reports none.

        Raises OSError if no valid header arrives within `timeouts.head`. The caller then closes the connection.
        """
        received = bytearray()
        try:
            await received_within(plan.timeouts.head, lambda: _receive(connection, received))
            return parse_header(bytes(received))
        except TimeoutError:
            if not received:  # some load balancers send the header only with the first data of the client
                raise
            detail = f"the header of the PROXY protocol did not end within {plan.timeouts.head:g} s"
            raise self._refused(plan, connection, PROXY_HEADER_TIMEOUT, detail) from None
        except ProxyHeaderError as error:
            raise self._refused(plan, connection, PROXY_HEADER_INVALID, str(error)) from None

    def _refused(
        self, plan: ListenerPlan, connection: socket.socket, outcome: Outcome, detail: str
    ) -> ConnectionAbortedError:
        client = peer_of(connection) or "unix"
        unlogged = self._failures.count(plan.name, client, outcome, detail)
        if unlogged is not None:
            log.info(
                events.PROXY_HEADER_REFUSED,
                listener=plan.name,
                client=client,
                reason=outcome.reason,
                detail=detail,
                unlogged=unlogged,
            )
        return ConnectionAbortedError(detail)


async def _receive(connection: socket.socket, received: bytearray) -> None:
    """Append the bytes of the header to `received` until it is complete. Raises ProxyHeaderError and OSError."""
    while True:
        try:
            data = connection.recv(HEADER_BYTES, socket.MSG_PEEK)
        except BlockingIOError:
            await _readable(connection)
            continue
        if not data:
            if received:
                raise ProxyHeaderError("the connection ended within the header of the PROXY protocol")
            raise ConnectionAbortedError  # the peer only checked whether the port is open
        end = header_end(bytes(received) + data)
        received += connection.recv(len(data) if end < 0 else end - len(received))
        if len(received) == end:
            return


async def _readable(connection: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    arrived: asyncio.Future[None] = loop.create_future()
    descriptor = connection.fileno()

    def wake() -> None:
        if not arrived.done():
            arrived.set_result(None)

    loop.add_reader(descriptor, wake)
    try:
        await arrived
    finally:
        loop.remove_reader(descriptor)


def peer_of(connection: socket.socket) -> str:
    """Return the address of the peer, or "" for a Unix socket. Raises OSError if the connection is already closed."""
    try:
        name = connection.getpeername()
    except OSError:  # the peer has reset the connection, but its data may still wait to be read
        size, start, end = (16, 4, 8) if connection.family == socket.AF_INET else (28, 8, 24)  # ip(7), ipv6(7)
        return socket.inet_ntop(
            connection.family, connection.getsockopt(socket.SOL_SOCKET, SO_PEERNAME, size)[start:end]
        )
    return str(name[0]) if isinstance(name, tuple) else ""
