"""Backend connections that are reserved for one client, because of a login or a PROXY header.

With NTLM and Negotiate (RFC 4559), a login applies to the whole connection: the server assigns all later requests on it
to the same user. Invariant: such a backend connection serves only the client connection that logged in, and is closed
with it. For a client of HTTP/2 or HTTP/3, it is closed after the one request.

Every request with such an Authorization field counts as a login, because a client can send its credentials without
being asked (Kerberos). The response does not always show whether the server accepted the credentials. A trusted proxy
can send requests of several clients on one connection. So the login ends when the address of the client changes.

With the PROXY protocol, a connection begins with the address of a client, and the server assigns all requests on it to
this address. So the same invariant applies. But a login binds the client to one backend. With the PROXY protocol, the
client can use any backend, and has its own connection to each.
"""

import itertools
import math
import re
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.connections.requested_names import newest_first
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.proxy.upstream.stream import BackendStream

_CHALLENGE = re.compile(rb"\r\n(?:www|proxy)-authenticate:(?:[^\r]*,)?[ \t]*(?:ntlm|nego)", re.IGNORECASE)


def asks_for_login(response: ResponseHead) -> bool:
    """Whether this response asks for a login that applies to a whole connection."""
    return response.status in (401, 407) and _CHALLENGE.search(response.raw) is not None


class LoginConnections:
    """The idle backend connections of one client connection. Each pool has at most one connection with a login. Each
    backend can have several connections without a login, because an HTTP/2 client sends several requests at the same
    time. `client` is the client's address.
    """

    __slots__ = ("_by_backend", "_by_pool", "_client", "_closed")

    def __init__(self, client: str) -> None:
        self._client = client
        self._by_pool: dict[str, Upstream] = {}  # the connections with a login
        self._by_backend: dict[BackendState, list[Upstream]] = {}  # connections without a login; no list is empty
        self._closed = False

    def serve(self, client: str) -> None:
        """Close all idle connections if the client address has changed since the last request."""
        if client != self._client:
            self._client = client
            self._close_idle()

    def backend(self, pool: str) -> BackendState | None:
        """Return the backend of `pool` where the client is logged in, or None."""
        upstream = self._by_pool.get(pool)
        return None if upstream is None or upstream.closed else upstream.connections.backend

    def take(self, backend: BackendState, server_name: str | None = None) -> Upstream | None:
        """Return an idle connection of the client to `backend` with this server name, or None if none works."""
        upstream = self._by_pool.get(backend.pool)
        if upstream is not None and upstream.connections.backend is backend and upstream.server_name == server_name:
            del self._by_pool[backend.pool]
            return upstream if upstream.connections.take_this(upstream) else None
        others = self._by_backend.get(backend)
        while others and newest_first(others, server_name):
            upstream = others.pop()
            if not others:
                del self._by_backend[backend]
            if upstream.connections.take_this(upstream):
                return upstream
        return None

    def reserve(self, stream: BackendStream | None) -> None:
        """Let the connection of `stream` serve only this client from now on."""
        if isinstance(stream, Upstream):
            stream.reserve_for(self)

    def keep(self, upstream: Upstream) -> None:
        """Keep an idle connection until the next request of this client, or until the client closes its connection."""
        if self._closed:
            upstream.close()
            return
        backend = upstream.connections.backend
        if upstream.connections.reports_clients:
            others = self._by_backend.get(backend, [])
            self._by_backend[backend] = [*(other for other in others if not other.closed), upstream]
            return
        pool = backend.pool
        before = self._by_pool.get(pool)
        if before is not None:  # the new login replaces an earlier login at another backend
            before.close()
        self._by_pool[pool] = upstream
        upstream.watch_until(math.inf)

    def leave(self, removed: frozenset[BackendState]) -> None:
        """Close idle connections to backends that the configuration no longer has."""
        for upstream in list(self._by_pool.values()):
            if upstream.connections.backend in removed:
                del self._by_pool[upstream.connections.backend.pool]
                upstream.close()
        for backend in removed & self._by_backend.keys():
            for upstream in self._by_backend.pop(backend):
                upstream.close()

    def close(self) -> None:
        """Called when the client has closed its connection. Connections in use are closed later, by `keep`."""
        self._closed = True
        self._close_idle()

    def _close_idle(self) -> None:
        for upstream in (*self._by_pool.values(), *itertools.chain(*self._by_backend.values())):
            upstream.close()
        self._by_pool.clear()
        self._by_backend.clear()


KEEPS_NONE: Final = LoginConnections("")
"""A connection that is reserved here closes after its request."""
KEEPS_NONE.close()
