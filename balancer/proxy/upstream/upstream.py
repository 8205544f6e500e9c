"""One connection to a backend. It finds the end of each response head, and watches the timeouts. The exchange that uses
the connection decides everything else.

Hot path. Invariant: `state` determines what the next bytes mean. Bytes that arrive while the state is IDLE do not
belong to any request, so the connection is closed (RFC 9112 section 9.2).
"""

import asyncio
import math
import socket
from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.errors import BODY_IDLE_TIMEOUT, TUNNEL_IDLE, ProtocolError
from balancer.protocols.http1.partial import PartialResponse
from balancer.protocols.http1.plain_heads import head_end
from balancer.protocols.http1.response import HEAD_BYTES, announced_idle_timeout, answered_status, parse_response_head
from balancer.proxy.upstream.small_reads import SmallReads
from balancer.proxy.upstream.stale_connections import with_margin
from balancer.transport.sockets.socket_state import RESET, readable, unsent
from balancer.transport.tls.contexts import hold_unread

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.connections import BackendConnections
    from balancer.proxy.upstream.login_connections import LoginConnections

IDLE: Final = 0
AWAITING_HEAD: Final = 1
IN_BODY: Final = 2
IN_TUNNEL: Final = 3
HIGH_WATER: Final = 64 * 1024  # bytes that may wait for a slow reader before we pause reading from the other side
SALVAGE: Final = 256 * 1024
# When a read returns this number of bytes, there is usually more to read. Unless we pause reading, the event loop then
# reads up to 32 times in a row before it serves other connections.
FULL_READ: Final = 64 * 1024
# If a backend does not read the last data of a tunnel for this number of seconds, we abort the connection.
FLUSH_SECONDS: Final = 5.0


class Upstream:
    __slots__ = (
        "_late_at",
        "_partial",
        "_small",
        "_unflushed",
        "age_limit",
        "answering",
        "closed",
        "connections",
        "deadline",
        "error",
        "exchange",
        "idle_limit",
        "idle_since",
        "logins",
        "opened",
        "reading",
        "requests",
        "server_name",
        "slot_at",
        "stalled",
        "state",
        "transport",
    )

    transport: asyncio.Transport

    def __init__(self, connections: "BackendConnections", age_limit: float) -> None:
        self.connections = connections
        self.age_limit = age_limit
        self.exchange: Exchange | None = None
        # Set if a client logged in on this connection, or if the connection began with a PROXY header. In both cases,
        # no other client may use it.
        self.logins: LoginConnections | None = None
        self.server_name: str | None = None  # see `reserve_for_host`
        self.state = IDLE
        self.closed = False
        self.error: Exception | None = None  # why the connection was lost; None if it ended with a FIN
        self.answering = False  # whether `backend.answering` counts this connection
        self.requests = 0
        self.opened = 0.0
        self.idle_since = 0.0
        self.idle_limit = math.inf  # seconds; a little less than the idle timeout that the backend has announced
        self.deadline = math.inf
        self.slot_at = math.inf
        self._late_at = math.inf  # see `_reads_first`
        self._partial: PartialResponse | None = None
        self.reading = True
        self._small = False  # the transport reads small parts, see `read_small_parts`
        self.stalled = False  # the backend reads slowly, so we have paused reading from the client
        self._unflushed = 0  # bytes that the backend had not read when the deadline was set

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set the limit of the write buffer. The task that opened the connection does the rest."""
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports do not inherit from it
        self.transport.set_write_buffer_limits(HIGH_WATER)
        self.opened = monotonic()
        if self.connections.tls is not None:
            hold_unread(transport)

    def data_received(self, data: bytes) -> None:
        exchange = self.exchange
        state = self.state
        if exchange is None:
            self.close()  # a response without a request (RFC 9112 section 9.2)
            return
        self.connections.bytes_out += len(data)
        if state == IN_BODY:
            exchange.response_data(data, 0)
            if len(data) >= FULL_READ and exchange.response_body is not None and exchange.response_body.chunked:
                self._let_others(exchange)
            return
        if state == IN_TUNNEL:
            assert exchange.tunnel is not None
            exchange.tunnel.from_backend(data)
            return
        end = head_end(data, 0) if self._partial is None else -1
        try:
            if end < 0:
                whole = self._more_head(exchange, data)
                if whole is None:
                    return
                data = whole
                end = head_end(data, 0)
            head = parse_response_head(data if end == len(data) else data[:end], exchange.head.method)
        except ProtocolError as error:
            begun = data if self._partial is None else self._partial.begun
            exchange.fail(error.outcome, error.detail, answered_status(begun))
            return
        self.connections.answered += 1
        if self.requests == 1 and head.keep_alive:  # later responses repeat the field, and the search costs time
            self.idle_limit = with_margin(announced_idle_timeout(head.raw))
        exchange.respond(self, head, data, end)

    def eof_received(self) -> bool:
        """Called when the backend has sent a FIN.

        This ends an idle connection, a tunnel, or a body of unknown length.
        """
        exchange = self.exchange
        if exchange is None:
            # Remove the connection from the idle list now. Otherwise an exchange could take it before `connection_lost`
            # runs.
            self.connections.drop(self)
            now = monotonic()
            self.connections.closings.add(now - self.idle_since, now)
            self.closed = True
        elif self.state == IN_BODY:
            exchange.response_eof()
        elif self.state == IN_TUNNEL and self.connections.tls is None:
            assert exchange.tunnel is not None
            return exchange.tunnel.backend_ended()
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        exchange = self.exchange
        if exc is not None and exchange is not None and self.state == AWAITING_HEAD and not self.closed:
            # Our write failed, but there may be a response to read. A backend that refuses a body answers first, and
            # then resets the connection.
            self.closed = True
            self._salvage()
            exchange = self.exchange
        self.closed = True
        self.error = exc
        self.connections.wheel.forget(self)
        if exchange is not None:
            self._release()
            exchange.upstream_lost()
        else:
            self.connections.drop(self)

    def pause_writing(self) -> None:
        self.stalled = True
        self._unflushed = unsent(self.transport)
        if self.exchange is not None:
            self.exchange.attempt.backend_is_slow()

    def resume_writing(self) -> None:
        self.stalled = False
        if self.exchange is not None:
            self.exchange.attempt.backend_caught_up()

    def on_deadline(self, now: float) -> None:
        exchange = self.exchange
        if exchange is None:
            if self.closed:
                self._judge_flush(now)
            else:
                self.connections.drop(self)
                self.connections.closings.stayed_open(self.deadline - self.idle_since)
                self.close()
        elif not self.reading:
            self.deadline = now + 1.0  # the client is slow, and has its own timeout
            self.connections.wheel.watch(self)
        elif self._reads_first(now):
            return
        elif self.state == AWAITING_HEAD:
            if not self._took_some(exchange, now):
                exchange.fail(exchange.attempt.timeouts.exceeded())
        elif self.state == IN_BODY:
            exchange.fail(BODY_IDLE_TIMEOUT)
        else:
            assert exchange.tunnel is not None
            exchange.tunnel.end(TUNNEL_IDLE)

    def _reads_first(self, now: float) -> bool:
        """Whether to postpone a timeout, because the backend's data arrived in time but the event loop has not read it
        yet.

        If so, set a new deadline. The loop reads the data before that deadline.
        """
        fd = self.transport.get_extra_info("socket").fileno()  # below 0 if the connection is already closed
        if self.deadline == self._late_at or fd < 0 or not readable(fd):
            return False
        self.deadline = self._late_at = now
        self.connections.wheel.watch(self)
        return True

    # Called by the exchange.

    def send(self, exchange: "Exchange", payload: bytes, deadline: float) -> None:
        """Begin an attempt: send the head and the available part of the body, and wait for a response head."""
        self.exchange = exchange
        self.state = AWAITING_HEAD
        self._unflushed = 0
        self.requests += 1
        self.deadline = deadline
        if deadline < self.slot_at:
            self.connections.wheel.watch(self)
        self.connections.bytes_in += len(payload)
        self.transport.write(payload)

    def move_to(self, exchange: "Exchange") -> None:
        """Give the response to another exchange, which has taken over the attempt."""
        self.exchange = exchange

    def took_all(self, exchange: "Exchange") -> bool:
        """Whether the whole request was sent. If not, the connection must not be reused, because the backend could
        confuse this request with the next one.
        """
        return not exchange.uploading and not self.transport.get_write_buffer_size()

    def answer_begins(self, state: int) -> None:
        """Called when a response head has arrived and a body or a tunnel follows, as `state` shows."""
        self.state = state
        self.answering = True
        self.connections.backend.answering += 1

    def repeat_head(self) -> None:
        """Undo `answer_begins` and a pause, because another exchange gets the response from its head on."""
        self.state = AWAITING_HEAD
        self._count_answered()
        self.resume_reading()

    def retire(self) -> None:
        """Close the connection after its exchange, because the end of a later response would be uncertain."""
        self.age_limit = -1.0

    def write(self, data: bytes) -> None:
        """Send more of the request, or data of a tunnel."""
        self.connections.bytes_in += len(data)
        self.transport.write(data)

    def await_head(self, deadline: float) -> None:
        """The last part of the request was written. Wait for the response head until `deadline`, or longer if the
        backend is still reading the request.
        """
        self._unflushed = unsent(self.transport)
        self.watch_until(deadline)

    def _took_some(self, exchange: "Exchange", now: float) -> bool:
        """Whether the backend has read more of the request since the last check. If so, extend the deadline."""
        left = unsent(self.transport) if self._unflushed else 0
        if left >= self._unflushed:
            return False
        self._unflushed = left
        self.watch_until(exchange.attempt.head_deadline(now))
        return self.deadline > now

    def watch_until(self, deadline: float) -> None:
        """Set the deadline. math.inf means none."""
        self.deadline = deadline
        if deadline < self.slot_at and not self.closed:
            self.connections.wheel.watch(self)

    def rest(self, now: float, deadline: float) -> None:
        """Keep the connection idle until `deadline`, for reuse. Called after an exchange has ended normally."""
        self.exchange = None
        self.state = IDLE
        if self.answering:
            self._count_answered()
        if self.closed:
            return
        if not self.reading:
            self.resume_reading()
        self.idle_since = now
        self.deadline = deadline
        if deadline < self.slot_at:
            self.connections.wheel.watch(self)

    def _release(self) -> None:
        self.exchange = None
        if self.answering:
            self._count_answered()
        self.connections.released()

    def _count_answered(self) -> None:
        self.answering = False
        self.connections.backend.answering -= 1

    def reserve_for(self, logins: "LoginConnections") -> None:
        """Reserve the connection for one client from now on."""
        self.logins = logins

    def reserve_for_host(self, server_name: str | None) -> None:
        """Reserve the connection for requests whose host is the server name of its TLS handshake."""
        self.server_name = server_name

    def discard(self) -> None:
        """Close the connection after its exchange, because no other exchange can use it."""
        self._release()
        self.close()

    def finish_tunnel(self) -> None:
        """Called when the client's side of a tunnel has ended. Send the rest of the data while the backend continues to
        read, and then close the connection.
        """
        self._release()
        if not self.closed:
            self.closed = True
            self.connections.flushing[self] = None
            self.transport.close()
            self._unflushed = unsent(self.transport)
            self.deadline = monotonic() + FLUSH_SECONDS
            self.connections.wheel.watch(self)

    def _judge_flush(self, now: float) -> None:
        left = unsent(self.transport)
        if left < self._unflushed:
            self._unflushed = left
            self.deadline = now + FLUSH_SECONDS
            self.connections.wheel.watch(self)
        else:
            self.transport.abort()

    def _let_others(self, exchange: "Exchange") -> None:
        """After a full read, let the event loop serve other connections. One read can contain 40,000 small chunks, and
        each of them costs time.
        """
        if self.exchange is exchange and self.reading and not self.closed and not self.transport.is_closing():
            self.transport.pause_reading()
            asyncio.get_running_loop().call_soon(self._read_on)

    def _read_on(self) -> None:
        if self.reading and not self.closed and not self.transport.is_closing():
            self.transport.resume_reading()

    def pause_reading(self) -> None:
        """Stop reading from the backend, because the client reads slowly."""
        if self.reading and not self.closed and not self.transport.is_closing():
            self.reading = False
            self.transport.pause_reading()

    def resume_reading(self) -> None:
        if not self.reading and not self.closed and not self.transport.is_closing():
            self.reading = True
            if self._small:
                self._read_large_parts()
            self.transport.resume_reading()

    def read_small_parts(self) -> None:
        """Read only small parts of the response until the client reads again. With TLS, this would make no difference,
        because TLS decrypts all received records at once.
        """
        if not self._small and not self.closed and self.connections.tls is None:
            self._small = True
            self.transport.set_protocol(SmallReads(self))

    def small_part_read(self, *, full: bool) -> None:
        """Called after each read of `SmallReads`. `full` means that it filled the buffer, so more data may wait."""
        if self.exchange is None or (full and self.reading):
            self._read_large_parts()

    def _read_large_parts(self) -> None:
        self._small = False
        if not self.closed:
            self.transport.set_protocol(cast(asyncio.Protocol, self))

    def is_readable(self) -> bool:
        """Whether the kernel has an event for an idle connection: an end, an error or unexpected data."""
        fd = self.transport.get_extra_info("socket").fileno()
        return fd < 0 or readable(fd)

    def close(self) -> None:
        """Close immediately and drop unsent data, which would be useless for the backend."""
        if not self.closed:
            self.closed = True
            self.connections.wheel.forget(self)
            self.transport.abort()

    def cut(self) -> None:
        """Reset the connection, so that the backend gets nothing more. Even data that is already on its way is lost."""
        sock = self.transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        self.closed = True
        self.connections.wheel.forget(self)
        self.transport.abort()

    # Response heads.

    def _more_head(self, exchange: "Exchange", data: bytes) -> bytes | None:
        partial = self._partial
        if partial is None:
            partial = self._partial = PartialResponse(HEAD_BYTES)
            exchange.attempt.responding()
        whole = partial.add(data)
        if whole is not None:
            self._partial = None
        return whole

    def _salvage(self) -> None:
        sock = self.transport.get_extra_info("socket")
        if sock is None or self.transport.get_extra_info("sslcontext") is not None:
            return
        fd = sock.fileno()
        if fd < 0:
            return
        copy = socket.socket(fileno=socket.dup(fd))
        data = b""
        ended = False
        try:
            copy.setblocking(False)
            data = copy.recv(SALVAGE)
            # Check whether a FIN follows the data. Without a FIN, it is uncertain where the response ends.
            ended = copy.recv(1) == b""
        except OSError:
            pass  # there is nothing to read, so the connection counts as lost
        finally:
            copy.close()
        if data:
            self.connections.wheel.forget(self)
            self.data_received(data)
            if ended and self.exchange is not None and self.state == IN_BODY:
                self.exchange.response_eof()


def deadline_after(seconds: float | None) -> float:
    """Return the monotonic time in `seconds` from now, or infinity for None."""
    return math.inf if seconds is None else monotonic() + seconds
