"""The private API of a member: it serves the balancer to which the member belongs.

Only the supervisor of this balancer can open connections to this API. So the requests need no certificate and no token.
"""

import socket

from balancer.cluster.api.json.gateway import Gateway
from balancer.cluster.api.service import CoordinationService
from balancer.transport.api.http_server import HttpServer


class OwnAccess:
    """Serves private connections from `begin` until `close`."""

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
