"""A connection to a backend that carries one stream at a time, and so is its own stream. A subclass adds the protocol.

Hot path. Invariant: `state` determines what the next bytes mean. Bytes that arrive while no stream is open belong to no
request, so the connection is closed (RFC 9112 section 9.2).

    IDLE -> AWAITING_HEAD -> IN_BODY -> ANSWERED -> IDLE ...
    AWAITING_HEAD -> ANSWERED | IN_TUNNEL
"""

import asyncio
import math
import re
import socket
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.errors import (
    FIRST_BYTE_TIMEOUT,
    RESET_BY_BACKEND,
    STALE_CONNECTION,
    TLS_FAILED,
    TLS_RENEGOTIATION,
    TUNNEL_CLOSED,
    UPSTREAM_RESET,
    UPSTREAM_TRUNCATED,
    Outcome,
)
from balancer.protocols.http1.message import ResponseHead
from balancer.protocols.http1.response import announced_idle_timeout
from balancer.proxy.upstream.connections.small_reads import SmallReads
from balancer.proxy.upstream.connections.stale_connections import AT_ONCE, dropped_request, with_margin
from balancer.proxy.upstream.stream import HIGH_WATER, BackendStream, ResponseReceiver
from balancer.transport.scheduling.timers import LATE
from balancer.transport.sockets.lingering import end_after_delivery
from balancer.transport.sockets.salvage import Salvage, deliver_rest, salvage_for
from balancer.transport.sockets.socket_state import RESET, descriptor_of, readable, unsent
from balancer.transport.sockets.splicing import ALL, splice
from balancer.transport.sockets.transports import (
    allow_half_close,
    has_unread_input,
    read_single_records,
    take_write_delay,
    yield_to_others,
)
from balancer.transport.tls.contexts import hold_unread

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.login_connections import LoginConnections
    from balancer.proxy.upstream.connections.pool import BackendConnections

IDLE: Final = 0
AWAITING_HEAD: Final = 1
IN_BODY: Final = 2
IN_TUNNEL: Final = 3
ANSWERED: Final = 4
# With TLS, a request of more bytes than this gets a `Salvage` in advance. Smaller ones are not worth a descriptor: they
# need few writes, so a reset rarely comes just before one.
LARGE_REQUEST: Final = 64 * 1024
# When a read returns this number of bytes, there is usually more to read (see `yield_to_others`).
FULL_READ: Final = 64 * 1024
# If a backend does not read the last data of a tunnel for this number of seconds, we reset the connection. A client
# has the same time by default.
FLUSH_SECONDS: Final = 30.0
CLOSE_SECONDS: Final = 5.0  # for the close_notify of a backend that has all data
SILENT_CLOSE: Final = 0.5  # seconds after a response; the idle timeouts of servers are longer
CUT_BODY: Final = "the backend closed the connection inside the body"
UNACKNOWLEDGED: Final = "the connection timed out, because the backend has acknowledged nothing"
CUT_HEAD: Final = "the backend closed the connection before a response"
# With TLS 1.3, a server checks our certificate after our side of the handshake is complete (RFC 8446 section 4.4.2.4).
_IN_RENEGOTIATION: Final = ("ALERT_HANDSHAKE_FAILURE", "NO_RENEGOTIATION")  # the first handshake is over by then
_CERTIFICATE_REFUSED: Final = re.compile("ALERT_.*(CERTIFICATE|UNKNOWN_CA)")


def certificate_refusal(error: Exception | None) -> str:
    """Return the reason if the backend has ended the connection because of our certificate, or else "".

    With TLS 1.3, this happens after the handshake.
    """
    if isinstance(error, ssl.SSLError) and _CERTIFICATE_REFUSED.search(error.reason or ""):
        return f"the backend requires another client certificate (tls.cert of the pool): {error.reason}"
    return ""


class Upstream(BackendStream):
    """`logins` is set if only one client may use the connection, and `server_name` if only one host may."""

    __slots__ = (
        "_got_fin",
        "_is_spoiled",
        "_may_be_stale",
        "_may_have_input",
        "_on_flushed",
        "_persists",
        "_promises",
        "_request_ended",
        "_salvage",
        "_sent",
        "_sent_at",
        "_small",
        "_unflushed",
        "age_limit",
        "connections",
        "idle_limit",
        "idle_since",
        "logins",
        "opened",
        "requests",
        "server_name",
        "state",
        "transport",
    )

    transport: asyncio.Transport

    def __init__(self, connections: BackendConnections, age_limit: float) -> None:
        super().__init__(connections.wheel)
        self.connections = connections
        self.age_limit = age_limit  # negative if the connection must not be reused
        self.logins: LoginConnections | None = None
        self.server_name: str | None = None
        self.state = IDLE
        self.requests = 0
        self.opened = self.idle_since = 0.0
        self.idle_limit = math.inf  # seconds; a little less than the idle timeout that the backend has announced
        self._sent = 0  # bytes of the present request
        self._sent_at = 0.0
        self._request_ended = False
        self._may_be_stale = False  # the connection was idle, and the backend has sent nothing since
        self._is_spoiled = False
        self._persists = False  # the connection can be reused once the response is complete
        self._promises = False  # the first response has promised to keep the connection, which is not proven yet
        self._got_fin = False
        self._salvage: Salvage | None = None
        self._small = False  # the transport reads small parts
        self._unflushed = 0  # the last data of a tunnel that the backend had not read at the last check
        self._on_flushed: Callable[[], None] | None = None

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports do not inherit from it
        # Each reuse asks, so the method is looked up once. uvloop's transports lack it, and `bool()` is False.
        self._may_have_input: Callable[[], bool] = getattr(transport, "may_have_input", bool)
        self.transport.set_write_buffer_limits(HIGH_WATER)
        self.opened = monotonic()
        if self.connections.tls is not None:
            hold_unread(transport)

    def data_received(self, data: bytes) -> None:
        raise NotImplementedError

    def splice_input(self) -> bool:
        return self.state == IN_TUNNEL and self._splice_response(ALL) > 0

    def read_size(self) -> int:
        """For the socket layer."""
        return ALL if self.receiver is None else self.receiver.room()

    def eof_received(self) -> bool:
        """Return whether the connection stays open for sending. That is only so in a tunnel."""
        receiver = self.receiver
        if receiver is None:
            # Leave the idle list now. Otherwise an attempt could take the connection before `connection_lost` runs.
            self.connections.drop(self)
            now = monotonic()
            self.connections.closings.add(now - self.idle_since, now)
            self.note_idle_end()
            self.closed = True
        elif self.state == IN_BODY:
            self._end_at_fin(receiver)
        elif self.state == IN_TUNNEL:
            if not self._got_fin:  # the same FIN is reported again when reading resumes
                self._got_fin = True
                receiver.on_end(b"", b"")
            has_more = not self.closed or self._unflushed > 0
            return has_more and not self.transport.is_closing() and self.can_half_close()
        return False

    def _end_at_fin(self, receiver: ResponseReceiver) -> None:
        self.fail(UPSTREAM_TRUNCATED, CUT_BODY)

    def connection_lost(self, exc: Exception | None) -> None:
        was_open, self.closed = not self.closed, True
        has_end = was_open and deliver_rest(self.transport, self.data_received, exc, self._salvage)
        if has_end and self.receiver is not None:
            self.eof_received()
        self._close_salvage()
        self._wheel.forget(self)
        if self.receiver is None:
            if was_open and exc is None:  # TLS without a close_notify; a reset rather shows a crash
                self.note_idle_end()
            self.connections.drop(self)
            self._end_flush()
        elif self.state != ANSWERED:
            outcome, detail = self._loss(exc)
            self.fail(outcome, detail)

    def _loss(self, error: Exception | None) -> tuple[Outcome, str]:
        """Return what the loss of the connection means for its stream. `error` is None after a FIN."""
        if self.state == IN_TUNNEL:
            return TUNNEL_CLOSED if error is None else RESET_BY_BACKEND, ""
        if self.state != AWAITING_HEAD:
            return UPSTREAM_TRUNCATED, "the backend closed or reset the connection inside the body"
        if refusal := certificate_refusal(error):
            return TLS_FAILED, refusal
        if isinstance(error, ssl.SSLError) and (error.reason or "").endswith(_IN_RENEGOTIATION):
            return TLS_RENEGOTIATION, f"the backend has ended TLS: {error.reason}"
        if isinstance(error, TimeoutError):
            return FIRST_BYTE_TIMEOUT, UNACKNOWLEDGED
        if not self._may_be_stale:
            return UPSTREAM_RESET, CUT_HEAD
        self._note_silent_close(self.requests - 1, self._sent_at)
        self.dropped = dropped_request(self, error, self._sent, self._sent_at)
        # Closing with unread data gives a reset. That can take seconds, as when gunicorn replaces a worker.
        # A quick FIN may come from a relay such as Docker's, which read the request while its server was closing.
        if self.dropped and error is None and monotonic() - self._sent_at > AT_ONCE:
            return UPSTREAM_RESET, CUT_HEAD
        return STALE_CONNECTION, "a reused connection was closed before a response"

    def _close_salvage(self) -> None:
        if self._salvage is not None:
            self._salvage.close()
            self._salvage = None

    def pause_writing(self) -> None:
        self.congested = True
        if self.receiver is not None:
            self.receiver.pause_upload()

    def resume_writing(self) -> None:
        self.congested = False
        if self.receiver is not None:
            self.receiver.resume_upload()

    def on_deadline(self, now: float) -> None:
        delay = take_write_delay(self.transport) if self.state == AWAITING_HEAD else 0.0
        if delay > LATE:  # this process was blocked before the request left
            self.deadline += delay
            self._wheel.watch(self)
        elif self.receiver is not None:
            super().on_deadline(now)
        elif self.closed:
            self._check_flush(now)
        else:
            self.connections.drop(self)
            self.connections.closings.stayed_open(self.deadline - self.idle_since)
            if self._promises and self.deadline - self.idle_since > SILENT_CLOSE:
                self._note_kept()
            self.close()

    # Whether the backend really keeps its connections.

    def note_idle_end(self) -> None:
        """The backend has ended the idle connection."""
        now = monotonic()
        if self._promises and now - self.idle_since > SILENT_CLOSE:
            self._note_kept()
        self._note_silent_close(self.requests, now)

    def _note_silent_close(self, responses: int, now: float) -> None:
        if self._promises and responses == 1 and now - self.idle_since <= SILENT_CLOSE:
            self._promises = False
            self.connections.note_silent_close()

    def _note_kept(self) -> None:
        self._promises = False
        self.connections.note_kept()

    # For the protocols.

    def _open(self, receiver: ResponseReceiver, ended: bool, now: float, deadline: float) -> None:
        self.receiver = receiver
        self.state = AWAITING_HEAD
        self.requests += 1
        self._request_ended = ended
        self._sent = 0
        self._sent_at = now
        self.deadline = deadline
        if deadline < self.slot_at:
            self._wheel.watch(self)

    def _write(self, data: bytes) -> None:
        size = len(data)
        self._sent += size
        self.connections.bytes_in += size
        if self._sent > LARGE_REQUEST and self._salvage is None:
            self._prepare_salvage()
        self.transport.write(data)

    def _splice_request(self, source: asyncio.Transport, most: int) -> int:
        size = splice(source, self.transport, most)
        self._sent += size
        self.connections.bytes_in += size
        return size

    def _splice_response(self, most: int) -> int:
        receiver = self.receiver
        if receiver is None:
            return 0
        size = splice(self.transport, receiver.splice_target(), most)
        if size:
            self.connections.bytes_out += size
            receiver.on_spliced(size)
        return size

    def _prepare_salvage(self) -> None:
        if self.connections.tls is not None and self.state != IN_TUNNEL and not self.closed:
            self._salvage = salvage_for(self.transport)

    def _note_head(self, head: ResponseHead, had_body: bool) -> None:
        """Called with the final head. If the backend has not read the whole request, the connection must not be reused,
        because the backend could take the rest for the next request.
        """
        if self.requests == 1 and head.keep_alive:  # later responses repeat the field, and the search costs time
            self.idle_limit = with_margin(announced_idle_timeout(head.raw))
        self._persists = head.keep_alive and (
            not had_body or (self._request_ended and not self.transport.get_write_buffer_size())
        )
        # After an exception, uvicorn sends 500 and then closes without notice. The next request would be lost.
        self._is_spoiled = head.status == 500 and self.logins is None

    def _enter_tunnel(self) -> None:
        self.state = IN_TUNNEL
        self._close_salvage()
        allow_half_close(self.transport)

    def _send_fin(self, content: bytes) -> None:
        if content:
            self._write(content)
        if not self.transport.is_closing() and self.transport.can_write_eof():
            self.transport.write_eof()

    def _yield_to_others(self) -> None:
        if self.state == IN_BODY and not self.paused and not self.closed:
            yield_to_others(self.transport, self._read_on)

    def _read_on(self) -> None:
        if not self.paused and not self.closed and not self.transport.is_closing():
            self.transport.resume_reading()

    # The interface of streams.

    def can_half_close(self) -> bool:
        return self.transport.can_write_eof()

    def close_tunnel(self) -> None:
        if not end_after_delivery(self.transport, self.connection_lost, reset=False, confirm=True):
            self.transport.close()

    def unsent(self) -> int:
        return unsent(self.transport)

    def pause(self) -> None:
        if not self.paused and not self.closed and not self.transport.is_closing():
            self.paused = True
            self.transport.pause_reading()

    def resume(self) -> None:
        if self.paused and not self.closed and not self.transport.is_closing():
            self.paused = False
            if self.receiver is not None and self.receiver.is_throttled():
                self.read_small_parts()
            elif self._small:
                self._read_large_parts()
            self.transport.resume_reading()

    def read_small_parts(self) -> None:
        if self._small or self.closed:
            return
        self._small = True
        if self.connections.tls is None:
            self.transport.set_protocol(SmallReads(self))
        else:
            read_single_records(self.transport, True)

    def small_part_read(self, *, full: bool) -> None:
        """Called after each read of `SmallReads`. `full` means that it filled the buffer, so more data may wait."""
        if self.receiver is None or (full and not self.paused and not self.receiver.is_throttled()):
            self._read_large_parts()

    def _read_large_parts(self) -> None:
        self._small = False
        if self.closed:
            return
        if self.connections.tls is None:
            self.transport.set_protocol(cast(asyncio.Protocol, self))
        else:
            read_single_records(self.transport, False)

    def has_unread(self) -> bool:
        return has_unread_input(self.transport)

    def release(self, now: float) -> None:
        if self.receiver is None:
            return
        if self.state == ANSWERED and self._persists:
            if self._is_spoiled:
                self.abort()  # after a FIN, a flood of 500s would leave all our ports in TIME_WAIT
            else:
                self.connections.give_back(self, now)
        elif self.state == IN_TUNNEL:
            self._flush(now, reset=False)
        else:
            self.cancel()

    def cancel(self) -> None:
        if self.receiver is not None:
            self.receiver = None
            self.connections.released()
            self.close()

    def abort(self) -> None:
        self.reset()
        self.cancel()

    def reset_tunnel(self, now: float) -> None:
        if self.unsent():
            self._flush(now, reset=True)
        else:
            self.abort()

    def _flush(self, now: float, *, reset: bool) -> None:
        """Send the rest of a tunnel's data while the backend continues to read, and then end the connection."""
        self.receiver = None
        self.connections.released()
        if not self.closed:
            self.closed = True
            self.connections.flushing[self] = None
            self._unflushed = unsent(self.transport)
            self.deadline = now + (FLUSH_SECONDS if self._unflushed else CLOSE_SECONDS)
            if not end_after_delivery(self.transport, self.connection_lost, reset=reset, confirm=True):
                self.transport.close()
            self._wheel.watch(self)

    def call_after_flush(self, callback: Callable[[], None]) -> bool:
        if not self._unflushed:
            return False
        self._on_flushed = callback
        return True

    def _end_flush(self) -> None:
        callback = self._on_flushed
        self._on_flushed = None
        self._unflushed = 0
        if callback is not None:
            callback()

    def _check_flush(self, now: float) -> None:
        left = unsent(self.transport)
        if left < self._unflushed:
            self._unflushed = left
            self.deadline = now + FLUSH_SECONDS
            self._wheel.watch(self)
        elif left:
            self.reset()  # a FIN would look like the end of the data
        else:
            self.transport.abort()

    # For the pool.

    def set_idle(self, now: float, deadline: float) -> None:
        self.receiver = None
        self.state = IDLE
        if self._salvage is not None:
            self._close_salvage()
        if self.closed:
            return
        if self.paused:
            self.resume()
        if self._small:
            self._read_large_parts()
        self._may_be_stale = True
        self.idle_since = now
        self.deadline = deadline
        if deadline < self.slot_at:
            self._wheel.watch(self)

    def is_broken(self, poll: bool = True) -> bool:
        """Whether an idle connection has an end, an error or unexpected data.

        Without `poll`, the kernel is asked only if the socket layer has an event that it has not served yet.
        """
        if not poll and not self._may_have_input():
            return False
        fd = descriptor_of(self.transport)  # each POST comes here, and `has_unread_input` would look it up again
        return fd < 0 or readable(fd)

    def reserve_for(self, logins: LoginConnections) -> None:
        self.logins = logins

    def reserve_for_host(self, server_name: str | None) -> None:
        self.server_name = server_name

    def close(self) -> None:
        """Close immediately and drop unsent data, which would be useless for the backend."""
        if not self.closed:
            self.closed = True
            self._wheel.forget(self)
            self.transport.abort()

    def reset(self) -> None:
        """Reset the connection, so that even data that is already on its way is lost."""
        sock = self.transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        self.closed = True
        self._wheel.forget(self)
        self.transport.abort()
