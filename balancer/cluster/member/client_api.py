"""The API of a member for its clients, with or without TLS, and for the balancer to which the member belongs.

This module logs refused clients.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from balancer.clock import monotonic
from balancer.cluster.api.dispatcher import Dispatcher
from balancer.cluster.api.json.gateway import Gateway, is_open_ended
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.engine.interface import EngineName
from balancer.config.model import Bind, ClusterTls, ZooKeeper
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.transport.api.connection_names import plain_ip
from balancer.transport.api.http_server import HttpServer
from balancer.transport.api.tls_server import ServerTls
from balancer.transport.sockets.listening import url
from balancer.transport.tls.member_tls import ZOOKEEPER
from balancer.transport.tls.token_tls import PeerTls, TokenTls

if TYPE_CHECKING:
    from balancer.cluster.api.grpc.server import GrpcApi
    from balancer.cluster.api.zookeeper.port import ZooKeeperPort

log = get_logger()

LINES_PER_MINUTE = 20
"""At most this many refused clients are logged per minute. That is at most 8 MB a day.

If a client is refused again for the same reason, this is logged once per minute.
"""
DRAIN_WITHIN = 2.5
"""Seconds for running requests at a planned stop. After 5 s, including the handover, a supervisor kills its member."""
GRPC_AFTER = 1.0
"""Seconds until the modules for gRPC are imported, unless a client comes earlier. So they do not delay the first
election, and are loaded before an upgrade can replace their files.
"""


class ClientApi:
    """Serves clients at the listening socket `sock`, from `start` until `close`.

    `contexts` come from the files in `tls`, from the cluster token, or from both. `insecure` means that clients on
    other machines need no credential. With only a token, clients on this machine need no TLS.
    """

    def __init__(
        self, sock: socket.socket, tls: ClusterTls | None, contexts: PeerTls | None, *, insecure: bool = False
    ) -> None:
        self._sock = sock
        self._contexts = contexts
        self._needs_users = tls is not None and tls.client_auth == "optional" and not insecure
        self._server: HttpServer | None = None
        self._importing: asyncio.TimerHandle | None = None
        self._zookeeper: ZooKeeperPort | None = None
        self._has_only_token = tls is None and contexts is not None
        self._requires_tls = not insecure if tls is None else tls.required
        host, port = sock.getsockname()[:2]
        self.url = url_of((host, port), tls)
        if self._has_only_token and self._requires_tls and not plain_ip(host).is_loopback:
            self.url = url(Bind(host=host, port=port), tls=True)

    async def start(self, service: CoordinationService, hosts: frozenset[str], engine: EngineName) -> None:
        """Serve clients from now on. `hosts` are the host names with which clients may address this member."""
        service.users.anonymous_only_on_loopback = self._needs_users
        refused = log_refused()
        gateway = Gateway(service, hosts=hosts, engine=engine)
        gateway.dispatcher.has_both_protocols = self._has_only_token
        grpc = cache(partial(_grpc_api, gateway.dispatcher, refused))
        self._importing = asyncio.get_running_loop().call_later(GRPC_AFTER, grpc)
        self._server = gateway.server(http2=lambda transport, client, tasks: grpc().open(transport, client, tasks))
        contexts = self._contexts
        tls = None if contexts is None else self._server_tls(service, contexts.for_clients, refused)
        await self._server.start(self._sock, tls)

    def _server_tls(
        self, service: CoordinationService, context: Callable[[], ssl.SSLContext], refused: Callable[[str, str], None]
    ) -> ServerTls:
        def opened(transport: asyncio.Transport) -> None:
            service.users.revoked.opened(transport)
            if isinstance(self._contexts, TokenTls):
                self._contexts.admit(transport)

        return ServerTls(context, self._requires_tls, refused, except_local=self._has_only_token, opened=opened)

    async def start_zookeeper(self, service: CoordinationService, sock: socket.socket, settings: ZooKeeper) -> None:
        """Serve ZooKeeper's clients at `sock`, with the same certificates."""
        from balancer.cluster.api.zookeeper.port import ZooKeeperPort

        refused, contexts = log_refused(), self._contexts
        tls = None
        if contexts is not None:
            tls = replace(self._server_tls(service, partial(contexts.for_clients, ZOOKEEPER), refused), not_tls=b"")
        self._zookeeper = ZooKeeperPort(service, settings, refused)
        await self._zookeeper.start(sock, tls)

    async def drain(self) -> None:
        """Send clients away, and let running requests finish. Streams and waits for locks continue until `close`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_WITHIN), asyncio.TaskGroup() as ports:
                if self._server is not None:
                    ports.create_task(self._server.drain(is_open_ended))
                if self._zookeeper is not None:
                    ports.create_task(self._zookeeper.drain())

    async def close(self) -> None:
        if self._zookeeper is not None:
            self._zookeeper.close()
        if self._importing is not None:
            self._importing.cancel()
        if self._server is not None:
            await self._server.close(grace=0)


def _grpc_api(dispatcher: Dispatcher, refused: Callable[[str, str], None]) -> GrpcApi:
    from balancer.cluster.api.grpc.server import GrpcApi

    return GrpcApi(dispatcher, refused)


def url_of(address: tuple[str, int], tls: ClusterTls | None) -> str:
    """Return the URL at which clients reach this socket address. The scheme is https only if clients must use TLS."""
    return url(Bind(host=address[0], port=address[1]), tls=tls is not None and tls.required)


def log_refused() -> Callable[[str, str], None]:
    """Return a function that logs a refused client with the reason."""
    limit = LineLimit(LINES_PER_MINUTE)

    def refused(client: str, reason: str) -> None:
        unlogged = limit.admit((client, reason), monotonic())
        if unlogged is not None:
            log.warning(events.CLIENT_REFUSED, client=client, reason=reason, unlogged=unlogged)

    return refused


class OwnAccess:
    """Serves the member's own balancer from `begin` until `close`.

    Only its supervisor can open these connections. So the requests need no certificate and no token.
    """

    def __init__(self) -> None:
        self._server: HttpServer | None = None
        self._service: CoordinationService | None = None

    def begin(self, service: CoordinationService) -> None:
        self._service, self._server = service, Gateway(service, own=True).server()

    async def attach(self, connection: socket.socket) -> None:
        """Serve a connection of the balancer, or close it if this API is not running."""
        if self._server is None:
            connection.close()
        else:
            await self._server.attach(connection)

    def allow_reading(self, prefixes: tuple[bytes, ...]) -> None:
        """Let the balancer read the keys below these prefixes, in addition to its own keys."""
        if self._service is not None:
            self._service.let_own_parts_read(prefixes)

    async def close(self) -> None:
        if self._server is not None:
            server, self._server = self._server, None
            await server.close(grace=0)
