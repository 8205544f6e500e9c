"""Accepts or refuses the client connections of one worker, and counts them for the limits."""

import asyncio
import math
import resource
from collections.abc import Callable
from operator import call, methodcaller
from typing import TYPE_CHECKING, Any, Final

from balancer.balancing.backend import LoadTable
from balancer.clock import monotonic
from balancer.errors import CLIENT_CONNECTIONS, CONNECTION_RATE, CONNECTIONS, Outcome
from balancer.protocols.http2.session import COMPACT_EVERY
from balancer.proxy.downstream.busiest_clients import BusiestClients
from balancer.proxy.downstream.client_connection import ClientConnection
from balancer.proxy.downstream.client_connections import ClientConnections
from balancer.proxy.downstream.floods import Floods
from balancer.proxy.downstream.idle_connections import IdleConnections
from balancer.proxy.downstream.request_turns import RequestTurns
from balancer.proxy.downstream.unread_responses import UnreadResponses
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.proxy.plans.snapshot import Snapshot
from balancer.proxy.worker_context import WorkerContext
from balancer.telemetry import metrics
from balancer.telemetry.access_log import AccessLog
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.turns import Turns
from balancer.transport.sockets.connection_balancing import ConnectionBalancing
from balancer.transport.sockets.transports import transports
from balancer.transport.tls.handshake_queue import TlsHandshakeQueue

if TYPE_CHECKING:
    from random import Random

    from balancer.proxy.downstream.departed_client import DepartedClient
    from balancer.proxy.downstream.retired_generations import RetiredGenerations

# At most this many refused clients keep their connection until they have read the answer. These connections use
# reserved file descriptors.
REFUSED_LINGERING: Final = 128
# If fewer descriptors than this are free, new clients are refused. If no descriptor were free, new clients could get
# no answer, and we could not count them. If the descriptor limit is low, a quarter of the limit is kept free instead.
FREE_DESCRIPTORS: Final = 128
RESERVE: Final = 16  # idle connections close when less than 1/16 of the connection budget is free, as in nginx
# After HTTP/2 clients disconnect, the worker ends at most this many of their streams per turn of the event loop. Ending
# a stream takes up to 0.1 ms, because its connection to the backend closes, too. Many clients can leave at the same
# time, each with 100 streams.
LOST_STREAMS: Final = 4
SPARE_STREAMS: Final = 256  # at most this many stream objects are kept; each holds up to 8 KiB, mostly its last request


class ConnectionServer(WorkerContext):
    """The part of the worker's server that client connections use.

    `spare_exchanges` and `spare_streams` have objects that serve no request now. The next request of any connection
    uses them. Creating new objects for each request would cost 12 % more Python time. If each connection kept its own
    objects, an idle connection would need 50 % more memory.
    """

    retired: RetiredGenerations  # `ProxyServer` sets it

    def __init__(
        self,
        *,
        loads: LoadTable,
        connections: LoadTable,
        registry: Registry,
        access_log: AccessLog | None,
        connection_budget: int,
        rng: Random | None = None,
    ) -> None:
        """Column 0 of `connections` counts all client connections. Column n counts those of the n-th listener in the
        configuration file. `connection_budget` is the number of client connections for which this process has
        descriptors.
        """
        super().__init__(loads=loads, registry=registry, access_log=access_log, rng=rng)
        self.connections = connections
        self.connection_budget = connection_budget
        self.clients = ClientConnections(registry)
        self.floods = Floods(registry)
        self.busiest = BusiestClients(monotonic())
        self.idle = IdleConnections(self)
        self.transports = transports()
        self.hellos = TlsHandshakeQueue()
        self.request_turns = RequestTurns(self.loop)
        self.lost_connections: Turns[Any] = Turns(self.loop, methodcaller("lose_next"), LOST_STREAMS)
        self.compaction: Turns[Callable[[], bool]] = Turns(self.loop, call, 1, pause=COMPACT_EVERY)  # of HTTP/2
        self.unread_responses = UnreadResponses()
        self.unread_http3 = UnreadResponses()  # its extension has its own count
        self.last_accept = monotonic()
        self.downstreams: set[ClientConnection] = set()
        self.departed: set[DepartedClient] = set()
        self.spare_streams: list[Any] = []  # of the type `Http2Stream`, each with its exchange
        self.spare_exchanges: list[Exchange] = []  # unused exchange objects for HTTP/1.1
        self.handover: ConnectionBalancing | None = None  # set if there are other workers
        self._snapshot: Snapshot | None = None
        self._refused_open = 0
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._last_descriptor: float = (
            math.inf if limit == resource.RLIM_INFINITY else float(limit - min(FREE_DESCRIPTORS, limit // 4))
        )
        self._all_gone = asyncio.Event()

    @property
    def snapshot(self) -> Snapshot:
        """The generation that serves new exchanges."""
        assert self._snapshot is not None, "commit() comes before listen()"
        return self._snapshot

    def free_spares(self) -> None:
        """Clear the references that spare objects still hold from their last requests, for example to
        removed backends.
        """
        for stream in self.spare_streams:
            stream.free()
        self.spare_streams.clear()
        for exchange in self.spare_exchanges:
            exchange.free()
        self.spare_exchanges.clear()

    def admit(self, downstream: ClientConnection, now: float) -> Outcome | None:
        """Count a new client connection. Return None if it may be served, and otherwise the reason for its refusal."""
        self.last_accept = now
        plan = downstream.listener
        plan.gauge[0] += 1
        self.downstreams.add(downstream)
        limits = plan.limits
        count = self._take_place(downstream, "" if downstream.trusted else downstream.peer)
        # With TLS, the rate was checked before the handshake.
        if plan.connection_limits and plan.tls is None and not self.may_open(plan, downstream.peer, now):
            return self._rejected(downstream, "connection_rate", CONNECTION_RATE)
        most = limits.max_connections_per_client
        if most is not None and count > most and not self._replaces_abandoned(downstream):
            return self._rejected(downstream, "max_connections_per_client", CLIENT_CONNECTIONS)
        sock = downstream.transport.get_extra_info("socket")
        limit = "descriptors" if self.lacks_descriptors(plan, -1 if sock is None else sock.fileno()) else ""
        limit = limit or self._exceeded(plan)
        if limit:
            self.idle.report(limit, plan, refused=True)
            return self._rejected(downstream, limit, CONNECTIONS)
        return None

    def _replaces_abandoned(self, new: ClientConnection) -> bool:
        """Close a connection that the client of `new` may have left behind. Return whether there was one."""
        if new.listener.http3 is None:
            return False
        for other in self.clients.of_same_client(new):
            if isinstance(other, ClientConnection) and other.can_vanish and other.idle_since() != math.inf:
                self.dismiss(other)
                return True
        return False

    def lacks_descriptors(self, plan: ListenerPlan, descriptor: int, others: int = 0) -> bool:
        """Whether there are too few descriptors for a new client of `plan`. If necessary, idle connections are closed
        first.

        `descriptor` is the file descriptor of the new connection. The system always assigns the lowest free number, so
        all lower numbers are in use. `others` is the number of connections that `admit` has not counted yet.
        """
        own, budget = self.connections.own, self.connection_budget
        if own[0] + others <= budget - budget // RESERVE and descriptor < self._last_descriptor:
            return False
        made = self.idle.make_room("descriptors", plan)
        return own[0] + others > budget or (descriptor >= self._last_descriptor and not made)

    def _exceeded(self, plan: ListenerPlan) -> str:
        """Close idle connections if a configured limit is exceeded. Return the name of a limit that is still exceeded
        afterwards, or "".
        """
        connections = self.connections
        most = self.snapshot.config.max_connections
        if most is not None and connections.total(0) > most:
            self.idle.make_room("max_connections", plan)
            if connections.total(0) > most:
                return "max_connections"
        most = plan.limits.max_connections
        if most is not None and connections.total(plan.column) > most:
            self.idle.make_room("listener_max_connections", plan, of_listener=True)
            if connections.total(plan.column) > most:
                return "listener_max_connections"
        return ""

    def is_busy(self) -> bool:
        """Whether some clients have sent data and are still waiting for their TLS handshake to begin."""
        return self.hellos.busy

    def may_open(self, plan: ListenerPlan, peer: str, now: float) -> bool:
        """Count a new connection from `peer` for the rate limits of its listener. Return False if it must be refused.
        Connections of trusted proxies are not counted, because each can carry requests of many clients.
        """
        if plan.trusted_proxies.trusts_peer(peer):
            return True
        return self.rate_limits.admits(plan.connection_limits, plan.name, peer, now)

    def _rejected(self, downstream: ClientConnection, limit: str, outcome: Outcome) -> Outcome:
        self.registry.cells(metrics.LIMIT_REJECTIONS, limit)[0] += 1
        self._refused_open += 1
        self._leave_place(downstream)  # a refused client that still reads its answer must not count for the limits
        return outcome

    def dismiss(self, downstream: ClientConnection) -> None:
        """Close an idle connection, and stop counting it at once."""
        self._leave_place(downstream)
        self._refused_open += 1
        downstream.give_way(linger=self.may_linger())

    def may_linger(self, uncounted: int = 0) -> bool:
        """Whether one more refused client may stay connected until it has read the refusal."""
        return self._refused_open + uncounted <= REFUSED_LINGERING

    def released(self, downstream: ClientConnection) -> None:
        if downstream.logins is not None:
            downstream.logins.close()
        downstream.free_exchange()
        downstream.listener.gauge[0] -= 1
        self.downstreams.discard(downstream)
        uncounted = downstream.requests - downstream.requests_seen
        self.busiest.closed.append((downstream.listener.name, downstream.forwarder.client, uncounted))
        if downstream.refused:
            self._refused_open -= 1
        else:
            self._leave_place(downstream)
        if not self.downstreams:
            self._all_gone.set()

    def replace(self, old: ClientConnection, new: ClientConnection) -> None:
        """Replace the object `old` of a connection by `new`, because the client speaks another protocol."""
        self.downstreams.remove(old)
        self.downstreams.add(new)
        if old.counted_for is not None:
            client = old.counted_for[1]
            self.clients.leave(old)
            self.clients.enter(new, client)
        self.wheel.forget(old)

    def move(self, downstream: ClientConnection, plan: ListenerPlan) -> None:
        """Let a client connection use another plan of its listener, even if this exceeds a limit of the new plan."""
        counted_for = downstream.counted_for
        if not downstream.refused:
            self._leave_place(downstream)
        downstream.listener.gauge[0] -= 1
        downstream.use(plan)
        plan.gauge[0] += 1
        if downstream.refused:
            return
        client = "" if downstream.trusted else downstream.peer
        if downstream.trusted and counted_for is not None and downstream.in_tunnel:
            client = counted_for[1]  # the tunnel belongs to one client of the trusted proxy
        self._take_place(downstream, client)

    def _take_place(self, downstream: ClientConnection, client: str) -> int:
        """Count a connection towards the limits. Return the result of `ClientConnections.enter`."""
        own = self.connections.own
        own[0] += 1
        own[downstream.listener.column] += 1
        return self.clients.enter(downstream, client)

    def _leave_place(self, downstream: ClientConnection) -> None:
        own = self.connections.own
        own[0] -= 1
        own[downstream.listener.column] -= 1
        self.clients.leave(downstream)
