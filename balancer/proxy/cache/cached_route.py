"""The cache of one route. It answers hits at once, and also inspects the responses that bypass the cache.

Hot path: a hit needs no message between processes and no asyncio task, and its response is prepared in advance.
"""

from typing import TYPE_CHECKING

from balancer.cache.rules import cache_status
from balancer.cache.rules.selection import selects
from balancer.cache.rules.storing import CacheRules
from balancer.cache.rules.urls import invalidated
from balancer.cache.store.entry import Entry
from balancer.clock import monotonic
from balancer.protocols.http1.answers import STATUS_LINE
from balancer.protocols.http1.forwarding import remaining_lines
from balancer.protocols.http1.message import UNTIL_CLOSE, ResponseHead
from balancer.proxy.cache import passing
from balancer.proxy.cache.answers import send_stored
from balancer.proxy.cache.cached_response import ONLY_FOR_CACHE, hit_lines, response_of
from balancer.proxy.cache.entry_stream import EntryStream
from balancer.proxy.cache.lookup import Lookup
from balancer.proxy.cache.refresh import refresh
from balancer.proxy.cache.results import Result, Results
from balancer.routing.backend_urls import BackendUrls

if TYPE_CHECKING:
    from balancer.proxy.exchange.encoded_response import ResponseEncoding
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.pool_plan import Destination


class CachedRoute:
    """`encoding` is the compression of the route, or None."""

    __slots__ = ("_encoding", "_plan", "_pool_keys", "results", "rules")

    def __init__(self, rules: CacheRules, results: Results, encoding: ResponseEncoding | None) -> None:
        self.rules = rules
        self.results = results
        self._encoding = encoding
        self._pool_keys: dict[str, bytes] | None = rules.pool_keys
        self._plan = object()  # ready responses refer to this token instead of the route, so old routes can be freed

    def begin(self, exchange: Exchange) -> None:
        """Answer a request that has passed the gates, or send it to the route's pool. Raises ProtocolError."""
        route = exchange.route
        assert route is not None
        self.serve(exchange, exchange.chosen_pool(route))

    def serve(self, exchange: Exchange, destination: Destination) -> None:
        """Like `begin`, for a request to `destination`."""
        if destination.pool.versions is not None:
            destination = exchange.choose_version(destination)
        key = self._key(exchange, destination)
        head, logins = exchange.head, exchange.downstream.logins
        # After a login with NTLM, the requests of a connection have no Authorization.
        if not key or head.rare.login or (logins is not None and logins.backend(destination.pool.name) is not None):
            exchange.note_cache(self.results.bypass)
            exchange.hand_over(destination)
            return
        store = exchange.server.cache
        vary = store.vary(key)
        entry = store.find(key, vary, self.rules.keys.variant(head, vary) if vary else b"")
        stored = None if entry is None else response_of(entry).stored
        if (
            entry is not None
            and stored is not None
            and stored.is_fresh(exchange.started)
            and self.rules.suits(stored, head)
        ):
            self.send_hit(exchange, entry, self.results.hit, exchange.started)
        else:
            Lookup(exchange, self, destination, key).begin(entry)

    def _key(self, exchange: Exchange, destination: Destination) -> bytes:
        head, keys = exchange.head, self.rules.keys
        key = keys.key(head, exchange.downstream.view(head), exchange.values() if keys.needs_values else None)
        version = destination.pool.cache_key if destination.side is None else destination.side.cache_key
        if version and key:
            key += version
        if self._pool_keys is not None and key:
            key += self._pool_keys.get(destination.pool.name, b"")
        decided = exchange.admission.decided
        return key + decided.digest() if decided is not None and key else key

    def send_hit(self, exchange: Exchange, entry: Entry, result: Result, now: float) -> None:
        """Answer with a complete entry."""
        head, route, response = exchange.head, exchange.route, response_of(entry)
        assert route is not None
        same_for_all = exchange.edits.edit_response is route.edits.edit_response
        if same_for_all and response.stored.status == 200 and head.minor and not selects(head):
            ready = response.ready(exchange, entry, self._plan, self._encoding, now)
            if ready is not None:
                exchange.stop_waiting()
                exchange.note_cache(result)
                exchange.reply_at_once(ready)
                return
        send_stored(EntryStream(exchange, entry), response.stored, result, hit_lines(response.stored, now))

    def covers_error(self, stale: Entry | None, now: float) -> bool:
        """Whether clients may get `stale` in place of an error."""
        return stale is not None and self.rules.usable_on_error(response_of(stale).stored, now)

    def passes(self, exchange: Exchange, head: ResponseHead) -> None:
        """Called when a backend answers a request that has bypassed the cache."""
        request, destination = exchange.head, exchange.destination
        if exchange.cached is self.results.passed:
            reason = cache_status.MISS
            if request.method == b"GET" and destination is not None and not destination.is_fallback:
                self._learn(exchange, destination, head)
        elif request.method == b"GET" or request.method == b"HEAD":
            reason = cache_status.BYPASS
        else:
            reason = cache_status.METHOD
            for url in invalidated(request, exchange.downstream.view(request), head.status, _with_urls(exchange, head)):
                exchange.server.cache.invalidate(url)
        head.hide_lines(ONLY_FOR_CACHE)
        head.add_lines(cache_status.forwarded(reason))

    def _learn(self, exchange: Exchange, destination: Destination, head: ResponseHead) -> None:
        """Use this response to decide whether the next request for the same key also goes directly to the pool."""
        if head.status in (304, 416) or passing.is_passing_error(head.status):
            return
        server, key, now, whole = exchange.server, self._key(exchange, destination), monotonic(), head
        if head.status == 206:
            whole = ResponseHead(head.raw, 200, head.line_end, STATUS_LINE[200][:-2])
            whole.cuts, whole.names_file = head.cuts, head.names_file
        stored = self.rules.storable(key, exchange.head, whole, asked=now, now=now, date=server.date.refresh())
        if stored is None or head.length == UNTIL_CLOSE:
            passing.begin(server.cache, key, head.status)
            return
        passing.end(server.cache, key)
        if exchange.head.field(b"range"):
            refresh(exchange, self, destination, key, None)


def _with_urls(exchange: Exchange, head: ResponseHead) -> bytes:
    """Return the field lines of a response as the backend sent them, and with the URLs that the client gets."""
    lines, route = remaining_lines(head.raw, head.line_end, head.cuts), exchange.route
    assert route is not None
    varying = route.redirects or route.edits.varying
    if varying is None or not BackendUrls.concerns(head.raw):
        return lines
    edit = varying.for_request(exchange.values()).edit_response
    return lines if edit is None else lines + edit(lines)
