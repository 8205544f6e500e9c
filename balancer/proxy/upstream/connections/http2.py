"""HTTP/2 to a backend: one connection, which carries streams (RFC 9113). Hot path.

The frames of all streams leave together, once per turn of the event loop. The connection is always read: a paused
stream only holds back its own window.

Servers limit and punish a connection as a whole, and even one client can stand for many users. So a connection takes
no new stream while it is in trouble (`has_room`), and none at all once it nears a limit (`retire`).

Invariant: `_streams` has exactly the streams with a receiver. A connection that is not `usable` takes no more streams,
and closes with its last one.
"""

import asyncio
import math
import socket
from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.errors import STREAM_REFUSED
from balancer.protocols.http2.client_session import new_session
from balancer.proxy.upstream.connections.http2_backend_stream import Http2Stream
from balancer.proxy.upstream.connections.tcp import keep_alive
from balancer.proxy.upstream.connections.upstream import certificate_refusal
from balancer.proxy.upstream.stream import HIGH_WATER, NO_OWNER
from balancer.transport.scheduling.timers import Watched
from balancer.transport.sockets.salvage import deliver_rest
from balancer.transport.sockets.transports import has_unread_input

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.http2_pool import Http2Connections

PULLED_MAX: Final = 256 * 1024  # bytes that are written in one turn of the event loop
# After this many refused streams in a row, the connection is replaced. Some backends refuse all streams after a
# restart.
REFUSALS_MAX: Final = 3
CREDIT_MIN: Final = 4096  # with fewer bytes of credit, even a small body may have to wait for the uploads of others
UNACKNOWLEDGED_MS: Final = 120_000  # as long as the keep-alive takes, which does not work while data is on its way
_SETTINGS: Final = b"\4"  # the type of the first frame


class Http2Upstream(Watched):
    """- `ready` gets None when the backend has sent its settings, or else the bytes that it sent instead.
    - `owner` says whose streams it takes. `deadline` is that of the idle timeout.
    - `resets` counts the streams that we have ended early.
    - `asked_at` and `probed_at` are the times of the first request and the first probe since the backend last sent
      anything, or math.inf.
    """

    __slots__ = (
        "_age_limit",
        "_congested",
        "_held_back",
        "_is_flushing",
        "_is_stalled",
        "_newest",
        "_opened",
        "_pool",
        "_streams",
        "_woke_at",
        "asked_at",
        "closed",
        "idle_since",
        "limit",
        "owner",
        "probed_at",
        "reads",
        "ready",
        "refusals",
        "requests",
        "resets",
        "scheme",
        "server_name",
        "session",
        "timed_out",
        "tls_problem",
        "transport",
        "usable",
    )

    transport: asyncio.Transport

    def __init__(self, pool: Http2Connections, server_name: str | None, age_limit: float) -> None:
        super().__init__()
        self._pool = pool
        self.server_name = server_name
        self.scheme = b"http" if pool.tls is None else b"https"
        self.session = new_session()
        self.ready: asyncio.Future[bytes | None] = pool.loop.create_future()
        self.limit = 0  # of streams
        self.usable = True
        self.closed = False
        self.timed_out = False  # the kernel has given up, so the backend may not know of the end
        self.tls_problem = ""
        self.owner = NO_OWNER
        self.idle_since = self.asked_at = self.probed_at = math.inf
        self.reads = self.refusals = self.requests = self.resets = 0
        self._age_limit = age_limit
        self._opened = monotonic()
        self._streams: dict[int, Http2Stream] = {}
        self._congested: set[Http2Stream] = set()
        self._held_back: set[Http2Stream] = set()  # large responses whose clients read slowly
        self._newest = 0  # the number of the last stream
        self._woke_at = -1  # `reads` when the connection was last reused after it had been idle
        self._is_flushing = False
        self._is_stalled = False  # the backend does not read the connection

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports do not inherit from it
        keep_alive(transport)
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
        self.flush_soon()

    def data_received(self, data: bytes) -> None:
        session = self.session
        self.reads += 1
        self.asked_at = self.probed_at = math.inf
        self._pool.heard(len(data))
        session.feed(data)
        self.limit = session.max_streams
        if session.goaway >= 0 or (session.ready and not self.limit):
            self.usable = False
        is_foreign = self.reads == 1 and data[3:4] not in (b"", _SETTINGS)
        if (is_foreign or session.ready) and not self.ready.done():
            self.ready.set_result(None if session.ready else data)
        self._report()
        if session.pending or session.over or not self.usable:
            self.flush_soon()

    def eof_received(self) -> bool:
        self._end(None)
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self.timed_out = isinstance(exc, TimeoutError)
        self.tls_problem = certificate_refusal(exc)
        if not self.closed:
            deliver_rest(self.transport, self.data_received, exc)
        self._end(None)

    def pause_writing(self) -> None:
        self._is_stalled = True

    def resume_writing(self) -> None:
        self._is_stalled = False
        self.flush_soon()

    def on_deadline(self, now: float) -> None:
        if not self._streams:
            self._pool.expired(self)

    def _report(self) -> None:
        for number, head, content, trailers, state in self.session.events():
            stream = self._streams.get(number)
            if stream is not None:
                stream.arrived(head, content, trailers, state)

    # Sending.

    def flush_soon(self) -> None:
        if not self._is_flushing:
            self._is_flushing = True
            self._pool.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flushing = False
        session = self.session
        if self.closed or self.transport.is_closing():
            return
        if not self._is_stalled:
            newest = self._newest
            out = session.pull(PULLED_MAX)
            if out:
                self._pool.bytes_in += len(out)
                self.transport.write(out)
            if len(out) >= PULLED_MAX:
                self.flush_soon()
            self._report()
            if len(out) < PULLED_MAX and session.sent < newest and not session.over:
                self._refuse_held(newest)
        if session.over:
            self._end(session.fault or None)
        elif not self.usable and not self._streams:
            self.close()
        elif self._congested:
            for stream in list(self._congested):
                if session.queued(stream.number) <= HIGH_WATER // 2:
                    self._congested.discard(stream)
                    stream.caught_up()

    def _refuse_held(self, newest: int) -> None:
        """The backend has lowered its limit. Requests above it would wait for other streams, perhaps for days."""
        sent: int = self.session.sent
        if self._newest == newest:
            self._newest = sent
        for stream in list(self._streams.values()):
            if sent < stream.number <= newest:
                stream.fail(STREAM_REFUSED, "the backend has lowered its limit of streams")

    # For streams and the pool.

    @property
    def streams(self) -> int:
        return len(self._streams)

    @property
    def may_be_stale(self) -> bool:
        """Whether the connection has brought nothing since it was idle."""
        return self.reads == self._woke_at

    def has_room(self, now: float) -> bool:
        """At any age, a connection takes the requests that have waited for it."""
        is_old = now - self._opened > self._age_limit and self.session.sent > 0
        pool = self._pool
        if self.usable and (is_old or self.requests >= pool.max_requests):
            self.retire()
        if not self.usable or self._is_stalled or len(self._streams) >= min(self.limit, pool.max_streams):
            return False
        credit: int = self.session.credit
        return credit >= CREDIT_MIN and not self._held_back  # Node.js resets new streams while much data waits

    def add(self, stream: Http2Stream, now: float) -> None:
        if self.requests and not self._streams:
            self._woke_at = self.reads
        if now < self.asked_at:
            self.asked_at = now
        self._streams[stream.number] = stream
        self._newest = stream.number
        self.requests += 1
        self.flush_soon()

    def note_held_back(self, stream: Http2Stream, is_held_back: bool) -> None:
        if is_held_back:
            self._held_back.add(stream)
        else:
            self._held_back.discard(stream)

    def note_reset(self, leaves_data: bool) -> None:
        """Node.js goes on counting the unsent data of a reset stream against its connection."""
        self.resets += 1
        if leaves_data or self.resets >= self._pool.resets_max:
            self.usable = False
        self.flush_soon()

    def note_congested(self, stream: Http2Stream) -> None:
        self._congested.add(stream)

    def note_refusal(self) -> None:
        self.refusals += 1
        if self.refusals >= REFUSALS_MAX:
            self.retire()

    def note_answer(self) -> None:
        self.refusals = 0

    def remove(self, stream: Http2Stream) -> None:
        self._streams.pop(stream.number, None)
        if stream.congested:
            self._congested.discard(stream)
        if not self._streams and not self.closed:
            self._pool.emptied(self)

    def probe(self, now: float) -> None:
        """Ask for a sign of life, unless that was done."""
        if self.probed_at == math.inf:
            self.probed_at = now
            self.asked_at = min(self.asked_at, now)
            self.session.probe()
            self.flush_soon()

    def end_frozen(self) -> None:
        for stream in list(self._streams.values()):
            stream.connection_froze()

    def belong_to(self, owner: int) -> None:
        self.owner, self.idle_since = owner, math.inf

    def set_idle(self, now: float, seconds: float) -> None:
        self.owner, self.idle_since = NO_OWNER, now
        self.expire_at(now + seconds)

    def expire_at(self, deadline: float) -> None:
        """Tell the pool at `deadline`, if the connection has no streams then."""
        self.deadline = deadline
        if deadline < self.slot_at:
            self._pool.wheel.watch(self)

    def retire(self) -> None:
        self.usable = False
        self.flush_soon()

    def has_unread(self) -> bool:
        return not self.closed and has_unread_input(self.transport)

    def close(self) -> None:
        """Close a connection without streams."""
        if not self.closed and not self.transport.is_closing():
            self.session.end()
            self.transport.write(self.session.pull(PULLED_MAX))
        self._end(None)

    def _end(self, fault: int | None) -> None:
        """Close the connection, and end each of its streams. `fault` is the code of the backend's protocol error."""
        if self.closed:
            return
        self.closed = True
        self.usable = False
        self._pool.forget(self)
        self._pool.wheel.forget(self)
        self.transport.abort()
        if not self.ready.done():
            self.ready.set_result(b"")
        for stream in list(self._streams.values()):
            stream.connection_ended(stream.number <= self.session.sent, fault)
