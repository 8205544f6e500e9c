"""The request that fills or validates an entry. It is an exchange of its own, so it does not depend on the client that
began it. The retries, copies, queue, timeouts and metrics of the pool apply.

The head of the response decides what follows:

- The response may be stored. The body goes into the store at the speed of the backend, and all clients read it from
  there. If a stale entry could replace a body that breaks off, the first client gets its head only with the whole body.
- The response is a 304 for the stale entry. The entry gets a new head.
- The response is an error, and clients may get the stale entry instead. The error is dropped.
- Otherwise the client that began the fetch takes over the attempt, and gets the response as on any other route.

Invariant: a response that may not be stored reaches only the client whose request caused it.
"""

from functools import partial
from typing import TYPE_CHECKING, Final, cast

from balancer.cache.rules import cache_status
from balancer.cache.rules.stored import Stored
from balancer.cache.rules.storing import ERRORS
from balancer.cache.rules.validation import fill_lines, fill_request, renewed
from balancer.cache.store.entry import Entry
from balancer.cache.store.fill import Fill
from balancer.clock import monotonic
from balancer.errors import BAD_RESPONSE, CLIENT_GONE, COMPLETED, Outcome, ProtocolError
from balancer.protocols.http1.forwarding import RequestEdit, remaining_lines
from balancer.protocols.http1.message import UNTIL_CLOSE, ResponseHead
from balancer.proxy.cache import passing
from balancer.proxy.cache.absent_client import AbsentClient
from balancer.proxy.cache.answers import send_stored
from balancer.proxy.cache.cached_response import ONLY_FOR_CACHE, packed, response_of
from balancer.proxy.cache.entry_source import EntrySource
from balancer.proxy.exchange.body import ResponseBody
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.streams import SMALL_BYTES
from balancer.proxy.upstream import retrying
from balancer.proxy.upstream.upstream import IN_BODY, Upstream, deadline_after
from balancer.routing.edits import RouteEdits, lines_of, without_lines

if TYPE_CHECKING:
    from balancer.proxy.cache.cached_route import CachedRoute
    from balancer.proxy.cache.lookup import Lookup
    from balancer.proxy.exchange.client_side import ClientSide
    from balancer.proxy.upstream.pool_plan import Destination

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
_LENGTH: Final = lines_of(("content-length",))


class Fetch(Exchange):
    """One GET request for the key of the request `original`. Call `start` or `free` once.

    - `_stale` is the entry that the response replaces, or None.
    - `_fill` is None if the response is not stored.
    - `_unsent` has the new entry and the head for the first client, until that client gets them.
    - The client that began the fetch waits in `_lookup`, and then reads from `_source`. Both are None if there is no
      such client.
    """

    __slots__ = ("_cache", "_client", "_edit", "_fill", "_home", "_key", "_lookup", "_source", "_stale", "_unsent")

    has_client = False

    def __init__(
        self, original: Exchange, cache: "CachedRoute", destination: "Destination", key: bytes, stale: Entry | None
    ) -> None:
        client = AbsentClient(original.downstream, original.head)
        super().__init__(cast("ClientSide", client), original.server)
        self.head, self.route, self.user = original.head.with_method(b"GET"), original.route, original.user
        self.request_id = original.values().request_id
        self._client = client
        self._cache = cache
        self._home = destination
        self._key = key
        self._edit = original.edits.edit_request
        self._stale: Entry | None = None
        self._fill: Fill | None = None
        self._lookup: Lookup | None = None
        self._source: EntrySource | None = None
        self._unsent: tuple[Entry, Stored] | None = None
        self._validate(stale)

    def _validate(self, stale: Entry | None) -> None:
        self._stale = stale
        stored = None if stale is None else response_of(stale).stored
        self.edits = RouteEdits(partial(_edited, self._edit, stored), None, None)

    def start(self, fill: Fill | None, lookup: "Lookup | None") -> None:
        """Send the request. `lookup` has the client that waits for the response."""
        self._fill, self._lookup = fill, lookup
        if lookup is not None and lookup.exchange is not None:
            self._client.stand_for(lookup.exchange.downstream)
            self.journal = lookup.exchange.journal
        self.started = now = monotonic()
        self.server.fetches.add(self)
        assert self.route is not None
        try:
            self.forward(self.route, self._home, now)
        except ProtocolError as error:
            self.reply(error.outcome)

    # The head of the response.

    def respond(self, upstream: Upstream, head: ResponseHead, data: bytes, end: int) -> None:
        status, now = head.status, monotonic()
        if status < 200:
            super().respond(upstream, head, data, end)
            return
        if status >= 400 and retrying.replace_response(self.attempt, upstream, head, data[end:], now):
            return
        if self.attempt.hedge is not None:
            self.attempt.hedge.answered(now)
        self._decide(upstream, head, data, end, now)

    def _decide(self, upstream: Upstream, head: ResponseHead, data: bytes, end: int, now: float) -> None:
        status = head.status
        at_home, stale = self.destination is self._home, self._stale  # a fallback pool serves different content
        if (status in ERRORS or not at_home) and self._cache.covers_error(stale, now):
            self._drop(upstream, head, len(data) - end, now)
            self.status = status
            self._finish(now)
        elif status == 304 and stale is not None and response_of(stale).stored.has_validator:
            self._drop(upstream, head, len(data) - end, now)
            own = renewed(response_of(stale).stored, head) if at_home and not head.names_file else None
            if own is None:
                self._ask_again(stale, now)
            else:
                self._renew(stale, own, now)
        else:
            stored = self._storable(head, now) if at_home and head.length != UNTIL_CLOSE else None
            if stored is None or not self._store(upstream, head, stored, data, end):
                if at_home and not passing.is_passing_error(status):
                    self._store_nothing(status, too_large=stored is not None)
                self._hand_over(upstream, head, data, end)

    def _storable(self, head: ResponseHead, now: float) -> Stored | None:
        asked, date = self.attempt.asked, self.server.date.refresh()
        others = b"" if self._fill is None else self._fill.vary_of_others
        return self._cache.rules.storable(self._key, self.head, head, asked=asked, now=now, date=date, others=others)

    def _drop(self, upstream: Upstream, head: ResponseHead, behind: int, now: float) -> None:
        retrying.drop_response(self.attempt, upstream, head, behind, now)
        self.attempt.wake_queue(now)

    def _store_nothing(self, status: int, *, too_large: bool) -> None:
        """Remove the stale entry, and do not let the next requests for the key wait."""
        if self._stale is not None:
            self.server.cache.drop(self._stale)
        if self._fill is not None:
            self._fill.pass_by(passing.ANNOUNCED)
            passing.begin(self.server.cache, self._key, status, too_large=too_large)

    def _ask_again(self, stale: Entry, now: float) -> None:
        """Ask for the whole response, because the 304 does not confirm the entry."""
        attempt, destination = self.attempt, self.destination
        assert destination is not None
        if destination is self._home:
            self.server.cache.drop(stale)
        self._validate(None)
        self.open_journal().decide(attempt.number, "sent again: the 304 does not fit the stored response")
        if not attempt.payload:  # the request head was too large to keep for a second attempt
            assert self.route is not None
            self.stop_timers()
            self.forward(self.route, destination, now)
            return
        unavailable = attempt.first(destination, fill_request(attempt.payload, None), now, fallback=True)
        if unavailable is not None:
            self.reply(unavailable)

    def _renew(self, stale: Entry, head: ResponseHead, now: float) -> None:
        """Use the body of `stale` with the new `head`."""
        stored = self._storable(head, now)
        if stored is None or stored.vary != response_of(stale).stored.vary:
            self._store_nothing(head.status, too_large=False)
        elif self._fill is not None:
            passing.end(self.server.cache, self._key)
            self._fill.renew(stale, packed(stored, now))
        exchange = self._take_client()
        self._finish(now)
        if exchange is not None:
            status = cache_status.forwarded(cache_status.STALE, status=304)
            result = self._cache.results.revalidated
            send_stored(exchange, EntrySource(exchange, stale), self._own(head), result, status)

    def _store(self, upstream: Upstream, head: ResponseHead, stored: Stored, data: bytes, end: int) -> bool:
        """Begin to store the response. Return False if the store refuses it. The attempt is then still running."""
        fill, body, now = self._fill, ResponseBody(head), monotonic()
        try:
            content, behind = body.feed(data, end)
        except ProtocolError as error:
            self.fail(BAD_RESPONSE, error.detail, head.status)
            return True
        length = len(content) if behind >= 0 else max(head.length, -1)
        selected = self._cache.rules.keys.variant(self.head, stored.vary)
        entry = None if fill is None else fill.begin(packed(stored, now), stored.vary, selected, length)
        if entry is None:
            return False
        self.status, self.response_body = head.status, body
        self.persists = head.keep_alive
        self.attempt.accepted(now)
        upstream.answer_begins(IN_BODY)
        if behind < 0:
            self.watch_for_stream(head)
        passing.end(self.server.cache, self._key)
        self._unsent = entry, self._own(head)
        self._add(content, ended=behind >= 0, clean=behind == len(data))
        return True

    def _own(self, head: ResponseHead) -> Stored:
        """Return the head for the client that began the fetch. This head includes the fields that are not stored."""
        lines = without_lines(remaining_lines(head.raw, head.line_end, head.cuts), _LENGTH)
        if not head.has_date:
            lines += b"\r\nDate: " + self.server.date.refresh()
        return Stored(head.status_line, lines, b"", 0.0, 0.0)

    def _reason(self) -> bytes:
        return cache_status.MISS if self._stale is None else cache_status.STALE

    def _hand_over(self, upstream: Upstream, head: ResponseHead, data: bytes, end: int) -> None:
        """Give the attempt and its response to the client that began the fetch."""
        if head.status == 200 and head.length != len(data) - end:
            self._let_range_pass()
        now, exchange = monotonic(), self._take_client()
        if exchange is None:
            self._drop(upstream, head, len(data) - end, now)
        self._finish(now)
        if exchange is None:
            return
        exchange.attempt.give_up()
        exchange.continue_with(self)
        if self.route is not None and self.route.timeout is not None:
            exchange.limit_time(self.route.timeout)
        if exchange.head.method == b"HEAD":  # the fetch sent a GET, so drop the response body
            head.omit_body()
            end = len(data)
        head.hide_lines(ONLY_FOR_CACHE)
        head.add_lines(cache_status.forwarded(self._reason()))
        exchange.respond(upstream, head, data, end)

    # The body of the response.

    def response_data(self, data: bytes, start: int) -> None:
        assert self.response_body is not None
        try:
            content, end = self.response_body.feed(data, start)
        except ProtocolError as error:
            self.fail(error.outcome, error.detail)
            return
        self._add(content, ended=end >= 0, clean=end == len(data))

    def _add(self, content: bytes, *, ended: bool, clean: bool) -> None:
        """Store `content`. If the store has no room, only the client that began the fetch gets the rest of the body."""
        if content and self._fill is not None and not self._fill.write(content):
            self._store_nothing(self.status, too_large=True)
            self._fill = None
        unsent = self._unsent
        if unsent is not None and not ended:
            self._let_range_pass()
        begins = unsent is not None and (ended or not self._holds_back(unsent[0]))
        source = self._begin_reading() if begins else None
        if self._fill is None and self._source is not None:
            self._source.add(content)
        if ended:
            self.complete(clean, monotonic())
        elif self._fill is not None and not self._seems_endless():
            assert self.attempt.upstream is not None
            self.attempt.upstream.watch_until(deadline_after(self.attempt.timeouts.body_idle))
        elif self._source is not None:
            self.attempt.client_is_slow()
        else:
            self.cancel(CLIENT_GONE)
        self._send_head(source, unsent)

    def bytes_passed_on(self) -> int:
        # Without a fill, the client sets the pace, as with any large body.
        return SMALL_BYTES + 1 if self._fill is None else self._fill.size

    def _seems_endless(self) -> bool:
        if (
            self._source is not None
            or self._lookup is not None
            or self.response_body is None
            or not self.response_body.chunked
        ):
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

    def _begin_reading(self) -> EntrySource | None:
        """Let the client read the new entry, if there is one. Call `_send_head` afterwards."""
        unsent, self._unsent = self._unsent, None
        exchange = None if unsent is None else self._take_client()
        if unsent is None or exchange is None:
            return None
        source = self._source = EntrySource(exchange, unsent[0])
        source.fetch_began(self)
        return source

    def _send_head(self, source: EntrySource | None, unsent: tuple[Entry, Stored] | None) -> None:
        if source is not None and source.exchange is not None and unsent is not None:
            status = cache_status.forwarded(self._reason(), stored=True)
            send_stored(source.exchange, source, unsent[1], self._cache.results.miss, status)

    def _take_client(self) -> Exchange | None:
        """Return the exchange that waits for the head, if there is one. The caller must answer it."""
        lookup, self._lookup = self._lookup, None
        self._client.stand_for(None)
        if lookup is None or lookup.exchange is None:
            return None
        lookup.fetch_answered()
        lookup.exchange.show_attempts_of(self)
        return lookup.exchange

    def leave(self, exchange: Exchange) -> None:
        """Called when the client needs nothing more from this fetch."""
        exchange.show_attempts_of(self)
        self._lookup = self._source = None
        self._client.stand_for(None)
        if self._fill is None or len(self.server.fetches) > FETCHES_MAX:
            self.server.loop.call_soon(self._cancel_if_running)
        elif not self.status and self._stale is None and not self.server.cache.is_awaited(self._fill):
            self._leave_queue()

    def _leave_queue(self) -> None:
        """Leave the pool's queue. If the attempt has already started, report to the queue that it was wasted. Otherwise
        an overloaded pool would work only for clients that have left.
        """
        queue = None if self.destination is None else self.destination.pool.queue
        if self.attempt.queue is not None:
            self.server.loop.call_soon(self._cancel_if_running)
        elif queue is not None:
            queue.turn_wasted(self.attempt, monotonic())

    def _cancel_if_running(self) -> None:
        if self in self.server.fetches:
            self.cancel(CLIENT_GONE)

    # The end.

    def complete(self, clean: bool, now: float, whole: bool = False) -> None:
        self.attempt.complete(self.status, now, clean and self.persists, whole)
        if self.journal is not None:  # the client may get another status, such as 304
            self.journal.end_attempt(self.attempt, COMPLETED, self.status)
        if self._fill is not None:
            self._fill.finish()
        self._finish(now)

    def reply(self, outcome: Outcome) -> None:
        """Called when no backend has answered."""
        self.outcome = outcome
        self._finish(monotonic())

    def _finish(self, now: float) -> None:
        self.attempt.forget()
        self.stop_timers()
        self.server.fetches.discard(self)
        self.server.loop.call_soon(self.free)
        if self._fill is not None:
            self._fill.give_up(failed=self.outcome is not CLIENT_GONE)  # this does nothing if the fill has ended
        lookup, source, self._source = self._lookup, self._source, None
        if self._take_client() is not None and lookup is not None:
            lookup.failed(self.outcome if self.outcome is not COMPLETED else None, self.status)
        elif source is not None and source.exchange is not None:
            source.exchange.show_attempts_of(self)
            source.fetch_ended(self.outcome)


def _edited(edit: RequestEdit | None, stale: Stored | None, lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
    """Apply the header changes of the route, and replace the client's conditional headers with validators
    of `stale`.
    """
    if edit is not None:
        lines, ours = edit(lines, ours)
    return fill_lines(lines, stale), ours
