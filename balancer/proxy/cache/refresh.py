"""Fills an entry in the background, while the client that triggered the refresh is answered separately."""

from typing import TYPE_CHECKING

from balancer.cache.rules.keys import Keys
from balancer.cache.rules.urls import url_of
from balancer.cache.store.entry import Entry
from balancer.cache.store.fill import Fill
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.cache.fetch import FETCHES_MAX, Fetch

if TYPE_CHECKING:
    from balancer.proxy.cache.cached_route import CachedRoute
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.pool_plan import Destination


def refresh(exchange: Exchange, cache: CachedRoute, destination: Destination, key: bytes, stale: Entry | None) -> None:
    """Fetch the response to the request of `exchange`, unless another request is already fetching it."""
    server, waiter = exchange.server, _Refresh(exchange.head, cache.rules.keys)
    if len(server.fetches) >= FETCHES_MAX:
        return
    if server.cache.ask(key, url_of(key), waiter, rejected=stale, patience=cache.rules.wait, background=True):
        waiter.prepare(Fetch(exchange, cache, destination, key, stale))


class _Refresh:
    """A `Waiter` of the store that has no client."""

    __slots__ = ("_head", "_keys", "fetch")

    fetch: Fetch

    def __init__(self, head: RequestHead, keys: Keys) -> None:
        self._head = head
        self._keys = keys

    def prepare(self, fetch: Fetch) -> None:
        """Keep the fetch until the store answers."""
        self.fetch = fetch

    def variant(self, vary: bytes) -> bytes:
        return self._keys.variant(self._head, vary)

    def found(self, entry: Entry) -> None:
        self.fetch.free()

    def fill(self, fill: Fill) -> None:
        self.fetch.start(fill, None)

    def alone(self, failed: bool) -> None:
        self.fetch.free()
