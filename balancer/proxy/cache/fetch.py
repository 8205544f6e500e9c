"""The request that fills or validates an entry. It has an attempt of its own, so it does not depend on the client that
began it. The retries, hedges, queue, timeouts and metrics of the pool apply.

The head of the response decides what follows:

- The response may be stored. The body goes into the store at the speed of the backend, and all clients read it from
  there. If a stale entry could replace a body that breaks off, the first client gets its head only with the whole body.
- The response is a 304 for the stale entry. The entry gets a new head.
- The response is an error, and clients may get the stale entry instead. The error is dropped.
- Otherwise the client that began the fetch adopts the attempt, and gets the response as on any other route.

Invariants: a response that may not be stored reaches only the client whose request caused it. A fetch keeps copies of
the client's details, because the client may leave, and its objects may then serve another client.
"""

from typing import TYPE_CHECKING, Final

from balancer.cache.rules import cache_status
from balancer.cache.rules.stored import Stored
from balancer.cache.rules.storing import ERRORS
from balancer.cache.rules.validation import fill_lines, renewed
from balancer.cache.store.entry import Entry
from balancer.cache.store.fill import Fill
from balancer.clock import monotonic
from balancer.errors import BAD_RESPONSE, CLIENT_GONE, COMPLETED, LOOP, Outcome, ProtocolError
from balancer.protocols.http1.field_lines import field_names, without_fields
from balancer.protocols.http1.forwarding import remaining_lines
from balancer.protocols.http1.message import PLAIN, UNTIL_CLOSE, ResponseHead
from balancer.proxy.cache import passing
from balancer.proxy.cache.answers import send_stored
from balancer.proxy.cache.cached_response import ONLY_FOR_CACHE, packed, response_of
from balancer.proxy.cache.entry_stream import EntryStream
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.upstream.client import DetachedClient
from balancer.proxy.upstream.dispatch import QUEUED
from balancer.proxy.upstream.long_responses import SMALL_BYTES
from balancer.proxy.upstream.request import BackendRequest, backend_request
from balancer.proxy.upstream.requester import Requester

if TYPE_CHECKING:
    from balancer.proxy.cache.cached_route import CachedRoute
    from balancer.proxy.cache.lookup import Lookup
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.routing.values import RequestValues

FETCHES_MAX: Final = 1000
"""Above this number of fetches in a worker, a fetch ends when its client leaves, and no background fetch starts.
Otherwise a client could occupy any number of backend connections, by sending requests and leaving.
"""
ENDLESS_AFTER: Final = 10
"""A fetch without a client stops after ENDLESS_AFTER * `wait` seconds if the length of the body is unknown. Such a body
may be an endless stream, which would occupy a backend connection for hours.
"""
HELD_MAX: Final = 1024 * 1024
"""A client begins to get a body when this many bytes have arrived, even if it may break off. Pages are smaller."""
_LENGTH: Final = field_names(("content-length",))


class Fetch(Requester):
    """One GET request for the key of the request `original`. Call `start` or `free` once.

    - `_stale` is the entry that the response replaces, or None.
    - `_fill` is None if the response is not stored.
    - `_unsent` has the new entry and the head for the first client, until that client gets them.
    - The client that began the fetch waits in `_lookup`, and then reads from `_reader`. Both are None if there is no
      such client.

    A fetch never uses a backend connection on which a client has logged in.
    """

    __slots__ = (
        "_cache",
        "_edit",
        "_fill",
        "_has_length",
        "_home",
        "_key",
        "_lookup",
        "_loops",
        "_proxy_fields",
        "_reader",
        "_route",
        "_script",
        "_server",
        "_stale",
        "_unsent",
        "_values",
    )

    def __init__(
        self, original: Exchange, cache: CachedRoute, destination: Destination, key: bytes, stale: Entry | None
    ) -> None:
        client = original.client
        super().__init__(original.context, DetachedClient(client.ends_for(original.head), client.ends))
        assert original.route is not None
        self.head = head = original.head.with_method(b"GET")
        self._values = original.values().detached(head)
        self.request_id = self._values.request_id
        self._server = original.server
        self._route = original.route
        self._script = original.script
        self._edit = original.edits.edit_request
        self._proxy_fields = original.proxy_fields()
        self._loops = head.rare is not PLAIN and original.downstream.forwarder.loops(head)
        self._cache = cache
        self._home = destination
        self._key = key
        self._stale = stale
        self._has_length = True  # of the response
        self._fill: Fill | None = None
        self._lookup: Lookup | None = None
        self._reader: EntryStream | None = None
        self._unsent: tuple[Entry, Stored] | None = None

    # The request.

    def start(self, fill: Fill | None, lookup: Lookup | None) -> None:
        """Send the request. `lookup` has the client that waits for the response."""
        self._fill, self._lookup = fill, lookup
        if lookup is not None and lookup.exchange is not None:
            self.journal = lookup.exchange.journal
        self.started = now = monotonic()
        self.destination = self._home
        self._server.fetches.add(self)
        if self._loops:
            self._finish(LOOP)
            return
        try:
            request = self.request_for(self._home)
        except ProtocolError as error:
            self._finish(error.outcome)
            return
        if self._route.timeout is not None:
            self.limit_time(self._route.timeout)
        self.dispatch.start(self._home, request, now)

    def request_for(self, destination: Destination) -> BackendRequest:
        head, rewrite = self.head, self._route.rewrite
        target = head.target if rewrite is None else rewrite(head, self._values.decided)
        request = backend_request(head, target, destination.pool.host, self._proxy_fields, self._edited)
        request.set_script(self._script)
        return request

    def _edited(self, lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
        """Apply the header changes of the route, and replace the client's conditions with those for `_stale`."""
        if self._edit is not None:
            lines, ours = self._edit(lines, ours)
        return fill_lines(lines, None if self._stale is None else response_of(self._stale).stored), ours

    def values(self) -> RequestValues:
        return self._values

    # The head of the response.

    def on_interim(self, head: ResponseHead) -> None:
        if self._lookup is not None and self._lookup.exchange is not None:
            self._lookup.exchange.on_interim(head)

    def may_wait(self) -> bool:
        return not self._cache.covers_error(self._stale, monotonic())

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        if head.status >= 400 and self.dispatch.replace_response(head, content, last, trailers):
            return
        if self.dispatch.hedge is not None:
            self.dispatch.hedge.answered(monotonic())
        self._decide(head, content, last, trailers)

    def _decide(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        status, now = head.status, monotonic()
        at_home, stale = self.destination is self._home, self._stale  # a fallback pool serves different content
        if self._home.side is not None and not self._home.side.has(self.attempt.backend):
            at_home = False  # so does the other version of a deployment
        if (status in ERRORS or not at_home) and self._cache.covers_error(stale, now):
            self.dispatch.drop_response(status, now)
            self.status = status
            self._finish(COMPLETED)
        elif status == 304 and stale is not None and response_of(stale).stored.has_validator:
            self.dispatch.drop_response(status, now)
            own = renewed(response_of(stale).stored, head) if at_home and not head.names_file else None
            if own is None:
                self._ask_again(stale, now)
            else:
                self._renew(stale, own, now)
        else:
            stored = self._storable(head, now) if at_home and head.length != UNTIL_CLOSE else None
            if stored is None or not self._store(head, stored, content, last):
                if at_home and not passing.is_passing_error(status):
                    self._store_nothing(status, too_large=stored is not None)
                self._hand_over(head, content, last, trailers)

    def _storable(self, head: ResponseHead, now: float) -> Stored | None:
        asked, date = self.attempt.asked, self._server.date.refresh()
        others = b"" if self._fill is None else self._fill.vary_of_others
        return self._cache.rules.storable(self._key, self.head, head, asked=asked, now=now, date=date, others=others)

    def _store_nothing(self, status: int, *, too_large: bool) -> None:
        """Remove the stale entry, and do not let the next requests for the key wait."""
        if self._stale is not None:
            self._server.cache.drop(self._stale)
        if self._fill is not None:
            self._fill.pass_by(passing.ANNOUNCED)
            passing.begin(self._server.cache, self._key, status, too_large=too_large)

    def _ask_again(self, stale: Entry, now: float) -> None:
        """Ask for the whole response, because the 304 does not confirm the entry."""
        destination = self.destination
        assert destination is not None
        if destination is self._home:
            self._server.cache.drop(stale)
        self._stale = None
        self.open_journal().decide(self.attempt.number, "sent again: the 304 does not fit the stored response")
        unavailable = self.dispatch.enter_pool(destination, self.request_for(destination), now, True)
        if unavailable is not None:
            self._finish(unavailable)

    def _renew(self, stale: Entry, head: ResponseHead, now: float) -> None:
        """Use the body of `stale` with the new `head`."""
        stored = self._storable(head, now)
        if stored is None or stored.vary != response_of(stale).stored.vary:
            self._store_nothing(head.status, too_large=False)
        elif self._fill is not None:
            passing.end(self._server.cache, self._key)
            self._fill.renew(stale, packed(stored, now))
        exchange = self._take_client()
        self._finish(COMPLETED)
        if exchange is not None:
            status = cache_status.forwarded(cache_status.STALE, status=304)
            send_stored(EntryStream(exchange, stale), self._own(head), self._cache.results.revalidated, status)

    def _store(self, head: ResponseHead, stored: Stored, content: bytes, last: bool) -> bool:
        """Begin to store the response. Return False if the store refuses it. The attempt is then still running."""
        fill, stream, now = self._fill, self.attempt.stream, monotonic()
        if stream is not None and stream.failure:
            self.dispatch.fail(BAD_RESPONSE, stream.failure, head.status)
            return True
        length = len(content) if last else max(head.length, -1)
        selected = self._cache.rules.keys.variant(self.head, stored.vary)
        entry = None if fill is None else fill.begin(packed(stored, now), stored.vary, selected, length)
        if entry is None:
            return False
        self._accept(head, last, now)
        passing.end(self._server.cache, self._key)
        self._unsent = entry, self._own(head)
        self._add(content, ended=last)
        return True

    def _accept(self, head: ResponseHead, last: bool, now: float) -> None:
        self.status, self._has_length = head.status, head.length >= 0
        self.dispatch.accept(now)
        if not last:
            self.watch_body(head)

    def _own(self, head: ResponseHead) -> Stored:
        """Return the head for the client that began the fetch. This head includes the fields that are not stored."""
        lines = without_fields(remaining_lines(head.raw, head.line_end, head.cuts), _LENGTH)
        if not head.has_date:
            lines += b"\r\nDate: " + self._server.date.refresh()
        return Stored(head.status_line, lines, b"", 0.0, 0.0)

    def _reason(self) -> bytes:
        return cache_status.MISS if self._stale is None else cache_status.STALE

    def _hand_over(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        """Give the attempt and its response to the client that began the fetch."""
        if head.status == 200 and not (last and head.length >= 0):
            self._let_range_pass()
        exchange = self._take_client()
        if exchange is None:
            self.dispatch.drop_response(head.status, monotonic())
        self._finish(COMPLETED)
        if exchange is None:
            return
        exchange.stop_waiting()
        exchange.adopt(self)
        if self._route.timeout is not None:
            exchange.limit_time(self._route.timeout)
        if exchange.head.method == b"HEAD":  # the fetch sent a GET
            head.omit_body()
            content, last, trailers = b"", True, b""
        head.hide_lines(ONLY_FOR_CACHE)
        head.add_lines(cache_status.forwarded(self._reason()))
        exchange.on_head(head, content, last, trailers)

    # The body of the response.

    def on_data(self, content: bytes) -> None:
        self._add(content, ended=False)

    def on_end(self, content: bytes, trailers: bytes) -> None:
        self._add(content, ended=True)

    def _add(self, content: bytes, *, ended: bool) -> None:
        """Store `content`. If the store has no room, only the client that began the fetch gets the rest of the body."""
        if content and self._fill is not None and not self._fill.write(content):
            self._store_nothing(self.status, too_large=True)
            self._fill = None
        unsent = self._unsent
        if unsent is not None and not ended:
            self._let_range_pass()
        begins = unsent is not None and (ended or not self._holds_back(unsent[0]))
        reader = self._begin_reading() if begins else None
        if self._fill is None and self._reader is not None:
            self._reader.add(content)
        if ended:
            self._complete()
        elif self._fill is None and self._reader is not None:
            self.attempt.client_is_slow()
        elif self._fill is None or self._seems_endless():
            self._cancel()
        self._send_head(reader, unsent)

    def bytes_passed_on(self) -> int:
        # Without a fill, the client sets the pace, as with any large body.
        return SMALL_BYTES + 1 if self._fill is None else self._fill.size

    def _seems_endless(self) -> bool:
        if self._reader is not None or self._lookup is not None or self._has_length:
            return False
        return monotonic() - self.attempt.asked - self.attempt.first_byte_s > ENDLESS_AFTER * self._cache.rules.wait

    def read_on(self) -> None:
        """Resume reading from the backend. Called when the client has received all bytes that did not fit the store."""
        if self.attempt.slow_since:
            self.attempt.client_caught_up()

    # The client that began the fetch.

    def _let_range_pass(self) -> None:
        """Let a client that wants a range ask the pool, because the range may be at the end of a long body."""
        if self._lookup is not None and self._lookup.wants_range:
            self._lookup.ask_pool()

    def _holds_back(self, entry: Entry) -> bool:
        """Whether the client waits for the rest of the body, so that it can get the stale entry instead."""
        if self._lookup is None or self._lookup.is_late or self._fill is None or entry.size >= HELD_MAX:
            return False
        return not self._lookup.wants_part and self._cache.covers_error(self._stale, monotonic())

    def stop_holding_back(self) -> None:
        unsent = self._unsent
        self._send_head(self._begin_reading(), unsent)

    def _begin_reading(self) -> EntryStream | None:
        """Let the client read the new entry, if there is one. Call `_send_head` afterwards."""
        unsent, self._unsent = self._unsent, None
        exchange = None if unsent is None else self._take_client()
        if unsent is None or exchange is None:
            return None
        reader = self._reader = EntryStream(exchange, unsent[0])
        reader.fetch_began(self)
        return reader

    def _send_head(self, reader: EntryStream | None, unsent: tuple[Entry, Stored] | None) -> None:
        if reader is not None and not reader.closed and unsent is not None:
            status = cache_status.forwarded(self._reason(), stored=True)
            send_stored(reader, unsent[1], self._cache.results.miss, status)

    def _take_client(self) -> Exchange | None:
        """Return the exchange that waits for the head, if there is one. The caller must answer it."""
        lookup, self._lookup = self._lookup, None
        if lookup is None or lookup.exchange is None:
            return None
        lookup.fetch_answered()
        lookup.exchange.show_attempts_of(self)
        return lookup.exchange

    def leave(self, exchange: Exchange) -> None:
        """Called when the client needs nothing more from this fetch."""
        exchange.show_attempts_of(self)
        self._lookup = self._reader = None
        if self._fill is None or len(self._server.fetches) > FETCHES_MAX:
            self._server.loop.call_soon(self._cancel_if_running)
        elif not self.status and self._stale is None and not self._server.cache.is_awaited(self._fill):
            self._leave_queue()

    def _leave_queue(self) -> None:
        """Leave the pool's queue. If the attempt has already started, report to the queue that it was wasted. Otherwise
        an overloaded pool would work only for clients that have left.
        """
        queue = None if self.destination is None else self.destination.pool.queue
        if self.dispatch.state == QUEUED:
            self._server.loop.call_soon(self._cancel_if_running)
        elif queue is not None:
            queue.turn_wasted(self.attempt, monotonic())

    # The end.

    def _cancel_if_running(self) -> None:
        if self in self._server.fetches:
            self._cancel()

    def _cancel(self) -> None:
        self.dispatch.cancel(CLIENT_GONE, monotonic())
        self._finish(CLIENT_GONE)

    def _complete(self) -> None:
        self.dispatch.complete(monotonic())
        if self.journal is not None:  # the client may get another status, such as 304
            self.journal.end_attempt(self.attempt, COMPLETED, self.status)
        if self._fill is not None:
            self._fill.finish()
        self._finish(COMPLETED)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        self._finish(outcome)

    def _finish(self, outcome: Outcome) -> None:
        self.dispatch.forget()
        self.stop_timers()
        self._server.fetches.discard(self)
        self._server.loop.call_soon(self.free)
        if self._fill is not None:
            self._fill.give_up(failed=outcome is not CLIENT_GONE)  # this does nothing if the fill has ended
        lookup, reader, self._reader = self._lookup, self._reader, None
        if self._take_client() is not None and lookup is not None:
            lookup.failed(outcome if outcome is not COMPLETED else None, self.status)
        elif reader is not None and not reader.closed:
            reader.exchange.show_attempts_of(self)
            reader.fetch_ended(outcome)
