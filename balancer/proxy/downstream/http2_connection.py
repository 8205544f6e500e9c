"""One HTTP/2 connection of a client. It gives each request to a stream, and sends the responses of all streams.

Invariant: only `_flush` writes to the transport, except for the first frames and the last one after an error. It runs
once per turn of the event loop, or immediately when the last open stream ends. So several responses share a write and a
TLS record.

The connection ends in steps (RFC 9113 section 6.8), so that no request is lost:

    OPEN -> LEAVING    Streams are served as before. If only one response is under way, we hold back its end. If the
                       client then opens no other stream for a moment, SETTLING follows.
    -> PRESSED         The client always has several streams under way. We hold back the ends of all responses, so the
                       client waits for them and opens no other streams. SETTLING follows when all responses are
                       complete, and ANNOUNCED if some responses take long.
    -> SETTLING        We send the ends of all responses. Requests that arrive in the next moment wait. Then we drop
                       these requests, so that the client repeats them on another connection, and ENDED follows. If the
                       client probably cannot repeat them, we keep them, and ANNOUNCED follows.
    -> ANNOUNCED       A first GOAWAY asked the client to open no more streams. Streams that it has already opened are
                       still served.
    -> ENDED           The final GOAWAY named the last stream that we serve. The client can repeat later streams on
                       another connection.
    -> LINGERING       The last response was sent. What the client still sends is dropped.

Some clients lose requests when a GOAWAY arrives while streams are open. httpx loses all streams that the GOAWAY covers.
Chromium loses requests that it is about to send. So we send the GOAWAY after the ends of all responses. We send it
earlier only if some responses take long. If Chromium reads the GOAWAY together with these ends, the requests that wait
for a free stream hang for ever. So if the client can have such a queue, SETTLING also waits for the answer to a PING.

Clients of gRPC lose nothing at a GOAWAY in two steps, but their deadlines would expire while we hold back responses. So
their connections go from LEAVING directly to ANNOUNCED, also when they are idle.

`Http3Connection` inherits the handling of requests, and replaces the methods that use frames or the transport.
"""

import asyncio
import itertools
import math
import re
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any, Final, cast

from balancer.clock import monotonic
from balancer.errors import (
    CLIENT_STALLED,
    FRAME_FLOOD,
    HEAD_TIMEOUT,
    HEAD_TOO_LARGE,
    NO_REQUEST,
    Outcome,
    ProtocolError,
)
from balancer.protocols.grpc import without_socket_path
from balancer.protocols.http2.misuse import CHECK_EVERY, PATIENT, Counts, Misuse
from balancer.protocols.http2.session import (
    CANCEL,
    CLOSED,
    CONNECTION_CREDIT,
    DATA,
    ENHANCE_YOUR_CALM,
    INTERNAL_ERROR,
    MALFORMED,
    NO_ERROR,
    REFUSED_STREAM,
    REQUEST,
    STREAM_CREDIT,
    TOO_LARGE,
    Session,
    compact_idle,
    goaway,
)
from balancer.proxy.downstream.client_connection import NO_BUFFER, ClientConnection
from balancer.proxy.downstream.connection_server import LOST_STREAMS, SPARE_STREAMS
from balancer.proxy.downstream.http2_stream import ENOUGH, Http2Stream
from balancer.proxy.downstream.misdirected import check_name
from balancer.proxy.downstream.refused_requests import record_fault, record_malformed, refuse
from balancer.proxy.downstream.request_turns import AT_ONCE, Event, most_urgent, put_off
from balancer.proxy.downstream.unread_responses import Reader, UnreadResponses
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.upstream.connections.small_reads import SMALL
from balancer.proxy.upstream.connections.upstream import FULL_READ
from balancer.proxy.upstream.stream import HIGH_WATER
from balancer.telemetry import metrics
from balancer.telemetry.cells import add
from balancer.transport.sockets.socket_state import limit_unsent, unsent
from balancer.transport.sockets.transports import yield_to_others

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

# Matches a request whose client did not send the length of the body.
_IN_CHUNKS: Final = re.compile(rb"\r\ntransfer-encoding:", re.IGNORECASE)
FLOOD_SECONDS: Final = 1.0  # after a flood, we stop reading, and close the connection after this many seconds
# At most this number of unsent bytes wait in the kernel. Without this limit, the kernel would buffer several MiB for a
# client that reads nothing.
IN_KERNEL: Final = 512 * 1024
KEPT_HEAD: Final = 4096  # bytes; a stream with a larger request head is not kept for another request
# Large request heads may use at most this many bytes in total. The limit is needed because a client can compress a head
# of 64 KiB to a few bytes. It has room for 100 requests with 40 KB of cookies, because Chromium fails refused ones.
HEADS: Final = 4 * 1024 * 1024

# Bytes per write for a client that reads everything immediately. Large writes save time with large responses. Slower
# clients get smaller writes, because an urgent response would have to wait behind a large write.
FAST_PIECE: Final = 256 * 1024
_IDS: Final = itertools.count(1)

OPEN: Final = 0
LEAVING: Final = 1
PRESSED: Final = 2
SETTLING: Final = 3
ANNOUNCED: Final = 4
ENDED: Final = 5
LINGERING: Final = 6
# A connection starts to close at a random time shortly before `max_age`, at most this share of `max_age` earlier.
AGE_SHARE: Final = 0.1
# Before closing, wait at least this many seconds for a moment without open streams. Streams that stay open longer do
# not delay the closing further.
LEAST_PATIENCE: Final = 1.0
LULL: Final = 0.1  # after this many seconds without a new stream, assume that the client is not about to open one
SETTLING_SECONDS: Final = 0.25  # seconds for the client to read the ends of its responses, and to open other streams
MOST_SETTLING: Final = 1.0  # SETTLING can last up to this many seconds if the event loop is late in reading requests
MOST_PINGING: Final = 10.0  # replaces MOST_SETTLING after a PING, which a busy browser answers only after seconds
MOST_PRESSED: Final = 2.0  # seconds for which we hold back the ends of responses
# Seconds between the two GOAWAY frames. This gives requests time to arrive if the client sent them before it saw the
# first GOAWAY.
ANNOUNCED_SECONDS: Final = 1.0
MOST_ANNOUNCED: Final = 5.0  # ANNOUNCED can last up to this many seconds if the event loop is late in reading requests
READ_ON: Final = 0.05  # seconds until the next check whether the event loop has read all requests
# After the last response, we read and drop what the client still sends, because a reset could destroy the response.
LINGER_SECONDS: Final = 5.0
# Replaces LINGER_SECONDS when the worker stops. So clients that never close their connection do not delay the stop.
LAST_SECONDS: Final = 1.0
ABANDONED_AFTER: Final = 0.5  # seconds of silence after which the client has given up an answered upload


class Http2Connection(ClientConnection):
    __slots__ = (
        "_completed",
        "_counter",
        "_discarded",
        "_flushing",
        "_free_resets",
        "_lagged",
        "_last_open",
        "_later",
        "_limit_timer",
        "_max_streams",
        "_minor",
        "_misuse",
        "_next_step",
        "_piece",
        "_reader",
        "_refusal",
        "_slow",
        "_state",
        "_streams",
        "_unsent",
        "blocked",
        "budget",
        "carries_calls",
        "server",
        "session",
    )

    session: Session

    def __init__(
        self, server: "ConnectionServer", listener: "ListenerPlan", reported: "ConnectionEnds | None" = None
    ) -> None:
        super().__init__(server, listener, reported)
        self.server = server
        self._minor = 2  # see `RequestHead.minor`
        self._state = OPEN
        self._next_step = math.inf  # the time when the state changes, even if streams are still open
        self._last_open = 0  # the last stream that was opened before the present step of closing
        self._streams: dict[int, Http2Stream] = {}  # those whose exchange runs
        self._unsent: dict[int, Http2Stream] = {}  # those whose complete response waits, and is not reported yet
        self.budget: UnreadResponses = server.unread_responses
        self._lagged = False  # whether our PING had no answer at the last call of `_settle`
        self.carries_calls = False  # whether the client has sent a call of gRPC (not of gRPC-Web)
        self.connection_id = next(_IDS)
        self._slow: list[Http2Stream] = []  # streams whose backend waits until the client has read more
        self._refusal: Outcome | None = None
        self._later: dict[int, Event] = {}  # requests that have not begun yet, by stream number
        self._completed = 0  # the value of `session.completed` when `serve_next` last began a request
        self._discarded = 0  # the value of `session.discarded` at the last call of `_upload_advanced`
        self._flushing = False  # whether a call of `_flush` is planned
        self.blocked = False  # whether the kernel takes no more
        self._piece = HIGH_WATER  # the maximum number of bytes to write at once
        self._misuse: Misuse | None = None  # created when there is a first sign of misuse
        self._free_resets = 0.0  # what the client has earned by waiting, since `_misuse` last judged it
        self._max_streams = 0  # as the client was told
        self._limit_timer: Any = None  # a handle of the event loop, while the client may be at this limit
        self._reader: Reader | None = None  # None as long as the client has read everything immediately

    # The beginning.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the client, or refuse it if a limit is reached."""
        self._open(transport)
        if self.blocked:  # by uvloop's session tickets; SETTINGS must still come before a GOAWAY
            self.transport.write(self.session.pull(self._piece))
        now = monotonic()
        self._refusal = self.server.admit(self, now)
        self.refused = self._refusal is not None
        self._limit_age(now)
        self._watch_until(now + self.listener.timeouts.head)
        if self.refused and not self.server.may_linger():
            self._end(now)
        else:
            self._flush()

    def adopt(self, other: ClientConnection, data: bytes, refusal: Outcome | None) -> None:
        """Take over a connection that was accepted as HTTP/1.1, but whose first bytes (`data`) turned out to be HTTP/2.
        `refusal` is the reason if the connection was refused.
        """
        self._open(other.transport)
        self._refusal = refusal
        self.refused = other.refused
        self.server.replace(other, self)
        self.transport.set_protocol(cast(asyncio.Protocol, self))
        self._flush()  # SETTINGS must come first, even if the first frames of the client are refused
        now = monotonic()
        self._limit_age(now)
        self._watch_until(now + self.listener.timeouts.head)
        self.data_received(data)

    def _open(self, transport: asyncio.BaseTransport) -> None:
        self._attach(transport)
        self.transport.set_write_buffer_limits(NO_BUFFER)  # responses wait in the session
        limit_unsent(self.transport, IN_KERNEL)
        limits = self.listener.limits
        http2 = self.listener.http2
        assert http2 is not None
        self._max_streams = http2.max_streams
        self._counter = self.server.registry.cells(metrics.HTTP2_REQUESTS, self.listener.name)
        self.session = Session(
            http2.max_streams, STREAM_CREDIT, CONNECTION_CREDIT, limits.head_bytes, limits.header_count
        )
        if not self.server.compaction.busy:
            self.server.compaction.enter(compact_idle)

    # Receiving.

    def data_received(self, data: bytes) -> None:
        add(self.listener.bytes_in, 0, len(data))
        if self._state == LINGERING:
            return
        session = self.session
        try:
            events = session.feed(data)
        except ConnectionError as error:
            if error.args[0] == ENHANCE_YOUR_CALM:
                self._stop_flood(FRAME_FLOOD, "too many frames at once, or a head that does not end")
            else:
                self._give_up(error.args[0])
            return
        if session.idle >= CHECK_EVERY and self._is_flood(events):
            return
        may_wait = bool(self._later) or self._state == SETTLING or self.budget.is_full
        if events and (may_wait or len(events) > 1 or session.unsent > ENOUGH):
            events = self._in_turn(events)
        if events:
            self._serve(events)
        elif session.in_head and not self._streams:
            self._watch_until(min(self.deadline, monotonic() + self.listener.timeouts.head))
        if (session.pending or self._later) and not self._flushing:
            self._flush()
        if session.behind:
            self.transport.pause_reading()
            self.server.loop.call_soon(self._read_rest)
        elif len(data) >= FULL_READ:
            yield_to_others(self.transport, self._read_on)

    def _read_rest(self) -> None:
        """Process the remaining frames, which were too many for one turn of the event loop."""
        if self.session.behind and not self.closed and not self.transport.is_closing():
            self.transport.resume_reading()
            self.data_received(b"")

    # Requests.

    def note_call(self, is_web: bool) -> None:
        if self.carries_calls:
            return
        super().note_call(is_web)
        self.carries_calls = not is_web
        if self.carries_calls and self._state == LEAVING:
            self.session.hold_ends(False)
            self.send_soon()
            self._leave(monotonic(), LEAST_PATIENCE)

    def _serve(self, events: list[Event]) -> None:
        streams = self._streams
        for kind, number, value in events:
            if kind == REQUEST:
                self._begin(number, value)
                continue
            stream = streams.get(number)
            if kind == DATA:
                if stream is not None:
                    stream.content_arrived()
            elif kind == TOO_LARGE:
                self._refuse(number, HEAD_TOO_LARGE, "over head_bytes or header_count", value)
            elif stream is not None:
                del streams[number]
                self._free_resets += min(1.0, (monotonic() - stream.began) / PATIENT)
                (stream.malformed if kind == MALFORMED else stream.lost)()
                self._keep(stream)
                if not streams:
                    self._rest(monotonic())
            elif number in self._unsent:
                self._unsent.pop(number).cut(None)
            else:
                _, _, begun = self._later.pop(number, (kind, number, value))
                if kind == MALFORMED and begun:
                    record_malformed(self, begun)

    def _in_turn(self, events: list[Event]) -> list[Event]:
        """If there are many requests, queue some of them for later. Return the events to process now."""
        turns = self.server.request_turns
        waited = bool(self._later)
        if self._state == SETTLING:
            events = put_off(events, self._later, 0)
            self._limit_waiting()
            return events
        if self.budget.is_full:
            at_once = int(not waited and self._watched_reader().may_begin())
        elif not waited and len(events) <= AT_ONCE and not turns.busy and self.session.unsent <= ENOUGH:
            return events
        elif self.behind:
            at_once = 0
        else:
            at_once = 1 if turns.busy else AT_ONCE
        events = put_off(events, self._later, at_once)
        self._limit_waiting()
        if self._later and not waited:
            turns.enter(self)
        return events

    def _drop_waiting(self) -> bool:
        """Forget the waiting requests if their client can repeat all of them. Return whether this was possible.

        A client can usually repeat a request whose body has a known length. A proxy cannot repeat any body, because it
        does not keep bodies.
        """
        if self.trusted or any(_IN_CHUNKS.search(raw) for _, _, raw in self._later.values()):
            return not self._later
        self._later.clear()
        return True

    @property
    def behind(self) -> bool:
        """Whether the client reads too slowly. This means that much data waits for the client, and that no response was
        completed since its last request began.
        """
        session = self.session
        return (session.unsent > ENOUGH or session.credit(0) < SMALL) and session.completed == self._completed

    def serve_next(self) -> bool:
        """Begin one waiting request. Return whether the connection needs another turn."""
        if self._later and self._state != SETTLING:
            if not self.budget.is_full:
                number = next(iter(self._later))
            elif self._watched_reader().admit(monotonic()):
                number = most_urgent(self._later)
            else:
                return False
            self._completed = self.session.completed
            event = self._later.pop(number)
            try:
                self._serve([event])
            except Exception:  # abort the connection, as the event loop does when `data_received` raises
                self.transport.abort()
                raise
            self.send_soon()
        return bool(self._later)

    def refuse_waiting(self) -> None:
        """The client can repeat these requests, because they have not begun."""
        for number in self._later:
            self.session.reset(number, REFUSED_STREAM)
        self._later.clear()

    def _limit_waiting(self) -> None:
        """Refuse the newest waiting requests if the heads of all waiting requests need too much memory."""
        size = 0
        for number, (_, _, raw) in list(self._later.items()):
            size += len(raw)
            if size > HEADS:
                del self._later[number]
                self.session.reset(number, REFUSED_STREAM)

    def _begin(self, number: int, raw: bytes) -> None:
        """Serve a request with the head `raw`."""
        listener = self.listener
        if listener.outdated:
            listener = self.server.retired.renew(self)
        self.requests = count = self.requests + 1
        add(self._counter, 0)
        ends = self._state != OPEN or count >= listener.max_requests or self.server.closing
        if (ends or self._refusal is not None) and not self._may_begin(number, raw):
            return
        if not self.peer and not self.trusted:
            raw = without_socket_path(raw)
        try:
            head = listener.parser.parse_translated(raw, self._minor)
            if listener.passthrough is not None:
                check_name(listener, head, self.peer)
        except ProtocolError as error:
            self._refuse(number, error.outcome, error.detail, raw)
            return
        if len(raw) > KEPT_HEAD and not self._has_room(len(raw)):
            self.session.reset(number, REFUSED_STREAM)
            return
        spare = self.server.spare_streams
        stream: Http2Stream = spare.pop() if spare else Http2Stream(self.server)
        self._streams[number] = stream
        if len(self._streams) >= self._max_streams and self._limit_timer is None:
            self._watch_limit()
        stream.begin(self, number, head)

    def _watch_limit(self) -> None:
        self._limit_timer = self.server.loop.call_later(1.0, self._check_limit, self.requests)

    def _check_limit(self, requests: int) -> None:
        """Count a second at `max_streams` in which no request began. Clients hold further requests back, so this is
        all that we see of them. A client that only keeps its streams busy does not count.
        """
        self._limit_timer = None
        if len(self._streams) >= self._max_streams:
            if self.requests == requests:
                self._count_full()
            self._watch_limit()

    def _count_full(self) -> None:
        add(self.server.registry.cells(metrics.STREAMS_FULL, self.listener.name), 0)

    def _may_begin(self, number: int, raw: bytes) -> bool:
        """Whether to serve a request although the connection was refused or must end."""
        now = monotonic()
        if self._refusal is not None:
            self._refuse(number, self._refusal, "", raw)
            self._leave(now, 0.0)
            return False
        if self._state == LINGERING or (self._state == ENDED and number > self._last_open):
            self.session.reset(number, REFUSED_STREAM)
            return False
        if self._state == OPEN or self.server.closing:
            self._leave(now, self.server.patience)
        self._press(now)
        return True

    def _has_room(self, size: int) -> bool:
        """Whether one more large head may be kept. If not, the client can repeat its request later."""
        sizes = (len(stream.head.raw) for stream in self._streams.values())
        return size + sum(size for size in sizes if size > KEPT_HEAD) <= HEADS

    def _refuse(self, number: int, outcome: Outcome, detail: str, begun: bytes) -> None:
        out = refuse(self, outcome, detail, begun, 0.0, close=False)
        self.session.respond(number, out, b"", True, b"")
        self.answered_early(number, begun, outcome.status)
        if len(self._streams) == 1 and self._state == LEAVING:
            self._hold_last()

    def stream_ended(self, stream: Http2Stream, now: float) -> None:
        self._keep(stream)
        self._remove(stream.number, now)

    def stream_completed(self, stream: Http2Stream, now: float) -> None:
        """Like `stream_ended`, but `sent` or `cut` of the stream follows."""
        self._unsent[stream.number] = stream
        self._remove(stream.number, now)

    def _remove(self, number: int, now: float) -> None:
        streams = self._streams
        streams.pop(number, None)
        if self.closed:
            return
        if now >= self._next_step:
            self._leave(now, max(LEAST_PATIENCE, AGE_SHARE * self._greatest_age))
        if streams:
            if len(streams) == 1 and self._state == LEAVING:
                self._hold_last()
            self.send_soon()
            return
        self._rest(now)
        if not self._flushing:
            self._flush()

    def _keep(self, stream: Http2Stream) -> None:
        """Keep a stream object for reuse by any connection, if possible."""
        spare = self.server.spare_streams
        if stream.reusable and len(stream.exchange.head.raw) <= KEPT_HEAD and len(spare) < SPARE_STREAMS:
            spare.append(stream)
        else:
            stream.free()

    def _rest(self, now: float) -> None:
        """Called when the last stream has ended, so the connection is idle."""
        self._streams.clear()  # without this, the empty dictionary would keep the memory of its largest size
        self.forwarder.forget_view()  # the forwarder keeps the latest request head
        if self._stalled_size < 0 and self._state != ANNOUNCED:
            idle = self.listener.idle_seconds if self._state == OPEN else self._idle_seconds()
            self._watch_until(now + idle)

    # Sending.

    def send_soon(self) -> None:
        """Send the ready data of the session in the next turn of the event loop."""
        if not self._flushing:
            self._flushing = True
            self.server.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        session = self.session
        if self.closed or self._state == LINGERING or self.transport.is_closing():
            return
        while not self.blocked:
            most = self._piece
            out = session.pull(most)
            whole = len(out) < most
            if out:
                self.transport.write(out)
            if self._unsent and not self.blocked and not self.transport.is_closing():
                self._report_sent()
            if whole:
                break
            if not self.blocked:
                self._piece = HIGH_WATER if self.budget.is_full else FAST_PIECE
        is_pending = session.pending
        if is_pending or self._later or self._slow:
            self._take_more()
        if not is_pending:
            return
        if session.late is not None:
            self._serve(session.take_late())
        if session.over:
            self._linger()

    def leaves_at_once(self, number: int) -> bool:
        """Whether a complete response can be reported before it is sent. With TCP, only the write shows that."""
        return False

    def _report_sent(self) -> None:
        for number in list(self._unsent):
            if not self.session.queued(number):
                stream = self._unsent.pop(number)
                stream.sent()
                self._keep(stream)

    def _cut_unsent(self, outcome: Outcome | None) -> None:
        while self._unsent:
            _, stream = self._unsent.popitem()
            stream.cut(outcome)

    def break_off(self, number: int) -> None:
        """Reset a stream behind the content that waits."""
        self.session.break_off(number)

    # Uploads that have their answer.

    def answered_early(self, number: int, head: bytes, status: int) -> None:
        """libcurl 8 abandons such an upload, and then waits for us to close its stream."""
        if self._may_abandon(head, status):
            self._watch_upload(number)

    def _may_abandon(self, head: bytes, status: int) -> bool:
        """After an error status, libcurl resets the stream itself. A reset of ours would make httpx fail."""
        return 300 <= status < 400

    def _watch_upload(self, number: int) -> None:
        self.server.loop.call_later(ABANDONED_AFTER, self._check_upload, number, self.session.discarded)

    def _check_upload(self, number: int, discarded: int) -> None:
        if self.closed or not self.session.credit(number):  # a closed stream has none
            return
        is_silent = self.session.discarded == discarded and not self.has_unread
        if is_silent and self._stop_upload(number):
            self.send_soon()
        else:
            self._watch_upload(number)

    def _stop_upload(self, number: int) -> bool:
        """Return False if the response has to leave first."""
        if self.blocked or self.session.holds or self.session.queued(number):
            return False
        self.session.reset(number, NO_ERROR)
        return True

    # Clients that read slowly.

    def _take_more(self) -> None:
        """Called after sending. Go on with the requests and responses that waited for the client."""
        if self.session.unsent or self._reader is not None:
            self._watched_reader().update(monotonic())
        self.catch_up()

    def catch_up(self) -> None:
        slow, self._slow = self._slow, []
        self._slow += [stream for stream in slow if not stream.catch_up()]

    def may_refill(self, number: int) -> bool:
        return self._reader is None or not self._later or self._reader.may_refill(number)

    @property
    def open_responses(self) -> int:
        return len(self._streams) + len(self._unsent)

    def may_pause(self, number: int) -> bool:
        """Whether the client may leave this response unread. Flow control is how a client of gRPC pauses a stream.
        After the end of its exchange, a response occupies only memory, which `UnreadResponses` limits.
        """
        stream = self._streams.get(number)
        return self.carries_calls and (stream is None or (stream.held is None and stream.exchange.call is not None))

    def drop(self, number: int, outcome: Outcome) -> None:
        """Reset a stream, because the client does not read the response."""
        stream = self._streams.get(number)
        if stream is not None:
            stream.drop(outcome)
            return
        if number in self._unsent:
            self._unsent.pop(number).cut(outcome)
        else:
            self._count_end(outcome)
        self.session.reset(number, CANCEL)
        self.send_soon()

    @property
    def has_unread(self) -> bool:
        return self.session.behind or self._has_news()

    @property
    def may_have_unread(self) -> bool:
        return self.has_unread or self._has_news()

    def slowed_down(self, stream: Http2Stream) -> None:
        """Record that the client reads this stream slowly."""
        if not self.closed:  # otherwise the connection and the stream would refer to each other, and stay in memory
            self._slow.append(stream)

    def pause_writing(self) -> None:
        """Called when the client reads slowly. The streams of this client keep their data until it reads again."""
        self.blocked = True
        self._piece = HIGH_WATER
        self._watch_until(self._watch_stall(monotonic(), self.listener.timeouts.send))

    def resume_writing(self) -> None:
        self.blocked = False
        self._stalled_size = -1
        now = monotonic()
        if self._state >= PRESSED or not self._streams:
            self._watch_until(now + self._idle_seconds())
        self._report_sent()
        self._flush()

    def _watched_reader(self) -> Reader:
        if self._reader is None:
            self._reader = Reader(self, self.budget)
        return self._reader

    # Clients that break the rules.

    def _is_flood(self, events: list[Event]) -> bool:
        """Whether the client misuses the connection. If so, end the connection. `events` are not served yet."""
        # The session has counted these resets already, and they may be free. Serving them again has no effect.
        self._serve([event for event in events if event[0] == CLOSED and event[1] in self._streams])
        now = monotonic()
        if self._misuse is None:
            self._misuse = Misuse(now)
        exceeded = self._misuse.judge(Counts(*self.session.counts()), now, self._free_resets)
        self._free_resets = 0.0
        if exceeded is not None:
            self._stop_flood(exceeded.outcome, exceeded.detail)
        return exceeded is not None

    def _stop_flood(self, outcome: Outcome, detail: str) -> None:
        self.server.floods.stopped(self.listener.name, self.peer, outcome, detail)
        self._cut_unsent(outcome)
        self._give_up(ENHANCE_YOUR_CALM)
        if not self.transport.is_closing():
            self.transport.pause_reading()
            self._watch_until(monotonic() + FLOOD_SECONDS)

    def _give_up(self, code: int) -> None:
        """End the connection because the client broke the rules of the protocol. Its frames are unreadable now."""
        self._cut_unsent(None)
        self.transport.write(goaway(self.session.last, code))
        self._linger()

    # The end.

    def eof_received(self) -> bool:
        """Called when the client has sent a FIN. Unless `half_close` allows it, the client counts as gone."""
        if self._flushing:  # a response may have ended in this turn
            self._flush()
        under_way = self._streams or self._later or self._unsent
        if under_way and self._state != LINGERING and self._serves_half_closed():
            self._end(monotonic())
            return True
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed = True
        self._state = LINGERING  # no further step follows
        self._later.clear()
        self._slow.clear()  # these streams refer to the connection
        self.server.wheel.forget(self)
        if self._limit_timer is not None:
            self._limit_timer.cancel()
            self._limit_timer = None
        if self._reader is not None:
            self._reader.end()
            self._reader = None
        if len(self._streams) > LOST_STREAMS:
            self.transport.get_extra_info("sockname")  # for the access log; the socket will be closed by then
            self.server.lost_connections.enter(self)
        else:
            while self.lose_next():
                pass

    def lose_next(self) -> bool:
        """End one stream of a client that is gone, or release the connection if no stream is left. Return whether to
        call this method again.
        """
        if self._streams:
            self._lose_newest(None)
            return True
        self._cut_unsent(None)
        if self.logins is not None:
            self.logins.close()
        self.server.released(self)
        return False

    def _lose_streams(self, outcome: Outcome | None) -> None:
        self._later.clear()
        self._slow.clear()  # these streams refer to the connection
        while self._streams:
            self._lose_newest(outcome)

    def _lose_newest(self, outcome: Outcome | None) -> None:
        """End the newest stream. An older stream that waits in the queue can then use the freed backend."""
        _, stream = self._streams.popitem()
        stream.lost(outcome)  # this can also end other streams, which remove themselves from `_streams`
        stream.free()

    # Timeouts.

    def on_deadline(self, now: float) -> None:
        if self._stalled_size >= 0:
            check = self._check_stall(now, self.listener.timeouts.send)
            if check:
                self._watch_until(check)
                return
            if not self.open_responses:
                self._count_end(CLIENT_STALLED)
            self.end_now(CLIENT_STALLED)
        elif self._state == ANNOUNCED:
            if now < self._next_step and (self.session.behind or self._has_news()):
                self._watch_until(now + READ_ON)  # data has arrived, but timers run before the event loop reads it
            else:
                self._end(now)
        elif self._state == SETTLING:
            self._settle(now)
        elif self._state == LINGERING:
            self._judge_lingering(now)
        elif self._state == PRESSED and self._streams:
            if now < self._next_step and next(reversed(self._streams)) > self._last_open:
                self._watch_until(now + LULL)
            else:  # only long-running streams are still open
                self._announce(now)
        elif self._state == LEAVING and self.carries_calls:
            if self._streams and now < self._next_step:
                self._watch_until(self._next_step)
            else:
                self._announce(now)
        elif self._streams or self._later:
            self._watch_until(now + self.listener.timeouts.keepalive_idle)
        elif self._state == ENDED:
            if self.session.unsent or self._upload_advanced():
                self._watch_until(now + self.listener.timeouts.send)  # `_reader` checks whether the client reads
            else:
                self._judge_lingering(now)
        elif self.session.unsent or self.session.behind or self._has_news():
            self._watch_until(now + self._idle_seconds())
        elif self.session.holds:
            self._begin_to_settle(now)
        elif self.carries_calls and not self.session.in_head:
            self._announce(now)
        elif self.requests or not self._reads_first(now):
            if self.session.in_head:
                self._count_end(HEAD_TIMEOUT)
            elif not self.requests:
                self._count_end(NO_REQUEST)
            self._end(now)

    def _upload_advanced(self) -> bool:
        """Whether an answered upload went on since the last call. If we cut it, Chromium fails or repeats it."""
        before = self._discarded
        self._discarded = self.session.discarded
        return self._discarded != before and self._refusal is None

    def _idle_seconds(self) -> float:
        """Return the seconds until the next step while no stream is under way."""
        timeouts = self.listener.timeouts
        if self._state == LINGERING:
            return LINGER_SECONDS
        if self._state == OPEN:
            return timeouts.keepalive_idle
        if self._state != ENDED:
            return ANNOUNCED_SECONDS if self._state == ANNOUNCED else LULL
        # All our data is sent, but the client may still be sending the rest of an upload that we answered early.
        return LINGER_SECONDS if self.context.closing and not self.session.unsent else timeouts.send

    # The steps.

    def _limit_age(self, now: float) -> None:
        """Set the maximum age of the connection. The age is partly random, so that connections that were opened
        together do not all close together.
        """
        self._next_step = now + self._greatest_age * (1.0 - AGE_SHARE * self.context.rng.random())

    @property
    def _greatest_age(self) -> float:
        http2 = self.listener.http2
        return math.inf if http2 is None or http2.max_age is None else http2.max_age

    def _leave(self, now: float, patience: float) -> None:
        """End the connection at a moment when no stream is open. Wait `patience` seconds for such a moment. After that,
        the next stream that the client opens triggers the next closing step.
        """
        if self._state > LEAVING:
            return
        latest = now + (min(patience, LEAST_PATIENCE) if self.carries_calls else patience)
        if self._state == OPEN:
            self._state = LEAVING
            self._next_step = latest
            self._last_open = self.session.last
        else:
            self._next_step = min(latest, self._next_step)
        if (self.carries_calls or not self._streams) and self._stalled_size < 0:
            self._watch_until(min(latest, self.deadline))
        elif len(self._streams) == 1:
            self._hold_last()

    def _hold_last(self) -> None:
        """Hold back the end of the only response in progress. Send the ends of all complete responses."""
        if self.carries_calls:
            return
        self.session.hold_ends(False)
        self._flush()
        self.session.hold_ends(True)

    def _press(self, now: float) -> None:
        """Called when the client opens another stream on a connection that must end."""
        if self._state == LEAVING:
            if self.carries_calls:
                if now >= self._next_step:
                    self._announce(now)
            elif now >= self._next_step:
                self._state = PRESSED
                self._next_step = now + MOST_PRESSED
                self.session.hold_ends(True)
            elif self._streams:
                self.session.hold_ends(False)
            else:
                self._hold_last()
                self._watch_until(now + LULL)  # a refused request begins no stream, so set the timer here
        if self._state == PRESSED:
            if now >= self._next_step:
                self._announce(now)
            elif self._stalled_size < 0:
                self._watch_until(now + LULL)

    def _announce(self, now: float) -> None:
        """Ask the client to open no more streams on this connection."""
        if self._state >= ANNOUNCED:
            return
        self._state = ANNOUNCED
        self._next_step = now + MOST_ANNOUNCED
        self.session.announce_end()
        self.send_soon()
        if self._stalled_size < 0:
            self._watch_until(now + ANNOUNCED_SECONDS)

    def _begin_to_settle(self, now: float) -> None:
        """Send the ends of all responses. All other parts of these responses were already sent."""
        if self._later:
            self._announce(now)
            return
        self._state = SETTLING
        self._next_step = now + MOST_SETTLING
        self._last_open = self.session.last
        self.session.hold_ends(False)
        self._watch_until(now + SETTLING_SECONDS)
        self._flush()  # this sets a later deadline for a slow client
        if self.requests >= self._max_streams:
            self._next_step = now + MOST_PINGING
            self.session.ping()  # after `_flush`, or it would overtake the ends
            self._flush()

    def _settle(self, now: float) -> None:
        """Decide what happens to the requests that have arrived since `_begin_to_settle`."""
        is_lagging = self._lagged or self.session.pinging  # after a late answer, the client needs its moment too
        self._lagged = self.session.pinging
        if now < self._next_step and is_lagging:
            self._watch_until(now + SETTLING_SECONDS)
        elif now < self._next_step and (self.session.behind or self._has_news()):
            self._watch_until(now + READ_ON)
        elif self._drop_waiting():
            self._end(now, self._last_open)
        else:
            self._announce(now)
            self.server.request_turns.enter(self)

    def _end(self, now: float, last: int = -1) -> None:
        """Serve no further streams, and close the connection after the last response. `last` is the last stream that is
        served, or -1 for all streams that have arrived.
        """
        if self._state == SETTLING:
            self._state = ANNOUNCED  # waiting requests are still served
        self._accept_no_more()
        self.session.end(NO_ERROR, last)
        if self._stalled_size < 0:
            self._watch_until(now + self._idle_seconds())
        self._flush()  # send the GOAWAY frame now, because it names the last stream that has arrived

    def _accept_no_more(self) -> None:
        """Requests that back-pressure holds are still served later."""
        while self.serve_next():
            pass
        self._state = ENDED
        self._last_open = max(self._later, default=0)

    def _linger(self) -> None:
        """Close the connection when the client has read all data (RFC 9112 9.6). Call this after the last write."""
        if self._state == LINGERING:
            return
        self._state = LINGERING
        record_fault(self, self.session.fault)
        self._lose_streams(None)  # some streams are left only if the client broke the rules of the protocol
        if self._stalled_size < 0:
            self._watch_until(monotonic() + (LAST_SECONDS if self.context.closing else LINGER_SECONDS))
        if self.transport.can_write_eof():
            self.transport.write_eof()
        else:  # TLS sends close_notify, and waits for the client's answer
            self.transport.close()

    def _judge_lingering(self, now: float) -> None:
        """Called when the client has not closed the connection in time. Continue to wait only if the client still
        reads.
        """
        if unsent(self.transport):
            self._watch_until(self._watch_stall(now, self.listener.timeouts.send))
        else:
            self._abort()

    # Called by the server.

    def _awaits_request(self) -> bool:
        session = self.session
        begun = self._streams or self._later or session.in_head or session.unsent
        return self._state == OPEN and not begun

    def close_in_order(self, seconds: float) -> None:
        """Close after the current exchanges, or if no request begins within `seconds`."""
        self._leave(monotonic(), seconds)

    def close_for_shutdown(self, seconds: float) -> None:
        """Close after the current exchanges. A new connection has `seconds` for its first request."""
        now = monotonic()
        self._leave(now, seconds)
        if self.requests and not self._streams and self._stalled_size < 0:
            self._watch_until(now + LULL)

    @property
    def exchanges(self) -> Collection[int]:
        return {*self._streams, *self._unsent}

    @property
    def holds_plan(self) -> bool:
        """Always False, because each stream keeps its own reference to the plan that it needs."""
        return False

    @property
    def in_tunnel(self) -> bool:
        """HTTP/2 connections carry no tunnels."""
        return False

    def use(self, plan: "ListenerPlan") -> None:
        before, now = self.listener.http2, monotonic()
        self.free_exchange()
        self.listener = plan
        self.follow(plan)
        if self._state == OPEN and plan.http2 != before:
            self._limit_age(now)
        self.session.limit_heads(plan.limits.head_bytes, plan.limits.header_count)

    def end_now(self, outcome: Outcome) -> None:
        if self.closed:
            self._lose_streams(outcome)
            return
        for number in self._streams:
            self.session.reset(number, INTERNAL_ERROR)
        self.refuse_waiting()
        cut = bool(self._streams)
        self._lose_streams(outcome)
        if self.blocked or self.transport.is_closing() or self._state == LINGERING:
            self._abort(whole=not cut)
        else:
            self._end(monotonic())
            self.transport.close()
        self._cut_unsent(outcome)

    def under_way(self) -> Iterator[Exchange]:
        """Yield the exchange of each stream. Exchanges that end during the iteration are skipped."""
        for number in list(self._streams):
            stream = self._streams.get(number)
            if stream is not None and stream.held is None:
                yield stream.exchange

    def free_exchange(self) -> None:
        self.forwarder.forget_view()
