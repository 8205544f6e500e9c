"""A request for which the worker has no fresh entry. It waits for the store, and perhaps for a fetch.

Invariant: the request gets one answer: an entry, the response to its own fetch, or the response of the pool. After
`wait` seconds, it waits only for its own request to a backend.
"""

from typing import TYPE_CHECKING, Final

from balancer.cache.rules import cache_status
from balancer.cache.rules.selection import selects
from balancer.cache.rules.urls import url_of
from balancer.cache.store.entry import Entry
from balancer.cache.store.fill import Fill
from balancer.cache.store.messages import ARRIVING, BROKEN, COMPLETE
from balancer.clock import monotonic
from balancer.errors import EXCHANGE_TIMEOUT, Outcome, ProtocolError
from balancer.proxy.cache import passing
from balancer.proxy.cache.answers import send_stored
from balancer.proxy.cache.cached_response import age_line, response_of
from balancer.proxy.cache.entry_stream import EntryStream
from balancer.proxy.cache.fetch import Fetch
from balancer.proxy.cache.follower import Follower
from balancer.proxy.cache.refresh import refresh
from balancer.telemetry.request_record import CACHE

if TYPE_CHECKING:
    from balancer.proxy.cache.cached_route import CachedRoute
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.transport.scheduling.timers import Deadline

STALE_AFTER: Final = 2
"""If its own fetch has taken STALE_AFTER * `wait` seconds, a request with a stale entry treats the backends as failed.
The request does not wait for the backend timeouts, which are usually too long for a person.
"""
REPLACE_AFTER: Final = 0.8
"""After this share of `wait`, one waiting request replaces a fetch without progress. So one hanging request does not
send all waiting requests to the pool.
"""
FOLLOW_ABOVE: Final = 256 * 1024
"""Clients read only larger bodies while these arrive. Smaller ones are mostly pages, which may differ for each request,
so a `Follower` could not continue them with its own response.
"""


class Lookup:
    """A `Waiter` of the store, and the `Wait` of its exchange.

    - `exchange` is None after `cancel`.
    - `fetch` is set while the request waits for the head of its own fetch.
    - `_stale` is the entry that was too old for the request.
    - `is_late` means that `wait` has passed.
    - `_arriving` is an entry that is small or has an unknown length. The request waits until this entry is complete.
      Otherwise the client would get a truncated body if the fetch failed, or if the body became too large to store.
    """

    __slots__ = (
        "_arriving",
        "_cache",
        "_deadline",
        "_destination",
        "_key",
        "_stale",
        "_timers",
        "exchange",
        "fetch",
        "is_late",
    )

    def __init__(self, exchange: Exchange, cache: CachedRoute, destination: Destination, key: bytes) -> None:
        self.exchange: Exchange | None = exchange
        self.fetch: Fetch | None = None
        self.is_late = False
        self._deadline = monotonic() + cache.rules.wait
        self._cache = cache
        self._destination = destination
        self._key = key
        self._stale: Entry | None = None
        self._arriving: Entry | None = None
        self._timers: list[Deadline] = []

    def begin(self, entry: Entry | None) -> None:
        """`entry` is the stale entry that this worker knows, or None."""
        exchange, now = self._exchange(), monotonic()
        exchange.note_cache(self._cache.results.miss)
        exchange.wait_for(self)
        exchange.open_journal().begin_wait(CACHE, now)
        timeout = None if exchange.route is None else exchange.route.timeout
        if timeout is not None:
            self._timers.append(exchange.server.deadlines.at(exchange.started + timeout, self._timed_out))
        self._timers.append(exchange.server.deadlines.at(self._deadline, self._stop_waiting))
        if entry is None:
            self._ask(waits=not self.wants_part)
        else:
            self.found(entry)

    def _exchange(self) -> Exchange:
        assert self.exchange is not None
        return self.exchange

    @property
    def wants_range(self) -> bool:
        head = self._exchange().head
        return head.method == b"GET" and bool(head.field(b"range"))

    @property
    def wants_part(self) -> bool:
        return self._exchange().head.method == b"HEAD" or self.wants_range

    def _ask(self, *, waits: bool) -> None:
        """Ask the store. `waits` means that the request may wait for the fetch of another request."""
        key, head, store = self._key, self._exchange().head, self._exchange().server.cache
        if store.is_passed_by(key):
            # A fetch drops the conditions of a request, so the client would lose the 304 for its private page.
            if head.method != b"GET" or selects(head) or not passing.may_probe(store, key):
                self.alone(False)
                return
            waits = False
        patience = REPLACE_AFTER * self._cache.rules.wait if waits else 0.0
        if not store.ask(key, url_of(key), self, rejected=self._stale, patience=patience):
            self.alone(False)

    def cancel(self) -> None:
        exchange = self._exchange()
        self.exchange = None
        exchange.server.cache.cancel(self)
        exchange.open_journal().end_wait(monotonic())
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        for entry in (self._stale, self._arriving):
            if entry is not None:
                entry.release(self._changed)
        fetch, self.fetch = self.fetch, None
        if fetch is not None:
            fetch.leave(exchange)

    # Called by the store.

    def variant(self, vary: bytes) -> bytes:
        return self._cache.rules.keys.variant(self._exchange().head, vary)

    def found(self, entry: Entry) -> None:
        exchange, cache, now = self._exchange(), self._cache, monotonic()
        response = response_of(entry)
        stored = response.stored
        is_new = entry.state == ARRIVING or response.received > exchange.started
        is_fresh = stored.is_fresh(exchange.started)
        if not cache.rules.suits(stored, exchange.head):
            self.ask_pool()
        elif not is_fresh and not cache.rules.usable_while_revalidating(stored, exchange.started):
            if is_new or self._stale is not None:
                self.alone(False)  # the next response would be just as unusable, so the request must not wait again
                return
            self._stale = entry
            entry.hold(self._changed)
            self._timers.append(
                exchange.server.deadlines.at(now + STALE_AFTER * cache.rules.wait, self._treat_as_failed)
            )
            # A response with a lifetime of 0 must be validated for each request. So it is useless to wait for the fetch
            # of another request.
            self._ask(waits=stored.lifetime > 0)
        elif entry.state == ARRIVING and self.wants_range:
            self.ask_pool()
        elif entry.state == ARRIVING and entry.length <= FOLLOW_ABOVE:
            self._arriving = entry
            entry.hold(self._changed)
        elif is_new:
            self._send_collapsed(entry)
        else:
            if not is_fresh:
                refresh(exchange, cache, self._destination, self._key, entry)
            cache.send_hit(exchange, entry, cache.results.hit if is_fresh else cache.results.stale, now)

    def fill(self, fill: Fill) -> None:
        if self._stale is None and self.wants_part:
            # The whole response may be huge, or not storable. If it is storable, `CachedRoute.passes` fetches it later.
            fill.give_up(failed=False)
            self.alone(False)
        else:
            self._fetch(fill)

    def alone(self, failed: bool) -> None:
        if not self._cache.covers_error(self._stale, monotonic()):
            self.ask_pool()
        elif failed:
            self.failed(None, 0)
        else:
            self._fetch(None)

    def ask_pool(self) -> None:
        """Pass the request on, as on a route without a cache."""
        exchange = self._exchange()
        exchange.stop_waiting()
        exchange.note_cache(self._cache.results.passed)
        try:
            exchange.hand_over(self._destination)
        except ProtocolError as error:
            exchange.refuse(error)

    # The request's own fetch.

    def _fetch(self, fill: Fill | None) -> None:
        fetch = self.fetch = Fetch(self._exchange(), self._cache, self._destination, self._key, self._stale)
        fetch.start(fill, self)

    def fetch_answered(self) -> None:
        self.fetch = None

    def failed(self, outcome: Outcome | None, status: int) -> None:
        """Answer with the stale entry if that is allowed after an error. Otherwise answer with `outcome`. If `outcome`
        is None, the caller has already checked the entry. `status` is the backend's error status, or 0.
        """
        exchange, stale, now = self._exchange(), self._stale, monotonic()
        if outcome is not None and not self._cache.covers_error(stale, now):
            exchange.stop_waiting()
            exchange.reply(outcome)
            return
        assert stale is not None
        stored = response_of(stale).stored
        lines = age_line(stored, now) + cache_status.after_error(stored, now, status)
        send_stored(EntryStream(exchange, stale), stored, self._cache.results.stale, lines)

    def _treat_as_failed(self) -> None:
        if self._cache.covers_error(self._stale, monotonic()):
            self.failed(None, 0)

    def _timed_out(self) -> None:
        self.failed(EXCHANGE_TIMEOUT, 0)

    # The fetch of another request.

    def _changed(self) -> None:
        entry = self._arriving
        if entry is not None and entry.state == COMPLETE:
            self._send_collapsed(entry)
        elif entry is not None and entry.state == BROKEN:
            self.alone(True)

    def _stop_waiting(self) -> None:
        self.is_late = True
        if self.fetch is None:
            self.alone(True)
        else:
            self.fetch.stop_holding_back()

    def _send_collapsed(self, entry: Entry) -> None:
        exchange, stored = self._exchange(), response_of(entry).stored
        reason = cache_status.MISS if self._stale is None else cache_status.STALE
        lines = age_line(stored, monotonic()) + cache_status.forwarded(reason, collapsed=True)
        stream: EntryStream
        if entry.state == ARRIVING:
            stream = Follower(exchange, entry, self._cache, self._destination, self._deadline)
        else:
            stream = EntryStream(exchange, entry)
        send_stored(stream, stored, self._cache.results.collapsed, lines)
