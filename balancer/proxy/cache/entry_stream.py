"""Sends the body of an entry to one client, at the speed of this client. The body may still be arriving.

The store may run out of room in the middle of a body. Then the client that began the fill gets the remaining bytes
directly from its `Fetch`.

Invariant: the client gets the bytes that the backend has sent, or it can see that the response is incomplete.
"""

from typing import TYPE_CHECKING

from balancer.cache.store.entry import Entry
from balancer.cache.store.messages import BROKEN, COMPLETE
from balancer.errors import CACHE_BODY_LOST, COMPLETED, Outcome
from balancer.proxy.cache.cached_response import response_of
from balancer.proxy.upstream.local_stream import LocalStream, piece_for

if TYPE_CHECKING:
    from balancer.protocols.compression.codings import Coding
    from balancer.proxy.cache.fetch import Fetch
    from balancer.proxy.exchange.exchange import Exchange


class EntryStream(LocalStream):
    """The body of one response. `fetch` is set while the fetch that this client began is running."""

    __slots__ = (
        "_entry",
        "_fetched",
        "_left_at",
        "_planned",
        "_position",
        "_rest",
        "_rest_at",
        "_stop",
        "exchange",
        "fetch",
    )

    def __init__(self, exchange: Exchange, entry: Entry) -> None:
        super().__init__(exchange.server.wheel)
        self.exchange = exchange
        self.fetch: Fetch | None = None
        self._fetched: Outcome | None = None  # how `fetch` has ended
        self._entry = entry
        self._left_at = -1  # the position from which only `add` provides the body
        self._position = 0
        self._stop = 0  # negative while the length is unknown
        self._rest = b""  # a part of the body that is not in the entry
        self._rest_at = 0
        self._planned = False
        if entry.content is None:
            entry.hold(self.produce)

    def select(self, start: int, stop: int) -> bytes:
        """Select `body[start:stop]` for sending. Return the first bytes, which are sent with the head."""
        entry = self._entry
        self._position, self._stop = start, stop
        if entry.content is not None and start == 0 and stop == entry.size:
            self._position = stop
            return entry.content
        # Do not read ahead for a large body. With a slow client, the piece that was read would stay in memory for a
        # long time, even if the client gets the compressed body instead.
        return self._read() or b"" if stop - start <= piece_for(self.exchange.attempt) else b""

    @property
    def size(self) -> int:
        """The size of the whole body, or -1."""
        return self._entry.length

    def compressed(self, coding: Coding) -> bytes | None:
        entry = self._entry
        if entry.ready is None:  # the `Entry` of a fill; later hits get another object
            return None
        return response_of(entry).compressed(self.exchange.server, entry, coding)

    def watch_until(self, deadline: float) -> None:
        """Do nothing, because the fetch watches the backend."""

    def free(self) -> None:
        self._entry.release(self.produce)
        fetch, self.fetch = self.fetch, None
        if fetch is not None:
            fetch.leave(self.exchange)

    # Called by the fetch.

    def fetch_began(self, fetch: Fetch) -> None:
        self.fetch = fetch

    def leave_entry(self) -> None:
        """Do not read the bytes that the entry gets from now on, because `add` provides them."""
        self._left_at = self._entry.size

    def _stored_size(self) -> int:
        return self._entry.size if self._left_at < 0 else self._left_at

    def add(self, content: bytes) -> None:
        """Send `content` after all earlier bytes. Called for content that does not fit into the store."""
        self._rest_at = max(self._rest_at, self._stored_size())
        self._rest += content
        self.produce()

    def fetch_ended(self, outcome: Outcome) -> None:
        self.fetch, self._fetched = None, outcome
        self.produce()

    # Reading.

    def produce(self) -> None:
        if not self._planned and not self.closed:
            self._planned = True
            self.exchange.server.loop.call_soon(self._send_next)

    def _send_next(self) -> None:
        self._planned = False
        if not self.is_wanted:
            return
        data = self._read()
        if data is None:
            self.fail(CACHE_BODY_LOST, "the cache needed the room of the response")
        elif data:
            self.deliver(data)
            self.produce()
        else:
            self._has_no_data(self._entry.state if self._left_at < 0 else BROKEN)

    def _has_no_data(self, state: int) -> None:
        """Called when the client has all bytes that have arrived. `state` is the state of the entry."""
        if state == COMPLETE or self._fetched is COMPLETED:  # this ends a body of unknown length
            self.finish()
        elif state == BROKEN and self.fetch is not None:
            self.fetch.read_on()
        elif state == BROKEN:
            self.fail(self._fetched or CACHE_BODY_LOST, "the request that fetched the response has failed")

    def _read(self) -> bytes | None:
        """Return the next piece, or b"" if it has not arrived. Return None if it is lost."""
        start = self._position
        stop = start + piece_for(self.exchange.attempt)
        if self._stop >= 0:
            stop = min(stop, self._stop)
        data: bytes | None
        if start < self._stored_size():
            data = self._entry.read(start, min(stop, self._stored_size()))
        else:
            data = self._rest[start - self._rest_at : stop - self._rest_at]
            if stop >= self._rest_at + len(self._rest):
                self._rest_at += len(self._rest)
                self._rest = b""
        self._position += len(data or b"")
        return data
