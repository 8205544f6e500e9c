"""One listening UDP socket of a worker, with the sessions of its clients. Hot path.

The kernel sends all datagrams of a client to the same socket, so workers share no table. They share only the number of
sockets to backends, which `max_sessions` limits.

Invariant: a client that is denied, or for which there is no room, gets no session and no line in the log. Source
addresses can be forged, so a session that has an answer is never evicted for one that has none.
"""

import errno
import socket
from collections import OrderedDict
from ipaddress import ip_address

from balancer.balancing.backend import Address
from balancer.clock import monotonic
from balancer.errors import SESSION_EVICTED
from balancer.proxy.downstream.connection_server import ConnectionServer
from balancer.proxy.udp.plan import UdpPlan
from balancer.proxy.udp.session import Query, Session
from balancer.proxy.udp.udp_attempt import UdpAttempt
from balancer.telemetry import events
from balancer.telemetry.cells import add
from balancer.telemetry.dropped_datagrams import Drop
from balancer.telemetry.logs import get_logger
from balancer.transport.sockets import datagrams
from balancer.transport.sockets.datagram_calls import Ancillary, Peer
from balancer.transport.sockets.datagrams import AT_ONCE, BATCH, Poller, receive_from, send_to
from balancer.transport.sockets.proxy_protocol import ConnectionEnds, header_for

log = get_logger()


class UdpPort:
    """`drops` is the kernel's count of dropped datagrams when it was last added to the metrics."""

    __slots__ = (
        "_has_warned",
        "_is_wildcard",
        "_poller",
        "_queries",
        "_sockets",
        "_unanswered",
        "address",
        "drops",
        "plan",
        "server",
        "sessions",
        "sock",
    )

    def __init__(self, sock: socket.socket, plan: UdpPlan, server: ConnectionServer, poller: Poller) -> None:
        self.sock = sock
        self.plan = plan
        self.server = server
        self.address: Peer = sock.getsockname()
        self.sessions: dict[object, Session] = {}  # by client and own address; a query has a number
        self.drops = datagrams.kernel_drops(sock)
        self._poller = poller
        self._has_warned = False
        self._unanswered: OrderedDict[Session, None] = OrderedDict()  # oldest first
        self._sockets = self._queries = 0
        self._is_wildcard = self.address[0] in datagrams.WILDCARDS
        sock.setblocking(False)
        if self._is_wildcard:
            datagrams.ask_for_own_address(sock)  # systemd may have opened it

    def use(self, plan: UdpPlan) -> None:
        """Use `plan` for new sessions."""
        sockets, sessions = self._sockets, len(self.sessions)
        self._count_sockets(-sockets)
        self.plan.gauge[0] -= sessions
        self.plan = plan
        self._count_sockets(sockets)
        plan.gauge[0] += sessions

    # Datagrams.

    def read(self) -> bool:
        """Forward a batch of datagrams. Return whether more may wait."""
        now = monotonic()
        for _ in range(BATCH // AT_ONCE):
            received = receive_from(self.sock)
            for datagram, client, asked in received:
                own = asked if self._is_wildcard else b""
                add(self.plan.listener.bytes_in, 0, len(datagram))
                session = self.sessions.get(key_of(client, own)) or self._admit(client, own, now)
                if session is not None:
                    session.send(datagram, now)
            if len(received) < AT_ONCE:
                return False
            if monotonic() > now + datagrams.TURN_SECONDS:
                break
        return True

    def reply(self, datagram: bytes, client: Peer, source: Ancillary) -> None:
        try:
            if source:
                sent = self.sock.sendmsg((datagram,), source, 0, client)
            else:
                sent = send_to(self.sock, datagram, client)
        except OSError as error:
            self.plan.count_drop(Drop.TOO_LARGE if error.errno == errno.EMSGSIZE else Drop.SEND_FAILED)
        else:
            add(self.plan.listener.bytes_out, 0, sent)

    def header_for(self, client: Peer, own: bytes) -> bytes:
        if not self.plan.pool.reports_clients:
            return b""
        asked = str(ip_address(own)) if own else self.address[0]
        return header_for("v2", ConnectionEnds(client[0], client[1], asked, self.address[1]), udp=True)

    def would_get(self, connected: socket.SocketType, backend: Address) -> bool:
        """Whether a backend is this port, so that a datagram would circle forever. A name can resolve to it."""
        if backend.port != self.address[1] or connected.family != self.sock.family:
            return False
        host = connected.getpeername()[0]
        is_local = host == connected.getsockname()[0] or ip_address(host).is_loopback
        if not (is_local if self._is_wildcard else host == self.address[0]):
            return False
        if not self._has_warned:
            self._has_warned = True
            log.error(events.UDP_LOOP, listener=self.plan.listener.name, address=str(backend))
        return True

    def inherit_drops(self, drops: int) -> None:
        """Go on where the previous reader has stopped counting."""
        self.drops = drops

    def count_kernel_drops(self) -> None:
        before, self.drops = self.drops, datagrams.kernel_drops(self.sock)
        if self.drops != before:
            self.plan.count_drop(Drop.RECEIVE_BUFFER_FULL, (self.drops - before) % 2**32)

    # The table.

    def admits(self, client: str) -> bool:
        restrictions = self.server.restrictions
        return self.plan.admits(client) and (restrictions is None or not restrictions.is_blocked(client))

    def _admit(self, client: Peer, own: bytes, now: float) -> Session | None:
        plan = self.plan
        if not self.admits(client[0]):
            plan.count_drop(Drop.DENIED)
        elif plan.listener.connection_limits and not self.server.may_open(plan.listener, client[0], now):
            plan.count_drop(Drop.RATE_LIMIT)
        elif self.make_room(None, now):
            if not plan.has_queries:
                return self.add(Session(self, key_of(client, own), client, own, now))
            self._queries += 1
            return self.add(Query(self, self._queries, client, own, now))
        return None

    def add(self, session: Session) -> Session:
        self.sessions[session.key] = session
        self._unanswered[session] = None
        self.plan.gauge[0] += 1
        return session

    def protect(self, session: Session) -> None:
        """Keep a session that has an answer from eviction."""
        self._unanswered.pop(session, None)

    def remove(self, session: Session) -> None:
        del self.sessions[session.key]
        self._unanswered.pop(session, None)
        self.plan.gauge[0] -= 1

    def make_room(self, needed_by: Session | None, now: float) -> bool:
        """Evict a session if no further socket is allowed. If that is impossible, count a drop and return False.

        UDP gets at most half of the descriptors, so that the worker can still accept connections.
        """
        server, plan = self.server, self.plan
        is_full = server.connections.total(plan.listener.column) >= plan.max_sessions
        if not is_full and len(self._poller) < server.connection_budget:
            return True
        if needed_by is not None and not needed_by.opened:  # `_admit` has just made room
            return True
        for oldest in self._unanswered:
            if oldest is not needed_by:
                oldest.end(SESSION_EVICTED, now)
                return True
        plan.count_drop(Drop.SESSIONS_FULL if is_full else Drop.NO_SOCKET)
        return False

    def socket_for(self, backend: Address) -> socket.SocketType:
        return self._poller.socket_for(backend.host)

    def watch(self, attempt: UdpAttempt) -> None:
        self._poller.add(attempt.sock.fileno(), attempt)
        self._count_sockets(1)

    def release(self, attempt: UdpAttempt, *, is_reusable: bool) -> None:
        self._poller.release(attempt.sock, is_reusable=is_reusable)
        self._count_sockets(-1)

    def _count_sockets(self, more: int) -> None:
        self._sockets += more
        self.server.connections.own[self.plan.listener.column] += more


def key_of(client: object, own: bytes) -> object:
    return (client, own) if own else client
