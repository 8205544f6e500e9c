"""The small HTTP server for an address that strangers can reach. Its handler must change nothing.

Invariant: a new client always gets a connection, and no work outlives its connection.
"""

from collections import Counter

from balancer.transport.api.http_connection import Connection
from balancer.transport.api.http_server import HttpServer


class PublicServer(HttpServer):
    def admit(self, connection: Connection) -> None:
        if len(self._connections) >= self._connections_max:
            self._evict()
        super().admit(connection)

    def forget(self, connection: Connection) -> None:
        connection.cancel_answer()
        super().forget(connection)

    def _evict(self) -> None:
        """Close the LRU connection of the address that has the most."""
        counts = Counter(each.address for each in self._connections)
        evicted = min(self._connections, key=lambda each: (-counts[each.address], each.used_at))
        evicted.abort()
        self.forget(evicted)
