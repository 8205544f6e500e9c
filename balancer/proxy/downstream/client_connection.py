"""The part of a client's connection that does not depend on the protocol: its addresses, counters and deadline."""

import asyncio
import math
import socket
from abc import abstractmethod
from typing import TYPE_CHECKING, ClassVar, Final, cast

from balancer.errors import CONNECTIONS
from balancer.protocols.http1.client_fields import Forwarder
from balancer.protocols.http1.client_view import UNKNOWN, ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.client_side import ClientSide
from balancer.proxy.exchange.report import count_termination
from balancer.proxy.upstream.connections.login_connections import LoginConnections
from balancer.proxy.upstream.connections.tcp import keep_alive
from balancer.proxy.upstream.stream import HIGH_WATER
from balancer.transport.sockets.proxy_protocol import ConnectionEnds
from balancer.transport.sockets.socket_state import RESET, unsent
from balancer.transport.sockets.transports import allow_half_close, has_unread_input, room_of
from balancer.transport.tls.client_certificate import ClientCertificate
from balancer.transport.tls.contexts import hold_unread

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from balancer.errors import Outcome
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.proxy.worker_context import WorkerContext

# How often the progress of a slow client is checked within `timeouts.send`. So the timeout fires at most one check
# interval late.
STALL_CHECKS: Final = 8
# With this high-water mark, `resume_writing` means that the kernel has everything. With 0, uvloop's TLS would pause
# at an empty buffer.
NO_BUFFER: Final = 1


class Stall:
    """The progress of a client that reads slowly."""

    __slots__ = ("_transport", "_unsent", "_until")

    def __init__(self, transport: asyncio.Transport, until: float) -> None:
        self._transport = transport
        self._unsent = unsent(transport)
        self._until = until

    def check(self, now: float, seconds: float, least: int = 0) -> float:
        """Return the time for the next call, or 0 if the client has read nothing for `seconds`. Once fewer than `least`
        bytes are unsent, further reading does not restart this timeout.

        Several checks are necessary: at first, the client's kernel still accepts data, even if the client does not read
        it.
        """
        size = unsent(self._transport)
        if least <= size < self._unsent:
            self._unsent = size
            self._until = now + seconds
        elif now >= self._until:
            return 0.0
        return min(now + seconds / STALL_CHECKS, self._until)


class ClientConnection(ClientSide):
    """The base class of client connections.

    - `refused` means that a limit was reached, so the connection is not served.
    - `requests_seen` is how many of the `requests` were already returned by `take_requests`.
    - `reported` has the addresses that a load balancer reported with the PROXY protocol. They are used everywhere
      instead of the addresses of the connection itself.
    - `context` is the server of the worker. Subclasses store the same object as `server`, with a more specific type.
    """

    __slots__ = (
        "_certificate",
        "_is_probed",
        "_late_at",
        "_paused",
        "_stall",
        "context",
        "refused",
        "reported",
        "requests",
        "requests_seen",
        "transport",
    )

    is_multiplexed: ClassVar[bool] = False
    can_vanish: ClassVar[bool] = False  # whether the client can exit unnoticed; for TCP, the kernel tells us
    transport: asyncio.Transport

    def __init__(self, server: WorkerContext, listener: ListenerPlan, reported: ConnectionEnds | None = None) -> None:
        super().__init__()
        self.context = server
        self.listener = listener
        self.reported = reported
        self.refused = False
        self.requests = self.requests_seen = 0
        self._certificate: ClientCertificate | None = None  # None until one of its values is needed
        self._is_probed = False  # whether TCP's keep-alive is on
        self._paused = False  # whether reading from the client is paused
        self._late_at = 0.0  # the last deadline that `_reads_first` has set
        self._stall: Stall | None = None  # None while the client reads fast enough

    def _attach(self, transport: asyncio.BaseTransport) -> None:
        """Use `transport` from now on, and find out the address of its client."""
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports do not inherit from asyncio.Transport
        self.transport.set_write_buffer_limits(HIGH_WATER)
        if self.listener.tls is not None:
            hold_unread(transport)
            if self.listener.half_close:
                allow_half_close(self.transport)
        if self.reported is not None:
            self.peer = self.reported.client
        else:
            peer = transport.get_extra_info("peername")
            self.peer = peer[0] if isinstance(peer, tuple) else ""
            if not self.peer and isinstance(transport.get_extra_info("sockname"), tuple):
                # The client has already reset this TCP connection, so its address is unknown. Do not serve the request,
                # because it would bypass all limits and conditions that depend on the address.
                self.transport.abort()
        self.peer_bytes = self.peer.encode("ascii") if self.peer else b"unix"
        self.follow(self.listener)

    def note_call(self, is_web: bool) -> None:
        """No timeout ends a silent call, and the PINGs of its server end at the balancer. So the kernel must find out
        whether the client still exists.
        """
        if not self._is_probed and not self.transport.is_closing():
            self._is_probed = True
            keep_alive(self.transport)

    def follow(self, listener: ListenerPlan) -> None:
        """Use the settings of `listener` for the header fields that describe the client to backends."""
        self.forwarder = Forwarder(
            peer=self.peer,
            hosts=self.context.host_fields[listener.scheme],
            proxies=listener.trusted_proxies,
            forwarded=listener.forwarded,
        )
        self.trusted = self.forwarder.trusted
        self.needs_view = self.trusted or listener.table.needs_values

    def view(self, head: RequestHead) -> ClientView:
        return self.forwarder.view(head)

    def certificate_value(self, name: str) -> bytes:
        if self._certificate is None:
            self._certificate = ClientCertificate(self.transport.get_extra_info("ssl_object"))
        return self._certificate.value(name)

    @property
    def ends(self) -> tuple[str, str]:
        ends = self._addresses()
        return ("", "") if ends is None else (ends.own, str(ends.client_port))

    def _addresses(self) -> ConnectionEnds | None:
        """Return the addresses of the connection, or None for a Unix socket."""
        if self.reported is not None:
            return self.reported
        own, peer = (self.transport.get_extra_info(name) for name in ("sockname", "peername"))
        if isinstance(own, tuple) and isinstance(peer, tuple):
            return ConnectionEnds(peer[0], peer[1], own[0], own[1])
        return None

    def ends_for(self, head: RequestHead) -> ConnectionEnds | None:
        """If a trusted proxy reports the client in a header field, its port is unknown, and is given as 0."""
        client = self.view(head).address
        if client in ("", UNKNOWN):
            return None
        ends = self._addresses() or ConnectionEnds("", 0, "::" if ":" in client else "0.0.0.0", 0)
        return ends if client == ends.client else ends._replace(client=client, client_port=0)

    def begin_login(self, head: RequestHead) -> LoginConnections:
        if self.logins is None:
            self.logins = LoginConnections(self.view(head).address)
        return self.logins

    def room(self) -> int:
        return room_of(self.transport)

    def take_requests(self) -> int:
        """Return the number of requests since the last call."""
        seen, self.requests_seen = self.requests_seen, self.requests
        return self.requests - seen

    def end_sending(self) -> bool:
        """Send a FIN in a tunnel. Return False if the transport cannot close only one direction."""
        if self.closed or self.transport.is_closing() or not self.transport.can_write_eof():
            return False
        self.transport.write_eof()
        return True

    @property
    def needs_last_input(self) -> bool:
        """For the socket layer. Requests of a client that gets no more responses are not worth reading."""
        return self.in_tunnel

    # What depends on the protocol.

    @property
    @abstractmethod
    def exchanges(self) -> Collection[int]:
        """The numbers of the exchanges in progress, without tunnels. No number is used twice on a connection."""

    @property
    def in_tunnel(self) -> bool:
        return False

    def _awaits_request(self) -> bool:
        """Whether the connection is ready for the next request, and no byte of that request has arrived."""
        return False

    @abstractmethod
    def use(self, plan: ListenerPlan) -> None:
        """Use another plan of the listener."""

    @abstractmethod
    def close_in_order(self, seconds: float) -> None:
        """Close the connection after the current response, or if no request begins within `seconds`."""

    @abstractmethod
    def close_for_shutdown(self, seconds: float) -> None:
        """Close the connection because the worker stops. An idle connection closes at once, but the worker keeps
        reading for `seconds`, to get data that the client has already sent.
        """

    @abstractmethod
    def end_now(self, outcome: Outcome) -> None:
        """End the connection and everything on it at once."""

    @abstractmethod
    def under_way(self) -> Iterable[Exchange]:
        """Return the exchanges on this connection, with tunnels. The caller may end them one by one."""

    def free_exchange(self) -> None:
        """Release the object of the last exchange."""
        self.forwarder.forget_view()

    def _watch_until(self, deadline: float) -> None:
        self.deadline = deadline
        if deadline < self.slot_at and not self.closed:
            self.context.wheel.watch(self)

    def _reads_first(self, now: float) -> bool:
        """Called when a time limit for the client has passed. If the worker caused the delay, set a new deadline and
        return True. This is the case if data from the client waits to be read, or if the worker is busy with new
        clients.

        The deadline is extended only once. So a client cannot gain more time by sending a little data at the right
        moment.
        """
        if self.deadline == self._late_at:
            return False
        if self.may_have_unread():
            self._late_at = now
        elif not self.requests and self.context.is_busy():
            self._late_at = now + self.listener.timeouts.head
        else:
            return False
        self._watch_until(self._late_at)
        return True

    def _watch_stall(self, now: float, seconds: float) -> float:
        """Called when the client does not read fast enough. Return the time for the first call of `Stall.check`."""
        self._stall = Stall(self.transport, now + seconds)
        return now + seconds / STALL_CHECKS

    def _count_spliced(self, size: int) -> int:
        """Count input that `data_received` has not seen. Return `size`."""
        self.bytes_in += size
        self.listener.bytes_in[0] += size
        return size

    def count_end(self, outcome: Outcome) -> None:
        """Count the end of the connection in the metrics. Use this if there is no exchange that would count it."""
        count_termination(self.context.registry, self.listener.name, outcome)

    def _abort(self, *, whole: bool = True) -> None:
        """Close immediately. `whole` means that a complete response was written. In that case, the connection is reset
        only if a part of the response is still unsent.
        """
        if not whole or self.transport.get_write_buffer_size():
            sock = self.transport.get_extra_info("socket")
            if sock is not None and self.peer:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        self.transport.abort()

    def _read_on(self) -> None:
        if not self._paused and not self.closed and not self.transport.is_closing():
            self.transport.resume_reading()

    def idle_since(self) -> float:
        """Return the time since which the connection waits for a next request, or inf if it is not idle. A new client
        is not idle, because its first request may be on its way.
        """
        idle = self.requests and not self.closed and not self.refused and self._stall is None
        return self.deadline - self.listener.timeouts.keepalive_idle if idle and self._awaits_request() else math.inf

    def give_way(self, *, linger: bool) -> None:
        """Close this idle connection to make room for a new client. With `linger`, wait until the old client closes its
        side.
        """
        self.refused = True
        self.end_now(CONNECTIONS)
        if not linger:
            self.transport.abort()

    @property
    def has_unread(self) -> bool:
        """Whether the client has sent data that was not processed yet."""
        return self.may_have_unread()

    def may_have_unread(self) -> bool:
        """Whether the socket has data that the event loop has not read yet. With QUIC, it may be another client's."""
        return has_unread_input(self.transport)
