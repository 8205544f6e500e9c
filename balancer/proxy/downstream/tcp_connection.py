"""A client's connection to a TCP listener.

Before there is a backend, the connection keeps what the client sends, and an end or a reset behind it. If pools are
chosen by server name, it first waits for the ClientHello. Afterwards, all bytes go through the tunnel of the
`TcpExchange`.

Invariant: each connection is reported once, when its exchange ends. `_over` is true from then on.
"""

import asyncio
import math
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import (
    CLIENT_STALLED,
    NO_ROUTE,
    TLS_CLIENT_GONE,
    TLS_HANDSHAKE_TIMEOUT,
    Outcome,
    ProtocolError,
)
from balancer.proxy.downstream.client_connection import ClientConnection
from balancer.proxy.downstream.tcp_exchange import TcpExchange
from balancer.proxy.upstream.connections.tcp import keep_alive
from balancer.transport.sockets.lingering import end_after_delivery
from balancer.transport.sockets.proxy_protocol import ConnectionEnds
from balancer.transport.sockets.salvage import deliver_rest
from balancer.transport.sockets.socket_state import descriptor_of, hung_up, unsent
from balancer.transport.sockets.transports import allow_half_close
from balancer.transport.tls.client_hello import ClientHelloReader

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.proxy.exchange.route_plan import RoutePlan
    from balancer.proxy.exchange.tunnel import Tunnel

AHEAD_BYTES: Final = 64 * 1024  # after this number of bytes, reading from the client pauses until there is a backend
END_POLL: Final = 1.0  # seconds between two checks whether the client has closed, while we do not read
UNKNOWN_NAME: Final = b"\x15\x03\x01\x00\x02\x02\x70"
"""A TLS record with the alert `unrecognized_name` (RFC 6066 section 3). Browsers explain this alert to their users."""


class TcpConnection(ClientConnection):
    """A client's connection to a TCP listener. `bytes_in` and `bytes_out` count its data without TLS. `first_out` is
    the time when the first byte was sent to the client, or 0.
    """

    __slots__ = (
        "_ahead",
        "_broken",
        "_client_ended",
        "_encrypted",
        "_hello",
        "_limit",
        "_lost_early",
        "_over",
        "_passed",
        "exchange",
        "first_out",
        "server",
    )

    exchange: TcpExchange

    def __init__(
        self,
        server: ConnectionServer,
        listener: ListenerPlan,
        reported: ConnectionEnds | None = None,
        *,
        passed: tuple[str, RoutePlan] | None = None,
    ) -> None:
        """`passed` is the server name and the route of a TLS connection that the listener does not decrypt."""
        super().__init__(server, listener, reported)
        self.server = server
        self._passed = passed
        self.first_out = 0.0
        self._ahead = b""
        self._client_ended = False  # the client has sent its FIN
        self._lost_early = False  # the transport is gone, but `_ahead` still waits for a backend
        self._broken = False  # the transport ended with an error
        self._encrypted = False  # whether the balancer decrypts the connection
        self._hello: ClientHelloReader | None = None
        self._over = False
        self._limit = math.inf  # the deadline for the client to send the server name, or to read more data

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the client, or reset the connection if a limit is reached."""
        self._attach(transport)
        keep_alive(transport)
        tls = transport.get_extra_info("ssl_object")
        if tls is not None:
            self._encrypted = True
            allow_half_close(self.transport)
        self.exchange = TcpExchange(self, self.server)
        now = monotonic()
        refusal = self.server.admit(self, now)
        if refusal is not None:
            self.refused = True
            self.exchange.reply(refusal)
            return
        if self.listener.outdated:  # a reload during the handshake has changed the listener
            self.server.retired.renew(self)
        if self._passed is not None:
            name, route = self._passed
            self.requests = 1
            self.exchange.name(name)
            self.exchange.start(route)
        elif tls is not None or not self.listener.reads_names:
            self._begin("" if tls is None else tls.server_name)
        else:
            self._hello = ClientHelloReader()
            self._limit_to(now + self.listener.timeouts.head)

    def data_received(self, data: bytes) -> None:
        """Pass data on to the backend, or keep it until there is a backend."""
        size = len(data)
        self.listener.bytes_in[0] += size
        self.bytes_in += size
        tunnel = self.exchange.tunnel
        if tunnel is not None:
            tunnel.from_client(data)
        elif not self._over:
            if not self._ahead:  # a PROXY header may need the addresses after the socket is closed
                self.reported = self._addresses()
            self._ahead += data
            if self._hello is not None:
                self._read_name(self._hello, data)
            if len(self._ahead) > AHEAD_BYTES and self._hello is None:
                self.pause_reading()

    def splice_input(self) -> bool:
        tunnel = self.exchange.tunnel
        return tunnel is not None and self._count_spliced(tunnel.splice_from_client(self.transport)) > 0

    def eof_received(self) -> bool:
        """Called when the client has sent a FIN or a close_notify."""
        tunnel, can_answer = self.exchange.tunnel, self.transport.can_write_eof()
        if not self._over:
            if tunnel is not None and can_answer and tunnel.client_ended():
                self._note_end()
                return True
            if tunnel is None and self._hello is None and (can_answer or self._ahead):
                self._note_end()
                return can_answer
        self._gone(broken=False)
        return False

    def _note_end(self) -> None:
        self._client_ended = True
        self._watch_until(min(self._limit, monotonic() + END_POLL))

    def connection_lost(self, exc: Exception | None) -> None:
        self._broken = exc is not None
        if not self._over:
            deliver_rest(self.transport, self.data_received, exc)
        self.server.wheel.forget(self)
        if self._ahead and self._hello is None and not self._over:
            self._lost_early = True
            return
        self.closed = True
        self._gone(broken=self._broken)
        self.server.wheel.forget(self)
        self.server.released(self)

    @property
    def needs_last_input(self) -> bool:
        return not self._over

    def _gone(self, *, broken: bool) -> None:
        if not self._over:
            self._over = True
            self.exchange.client_lost(broken=broken, outcome=None if self._hello is None else TLS_CLIENT_GONE)

    def pause_writing(self) -> None:
        self.exchange.attempt.client_is_slow()
        self._limit_to(self._watch_stall(monotonic(), self._patience()))

    def resume_writing(self) -> None:
        self._stall = None
        if not self._over:
            self._limit_to(math.inf)
            self.exchange.attempt.client_caught_up()

    def on_deadline(self, now: float) -> None:
        """Called when a time limit has passed, or to check whether the client has closed the connection."""
        if self._limit <= now:
            self._limit_passed(now)
        elif (self._paused or self._client_ended) and not self._over:
            self._look_for_end()
        if not self.closed:
            polls = self._paused or (self._client_ended and not self._over)
            self._watch_until(min(self._limit, now + END_POLL if polls else math.inf))

    def _limit_to(self, time: float) -> None:
        self._limit = time
        if time < self.deadline:
            self._watch_until(time)

    def _limit_passed(self, now: float) -> None:
        if self._stall is not None:
            self._limit = self._stall.check(now, self._patience())
            if self._limit:
                return
            if self._over and unsent(self.transport):
                self.count_end(CLIENT_STALLED)
        elif self._hello is not None and self._reads_first(now):
            self._limit = now
            return
        self._limit = math.inf
        self.end_now(TLS_HANDSHAKE_TIMEOUT if self._hello is not None else CLIENT_STALLED)

    def _patience(self) -> float:
        """Return for how many seconds a client may stop reading. Once there is a backend, the limit is the pool's
        `tunnel_idle`, because a user may pause while paging through a long result.
        """
        if self._over:
            return self.listener.timeouts.send
        destination = self.exchange.destination
        idle = None if destination is None else destination.pool.tunnel_idle
        return math.inf if idle is None else idle

    def _look_for_end(self) -> None:
        """Ask the kernel whether the client has reset the connection, which the event loop does not report while we do
        not read. If so, read the rest, which the kernel's buffer bounds. Behind a FIN, there is no rest.
        """
        if self.exchange.tunnel is None:
            return
        fd = descriptor_of(self.transport)
        is_gone = fd >= 0 and hung_up(fd, half_close=True)
        if is_gone and self._client_ended:
            self._gone(broken=False)  # the client's data is complete
            self.abort()
        elif is_gone or (self._paused and not self.exchange.will_resume()):
            self.resume_reading()

    # The way to a pool.

    def _read_name(self, hello: ClientHelloReader, data: bytes) -> None:
        try:
            name = hello.feed(data)
        except ProtocolError:  # the pool for clients without a name also gets clients that do not speak TLS
            name = ""
        if name is not None:
            self._hello = None
            self._limit_to(math.inf)
            self._begin(name)

    def _begin(self, server_name: str) -> None:
        self.requests = 1
        exchange = self.exchange
        route = self.listener.table.find(exchange.name(server_name), self.peer)
        if route is None and server_name and not self._encrypted:
            self.transport.write(UNKNOWN_NAME)
            exchange.end(NO_ROUTE)
            self.close()
        else:
            exchange.start(route)

    # Called by the exchange.

    def tunnel_opened(self) -> bytes:
        """Give all data to the tunnel from now on. Return what the client has sent."""
        ahead, self._ahead = self._ahead, b""
        self.closed |= self._lost_early
        self.resume_reading()
        return ahead

    def pass_on_early_end(self, tunnel: Tunnel) -> None:
        if self._client_ended:
            tunnel.client_ended()
        if self._lost_early:
            self._gone(broken=self._broken)

    def send_body(self, content: bytes) -> None:
        self.count_out(len(content))
        self.transport.write(content)

    def splice_target(self) -> asyncio.Transport | None:
        return None if self.closed else self.transport

    def count_out(self, size: int) -> None:
        if not self.bytes_out:
            self.first_out = monotonic()
        self.bytes_out += size
        self.listener.bytes_out[0] += size

    def before_report(self) -> None:
        self._over = True
        if self._lost_early:
            self._lost_early, self.closed = False, True
            self.server.loop.call_soon(self.server.released, self)  # the report still needs the exchange

    def pause_reading(self) -> None:
        if not self._paused and not self.closed and not self.transport.is_closing():
            self._paused = True
            self.transport.pause_reading()
            self._watch_until(monotonic() + END_POLL)

    def resume_reading(self) -> None:
        """Resume reading from the client. Before there is a backend, stay paused if too much data is buffered."""
        if self._paused and len(self._ahead) <= AHEAD_BYTES and not self.closed and not self.transport.is_closing():
            self._paused = False
            self.transport.resume_reading()

    def close(self) -> None:
        """Close the connection when everything is sent. Give up if the client stops reading."""
        if not self.closed and not self._end_after_delivery(reset=False):
            now = monotonic()
            if unsent(self.transport):
                self._limit_to(self._watch_stall(now, self.listener.timeouts.send))
            else:  # without TLS, the connection closes at once; with TLS, the client has to answer
                self._stall = None
                self._limit_to(now + END_POLL)
            self.transport.close()

    def reset(self) -> None:
        """Reset the connection behind its data. If the transport cannot wait for that, close it instead."""
        if self.closed or self._end_after_delivery(reset=True):
            return
        if unsent(self.transport):
            self.close()
        else:
            self.abort()

    def _end_after_delivery(self, *, reset: bool) -> bool:
        if not end_after_delivery(self.transport, self.connection_lost, reset=reset):
            return False
        self._limit_to(self._watch_stall(monotonic(), self.listener.timeouts.send))
        return True

    def abort(self) -> None:
        if not self.closed:
            self._abort(whole=False)

    # Called by the server.

    @property
    def exchanges(self) -> Collection[int]:
        """The sequence number of the exchange, but only while the exchange waits for a backend."""
        return (self.requests,) if self.requests > 0 and not self._over and self.exchange.tunnel is None else ()

    @property
    def in_tunnel(self) -> bool:
        return self.exchange.tunnel is not None

    def use(self, plan: ListenerPlan) -> None:
        """Use another plan of the listener. An exchange that already has a route keeps that route."""
        self.listener = plan
        if self._hello is not None:
            self.follow(plan)

    def close_in_order(self, seconds: float) -> None:
        """Called when the listener was removed. Current exchanges continue."""
        self.close_for_shutdown(seconds)

    def close_for_shutdown(self, seconds: float) -> None:
        """Called when the worker stops. A client that has not sent its server name yet gets `seconds` to send it."""
        if self._hello is not None:
            self._limit_to(min(self._limit, monotonic() + seconds))

    def end_now(self, outcome: Outcome) -> None:
        if not self._over:
            self._over = True
            self.exchange.cancel(outcome)
        if not self.closed:
            self._abort()

    def under_way(self) -> Sequence[TcpExchange]:
        return () if self._over else (self.exchange,)

    def free_exchange(self) -> None:
        self.exchange.free()
        self.forwarder.forget_view()
