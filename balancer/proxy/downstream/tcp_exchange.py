"""A TCP connection of a client, on its way to a backend. It is for TCP what `Exchange` is for HTTP, and uses the same
routes, gates, pools, attempts, queues, retries, tunnels, logs and metrics.

1. `start` gets the route for the server name that the client sent, and passes its gates.
2. `TcpAttempt` chooses a backend and connects to it. Until this succeeds, another backend can be tried, because nothing
   was sent.
3. `connected` opens the tunnel between client and backend, and counts the connection.
4. `ended` logs.
"""

from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.errors import (
    NO_ROUTE,
    RESET_BY_BACKEND,
    RESET_BY_CLIENT,
    TUNNEL_CLOSED,
    UPSTREAM_RESET,
    Outcome,
    ProtocolError,
)
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange import local_replies
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.gate_passage import pass_gates
from balancer.proxy.exchange.tunnel import TcpTunnel
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.connections import ConnectError
from balancer.proxy.upstream.tcp_upstream import TcpUpstream

if TYPE_CHECKING:
    from balancer.balancing.backend import BackendState
    from balancer.proxy.downstream.tcp_connection import TcpConnection
    from balancer.proxy.exchange.client_side import ClientSide
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.proxy.plans.snapshot import RoutePlan
    from balancer.proxy.upstream.connections import BackendConnections
    from balancer.proxy.worker_context import WorkerContext

CARRIED: Final = 101  # the status after a backend has accepted the connection; WebSockets have the same status
# The retry code requires a payload that is not empty. TCP attempts use this placeholder, which is never sent.
_RETRIABLE: Final = b"-"


def head_for(server_name: str) -> RequestHead:
    """Return a `RequestHead` with the server name, because logs, gates and strategies need a head."""
    name = server_name.encode("ascii")
    return RequestHead(b"TCP\r\n\r\n", 3, b"TCP", name or b"-", -1, host_field=name, host=name)


UNNAMED: Final = head_for("")


class TcpAttempt(Attempt):
    """The attempt to connect to a backend. `broken` means that the backend did not end the connection with a FIN."""

    __slots__ = ("_exchange", "broken")

    def __init__(self, exchange: "TcpExchange", server: "WorkerContext") -> None:
        super().__init__(exchange, server)
        self._exchange = exchange
        self.broken = False

    def _numbered(self, payload: bytes) -> bytes:
        return payload

    @property
    def repeatable(self) -> bool:
        """Whether another backend can be tried. Nothing is sent before there is a tunnel."""
        return True

    def _start(self, backend: "BackendState", now: float, fresh: bool = False) -> None:
        super()._start(backend, now, fresh=True)  # idle connections are only for HTTP

    async def _connect_and_send(self, backend: "BackendState") -> None:
        connections: BackendConnections = backend.connections
        try:
            upstream = await connections.connect(
                self._exchange, self.timeouts.connect, self.timeouts.attempt, TcpUpstream
            )
        except ConnectError as error:
            self._task = None
            self._exchange.fail(error.outcome, str(error))
            return
        assert isinstance(upstream, TcpUpstream)
        self._task = None
        now = monotonic()
        self.connect_s = now - self.started
        if upstream.closed:
            connections.released()
            self._exchange.fail(UPSTREAM_RESET, "the backend closed the connection right after it was opened")
            return
        self.upstream = upstream
        self.accepted(now)
        self._exchange.connected(upstream)

    def lost(self) -> None:
        self.broken = isinstance(self.upstream, TcpUpstream) and self.upstream.broken
        super().lost()

    def reset(self) -> None:
        if isinstance(self.upstream, TcpUpstream):
            self.upstream.reset()

    def end_connection(self, outcome: Outcome, first_out: float, now: float) -> None:
        """End the tunnel. `first_out` is the time when the backend's first byte arrived, or 0."""
        first_byte = first_out - self.started if first_out else -1.0
        self.end_tunnel(outcome, now)
        self.first_byte_s = first_byte  # for the log; strategies use the time to connect


class TcpExchange(Exchange):
    __slots__ = ("_client",)

    def __init__(self, client: "TcpConnection", server: "WorkerContext") -> None:
        # `client` has everything that an exchange needs, except the parts for HTTP.
        super().__init__(cast("ClientSide", client), server)
        self._client = client
        self.attempt = TcpAttempt(self, server)
        self.head = UNNAMED
        self.outcome = TUNNEL_CLOSED
        self.request_id = server.next_request_id()
        self.started = monotonic()

    def _connection(self) -> TcpAttempt:
        attempt = self.attempt
        assert isinstance(attempt, TcpAttempt)
        return attempt

    # Step 1: from the client to a pool.

    def name(self, server_name: str) -> RequestHead:
        """Record the server name that the client sent. Return a request head with this name, for routing."""
        if server_name:
            self.head = head_for(server_name)
        return self.head

    def start(self, route: "RoutePlan | None") -> None:
        """Use `route`. None means that there is no pool for this client."""
        if route is None:
            self.reply(NO_ROUTE)
            return
        self.route = route
        if pass_gates(self, route):
            self.act()

    def act(self, begun: bytes | None = None) -> None:
        assert self.route is not None
        destination = self.destination = self.route.destination
        assert destination is not None
        unavailable = self.attempt.first(destination, _RETRIABLE, monotonic())
        if unavailable is not None:
            self.reply(unavailable)

    def refusal(self, outcome: Outcome, fields: bytes = b"") -> "LocalReply":
        """Return the answer of a gate. Only its outcome is used, because the client may not speak HTTP."""
        return local_replies.for_outcome(outcome, None, None, fields)

    def reply_at_once(self, reply: "LocalReply | ReadyFile") -> None:
        """Called when a gate has refused the client."""
        self.reply(reply.outcome)

    def refuse(self, error: ProtocolError) -> None:
        """Called when a gate has raised `error`."""
        self.reply(error.outcome)

    # Steps 2 and 3: from a pool to a backend.

    def connected(self, upstream: TcpUpstream) -> None:
        """Called when a backend has accepted the connection."""
        assert self.destination is not None
        self.status = CARRIED
        self.count_stream(monotonic())
        idle = self.destination.pool.tunnel_idle
        tunnel = self.tunnel = TcpTunnel(self.downstream, upstream, idle, self.ended)
        from_client, client_ended = self._client.tunnel_opened()
        tunnel.begin(from_client, upstream.carry(self))
        if client_ended:
            tunnel.client_ended()
        upstream.repeat_end()

    # Step 4: the ways to end.

    def upstream_lost(self) -> None:
        """Called when the backend has closed or reset the connection."""
        self.attempt.lost()
        if self._connection().broken:
            # Servers often close without reading a client's last bytes, such as the end of TLS. That is no failure.
            self.ended(TUNNEL_CLOSED if self.tunnel is not None and self.tunnel.is_ending else RESET_BY_BACKEND)
            self._client.reset()
        elif self.tunnel is not None:
            self.tunnel.end(TUNNEL_CLOSED)

    def client_lost(self, *, broken: bool, outcome: Outcome | None = None) -> None:
        """Called when the client has closed the connection. `broken` means that it did not end with a FIN."""
        if broken and self.tunnel is not None:
            self._connection().reset()
            self.ended(RESET_BY_CLIENT)
        else:
            self.cancel(outcome)

    def reply(self, outcome: Outcome) -> None:
        """Reset the connection, because no backend accepts it. To the client, this looks like a closed port."""
        self.ended(outcome)
        self.downstream.abort()

    def ended(self, outcome: Outcome) -> None:
        now = monotonic()
        self.tunnel = None
        if self.status:
            self._connection().end_connection(outcome, self._client.first_out, now)
        else:
            self.attempt.end(outcome, 0, now)
        self.outcome = outcome
        self._client.before_report()
        self._finish(now)
