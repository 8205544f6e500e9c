"""The streams of one connection of HTTP/2 or HTTP/3. The table turns the events of the session into exchanges.

    waiting -> running   The request has its turn (`request_turns`, `unread_responses`). Most requests never wait.
    running -> unsent    The response is complete. It is reported when the kernel has all of it.

Invariant: a stream is in at most one of these dictionaries, and only the table changes them.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

from balancer.clock import monotonic
from balancer.errors import HEAD_TOO_LARGE, Outcome, ProtocolError
from balancer.protocols.grpc import without_socket_path
from balancer.protocols.http2.misuse import PATIENT, Counts, Misuse
from balancer.protocols.http2.session import (
    CANCEL,
    CLOSED,
    DATA,
    ENHANCE_YOUR_CALM,
    MALFORMED,
    REFUSED_STREAM,
    REQUEST,
    TOO_LARGE,
)
from balancer.proxy.downstream.connection_server import LOST_STREAMS, SPARE_STREAMS
from balancer.proxy.downstream.http2_stream import ENOUGH, Http2Stream
from balancer.proxy.downstream.misdirected import check_name
from balancer.proxy.downstream.multiplexed_connection import SETTLING, MultiplexedConnection
from balancer.proxy.downstream.refused_requests import record_malformed, refuse
from balancer.proxy.downstream.request_turns import AT_ONCE, Event, most_urgent, put_off
from balancer.proxy.downstream.unread_responses import Reader, UnreadResponses
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.upstream.connections.small_reads import SMALL
from balancer.telemetry import metrics
from balancer.telemetry.cells import add

# Matches a request whose client did not send the length of the body.
_IN_CHUNKS: Final = re.compile(rb"\r\ntransfer-encoding:", re.IGNORECASE)
KEPT_HEAD: Final = 4096  # bytes; a stream with a larger request head is not kept for another request
# Large request heads may use at most this many bytes in total. The limit is needed because a client can compress a head
# of 64 KiB to a few bytes. It has room for 100 requests with 40 KB of cookies, because Chromium fails refused ones.
HEADS: Final = 4 * 1024 * 1024
ABANDONED_AFTER: Final = 0.5  # seconds of silence after which the client has given up an answered upload


class StreamTable:
    __deletable__ = ("_connection",)
    __slots__ = (
        "_closed",
        "_completed",
        "_connection",
        "_counter",
        "_discarded",
        "_free_resets",
        "_limit_timer",
        "_misuse",
        "_reader",
        "_server",
        "_session",
        "_version",
        "budget",
        "max_streams",
        "running",
        "slow",
        "unsent",
        "waiting",
    )

    def __init__(self, connection: MultiplexedConnection, version: int, max_streams: int) -> None:
        self._connection = connection
        self._closed = False
        self._server = server = connection.server
        self._session = connection.session
        self._version = version  # of HTTP
        self.max_streams = max_streams  # as the client was told
        self.waiting: dict[int, Event] = {}
        self.running: dict[int, Http2Stream] = {}
        self.unsent: dict[int, Http2Stream] = {}
        self.slow: list[Http2Stream] = []  # streams whose backend waits until the client has read more
        self.budget: UnreadResponses = server.unread_responses if version == 2 else server.unread_http3
        requests = metrics.HTTP2_REQUESTS if version == 2 else metrics.HTTP3_REQUESTS
        self._counter = server.registry.cells(requests, connection.listener.name)
        self._completed = 0  # the value of `session.completed` when `serve_next` last began a request
        self._discarded = 0  # the value of `session.discarded` at the last call of `upload_advanced`
        self._misuse: Misuse | None = None  # created when there is a first sign of misuse
        self._free_resets = 0.0  # what the client has earned by waiting, since `_misuse` last judged it
        self._limit_timer: Any = None  # a handle of the event loop, while the client may be at `max_streams`
        self._reader: Reader | None = None  # None as long as the client has read everything immediately

    def serve(self, events: list[Event]) -> None:
        streams = self.running
        for kind, number, value in events:
            if kind == REQUEST:
                self._begin(number, value)
                continue
            stream = streams.get(number)
            if kind == DATA:
                if stream is not None:
                    stream.content_arrived()
            elif kind == TOO_LARGE:
                self.refuse(number, HEAD_TOO_LARGE, "over head_bytes or header_count", value)
            elif stream is not None:
                del streams[number]
                self._free_resets += min(1.0, (monotonic() - stream.began) / PATIENT)
                (stream.malformed if kind == MALFORMED else stream.lost)()
                self._keep(stream)
                if not streams:
                    streams.clear()  # see `_take_out`
                    self._connection.rest(monotonic())
            elif number in self.unsent:
                self.unsent.pop(number).cut(None)
            else:
                _, _, begun = self.waiting.pop(number, (kind, number, value))
                if kind == MALFORMED and begun:
                    record_malformed(self._connection, begun)

    # Waiting requests.

    def take_turn(self, events: list[Event]) -> list[Event]:
        """If there are many requests, queue some of them for later. Return the events to process now."""
        turns = self._server.request_turns
        waited = bool(self.waiting)
        is_settling = self._connection.state == SETTLING
        if is_settling:
            at_once = 0
        elif self.budget.is_full:
            at_once = int(not waited and self._watched_reader().may_begin())
        elif not waited and len(events) <= AT_ONCE and not turns.busy and self._session.unsent <= ENOUGH:
            return events
        elif self.behind:
            at_once = 0
        else:
            at_once = 1 if turns.busy else AT_ONCE
        events = put_off(events, self.waiting, at_once)
        self._limit_waiting()
        if self.waiting and not waited and not is_settling:
            turns.enter(self)
        return events

    def drop_waiting(self) -> bool:
        """Forget the waiting requests if their client can repeat all of them. Return whether this was possible.

        A client can usually repeat a request whose body has a known length. A proxy cannot repeat any body, because it
        does not keep bodies.
        """
        if self._connection.trusted or any(_IN_CHUNKS.search(raw) for _, _, raw in self.waiting.values()):
            return not self.waiting
        self.waiting.clear()
        return True

    @property
    def behind(self) -> bool:
        """Whether much data waits for the client, and no response was completed since its last request began."""
        session = self._session
        return (session.unsent > ENOUGH or session.credit(0) < SMALL) and session.completed == self._completed

    def serve_next(self) -> bool:
        """Begin one waiting request. Return whether the connection needs another turn."""
        if self.waiting and self._connection.state != SETTLING:
            if not self.budget.is_full:
                number = next(iter(self.waiting))
            elif self._watched_reader().admit(monotonic()):
                number = most_urgent(self.waiting)
            else:
                return False
            self._completed = self._session.completed
            event = self.waiting.pop(number)
            try:
                self.serve([event])
            except Exception:  # abort the connection, as the event loop does when `data_received` raises
                self._connection.transport.abort()
                raise
            self._connection.send_soon()
        return bool(self.waiting)

    def refuse_waiting(self) -> None:
        """The client can repeat these requests, because they have not begun."""
        for number in self.waiting:
            self._session.reset(number, REFUSED_STREAM)
        self.waiting.clear()

    def _limit_waiting(self) -> None:
        """Refuse the newest waiting requests if the heads of all waiting requests need too much memory."""
        size = 0
        for number, (_, _, raw) in list(self.waiting.items()):
            size += len(raw)
            if size > HEADS:
                del self.waiting[number]
                self._session.reset(number, REFUSED_STREAM)

    # Running streams.

    def _begin(self, number: int, raw: bytes) -> None:
        """Serve a request with the head `raw`."""
        connection = self._connection
        listener = connection.listener
        if listener.outdated:
            listener = self._server.retired.renew(connection)
        add(self._counter, 0)
        if not connection.admit_request(number, raw):
            return
        if not connection.peer and not connection.trusted:
            raw = without_socket_path(raw)
        try:
            head = listener.parser.parse_translated(raw, self._version)
            if listener.passthrough is not None:
                check_name(listener, head, connection.peer)
        except ProtocolError as error:
            self.refuse(number, error.outcome, error.detail, raw)
            return
        if len(raw) > KEPT_HEAD and not self._has_room(len(raw)):
            self._session.reset(number, REFUSED_STREAM)
            return
        spare = self._server.spare_streams
        stream: Http2Stream = spare.pop() if spare else Http2Stream(self._server)
        self.running[number] = stream
        if len(self.running) >= self.max_streams and self._limit_timer is None:
            self._watch_limit()
        stream.begin(connection, number, head)

    def _watch_limit(self) -> None:
        self._limit_timer = self._server.loop.call_later(1.0, self._check_limit, self._connection.requests)

    def _check_limit(self, requests: int) -> None:
        """Count a second at `max_streams` in which no request began. Clients hold further requests back, so this is
        all that we see of them. A client that only keeps its streams busy does not count.
        """
        self._limit_timer = None
        if len(self.running) >= self.max_streams:
            if self._connection.requests == requests:
                full = metrics.STREAMS_FULL if self._version == 2 else metrics.HTTP3_STREAMS_FULL
                add(self._server.registry.cells(full, self._connection.listener.name), 0)
            self._watch_limit()

    def _has_room(self, size: int) -> bool:
        """Whether one more large head may be kept. If not, the client can repeat its request later."""
        sizes = (len(stream.head.raw) for stream in self.running.values())
        return size + sum(other for other in sizes if other > KEPT_HEAD) <= HEADS

    def refuse(self, number: int, outcome: Outcome, detail: str, begun: bytes) -> None:
        out = refuse(self._connection, outcome, detail, begun, 0.0, close=False)
        self._session.respond(number, out, b"", True, b"")
        self.note_early_answer(number, begun, outcome.status)
        if len(self.running) == 1:
            self._connection.hold_last()

    def under_way(self) -> Iterator[Exchange]:
        """Yield the exchange of each stream. Exchanges that end during the iteration are skipped."""
        for number in list(self.running):
            stream = self.running.get(number)
            if stream is not None and stream.held is None:
                yield stream.exchange

    def remove(self, stream: Http2Stream, now: float) -> None:
        self._keep(stream)
        self._take_out(stream.number, now)

    def keep_until_sent(self, stream: Http2Stream, now: float) -> None:
        """Like `remove`, but `sent` or `cut` of the stream follows."""
        self.unsent[stream.number] = stream
        self._take_out(stream.number, now)

    def _take_out(self, number: int, now: float) -> None:
        self.running.pop(number, None)
        if not self.running:
            self.running.clear()  # without this, the empty dictionary would keep the memory of its largest size
        if not self._closed:
            self._connection.stream_ended(now)

    def _keep(self, stream: Http2Stream) -> None:
        """Keep a stream object for reuse by any connection, if possible."""
        spare = self._server.spare_streams
        if stream.reusable and len(stream.exchange.head.raw) <= KEPT_HEAD and len(spare) < SPARE_STREAMS:
            spare.append(stream)
        else:
            stream.free()

    def report_sent(self) -> None:
        for stream in list(self.unsent.values()):
            if not self._session.queued(stream.number):
                del self.unsent[stream.number]
                stream.sent()
                self._keep(stream)

    def cut_unsent(self, outcome: Outcome | None) -> None:
        while self.unsent:
            _, stream = self.unsent.popitem()
            stream.cut(outcome)

    # Uploads that have their answer.

    def note_early_answer(self, number: int, head: bytes, status: int) -> None:
        """libcurl 8 abandons such an upload, and then waits for us to close its stream."""
        if self._connection.may_abandon(head, status):
            self._watch_upload(number)

    def _watch_upload(self, number: int) -> None:
        self._server.loop.call_later(ABANDONED_AFTER, self._check_upload, number, self._session.discarded)

    def _check_upload(self, number: int, discarded: int) -> None:
        if self._closed or not self._session.credit(number):  # a closed stream has none
            return
        is_silent = self._session.discarded == discarded and not self._connection.has_unread
        if is_silent and self._connection.stop_upload(number):
            self._connection.send_soon()
        else:
            self._watch_upload(number)

    def upload_advanced(self) -> bool:
        """Whether an answered upload went on since the last call. If we cut it, Chromium fails or repeats it."""
        before = self._discarded
        self._discarded = self._session.discarded
        return self._discarded != before and self._connection.refusal is None

    # Clients that read slowly.

    def take_more(self) -> None:
        """Called after sending. Go on with the requests and responses that waited for the client."""
        if self._session.unsent or self._reader is not None:
            self._watched_reader().update(monotonic())
        self.catch_up()

    def catch_up(self) -> None:
        if self.slow:
            slow, self.slow = self.slow, []
            self.slow += [stream for stream in slow if not stream.catch_up()]

    def may_refill(self, number: int) -> bool:
        return self._reader is None or not self.waiting or self._reader.may_refill(number)

    @property
    def open_responses(self) -> int:
        return len(self.running) + len(self.unsent)

    def may_pause(self, number: int) -> bool:
        """Whether the client may leave this response unread. Flow control is how a client of gRPC pauses a stream.
        After the end of its exchange, a response occupies only memory, which `UnreadResponses` limits.
        """
        stream = self.running.get(number)
        is_call = stream is None or (stream.held is None and stream.exchange.call is not None)
        return self._connection.carries_calls and is_call

    def drop(self, number: int, outcome: Outcome) -> None:
        """Reset a stream, because the client does not read the response."""
        stream = self.running.get(number)
        if stream is not None:
            stream.drop(outcome)
            return
        if number in self.unsent:
            self.unsent.pop(number).cut(outcome)
        else:
            self._connection.count_end(outcome)
        self._session.reset(number, CANCEL)
        self._connection.send_soon()

    def note_slow(self, stream: Http2Stream) -> None:
        if not self._closed:  # otherwise the connection and the stream would refer to each other, and stay in memory
            self.slow.append(stream)

    def _watched_reader(self) -> Reader:
        if self._reader is None:
            self._reader = Reader(self._connection, self.budget)
        return self._reader

    # The end.

    def stop_if_flooding(self, events: list[Event]) -> bool:
        """End the connection and return True if the client misuses it. `events` are not served yet."""
        # The session has counted these resets already, and they may be free. Serving them again has no effect.
        self.serve([event for event in events if event[0] == CLOSED and event[1] in self.running])
        now = monotonic()
        if self._misuse is None:
            self._misuse = Misuse(now)
        exceeded = self._misuse.judge(Counts(*self._session.counts()), now, self._free_resets)
        self._free_resets = 0.0
        if exceeded is not None:
            self.stop_flood(exceeded.outcome, exceeded.detail)
        return exceeded is not None

    def stop_flood(self, outcome: Outcome, detail: str) -> None:
        self._server.floods.stopped(self._connection.listener.name, self._connection.peer, outcome, detail)
        self.cut_unsent(outcome)
        self._connection.give_up(ENHANCE_YOUR_CALM)

    def close(self) -> None:
        """End all streams of a client that is gone, and then release its connection."""
        self._closed = True
        self.waiting.clear()
        self.slow.clear()  # these streams refer to the connection
        if self._limit_timer is not None:
            self._limit_timer.cancel()
            self._limit_timer = None
        if self._reader is not None:
            self._reader.end()
            self._reader = None
        if len(self.running) > LOST_STREAMS:
            self._connection.transport.get_extra_info("sockname")  # for the access log, before the socket closes
            self._server.lost_connections.enter(self)
        else:
            while self.lose_next():
                pass

    def lose_next(self) -> bool:
        """End one stream, or release the connection if none is left. Return whether to call this method again."""
        if self.running:
            self._lose_newest(None)
            return True
        self.cut_unsent(None)
        self._server.released(self._connection)
        del self._connection  # the two objects refer to each other, and workers rarely run a garbage collection
        return False

    def lose_all(self, outcome: Outcome | None) -> None:
        self.waiting.clear()
        self.slow.clear()  # these streams refer to the connection
        while self.running:
            self._lose_newest(outcome)

    def _lose_newest(self, outcome: Outcome | None) -> None:
        """End the newest stream. An older stream that waits in the queue can then use the freed backend."""
        _, stream = self.running.popitem()
        stream.lost(outcome)  # this can also end other streams, which remove themselves from `running`
        stream.free()
