"""Counts the connections of each client in this worker, for `max_connections_per_client`.

A client's own connection counts until it closes. A connection from a trusted proxy carries requests of several clients.
Such a connection counts for a client only while a request of this client is under way. Clients without a known address
are not counted: they use a Unix socket, or the trusted proxy does not know their address.
"""

from itertools import islice
from typing import Final

from balancer.protocols.http1.client_view import UNKNOWN
from balancer.proxy.exchange.client_side import ClientSide
from balancer.telemetry import metrics
from balancer.telemetry.registry import Registry

SEARCHED: Final = 256  # of the oldest connections of a client at its limit; this keeps refusals cheap


class ClientConnections:
    """The connections of each client. Only this class changes `ClientSide.counted_for`."""

    __slots__ = ("_open", "_registry")

    def __init__(self, registry: Registry) -> None:
        self._open: dict[tuple[str, str], dict[ClientSide, None]] = {}  # by listener and client, the oldest first
        self._registry = registry

    def enter(self, downstream: ClientSide, client: str) -> int:
        """Count the connection for `client`. Return how many connections this client has now, or 0 if it is not
        counted.
        """
        listener = downstream.listener
        if listener.limits.max_connections_per_client is None or client in ("", UNKNOWN):
            return 0
        key = downstream.counted_for = (listener.name, client)
        connections = self._open.setdefault(key, {})
        connections[downstream] = None
        return len(connections)

    def of_same_client(self, downstream: ClientSide) -> list[ClientSide]:
        key = downstream.counted_for
        return [] if key is None else list(islice(self._open[key], SEARCHED))

    def leave(self, downstream: ClientSide) -> None:
        key, downstream.counted_for = downstream.counted_for, None
        if key is None:
            return
        connections = self._open[key]
        del connections[downstream]
        if not connections:
            del self._open[key]

    def admit(self, downstream: ClientSide, client: str) -> bool:
        """Count a connection from a trusted proxy towards the limit of `client`, which has just sent a request. Return
        False, and count nothing, if `client` has too many connections.
        """
        count = self.enter(downstream, client)
        if not count or count <= (downstream.listener.limits.max_connections_per_client or 0):
            return True
        self.leave(downstream)
        self._registry.cells(metrics.LIMIT_REJECTIONS, "max_connections_per_client")[0] += 1
        return False
