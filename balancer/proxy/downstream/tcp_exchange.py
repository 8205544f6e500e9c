"""A TCP connection of a client, on its way to a backend. It is an exchange without messages, so it has the same
routes, gates, pools, attempts, queues, retries, tunnels, logs and metrics.

1. `start` gets the route for the server name that the client sent, and passes its gates.
2. The attempt chooses a backend and connects to it. Until this succeeds, another backend can be tried, because nothing
   was sent.
3. `on_tunnel` opens the tunnel between client and backend, and counts the connection.
4. `end` logs.
"""

from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import NO_ROUTE, RESET_BY_CLIENT, TUNNEL_CLOSED, Outcome, ProtocolError
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.exchange import local_replies
from balancer.proxy.exchange.exchange import AWAITING_HEAD, Exchange
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.exchange.route_entry import try_pass_gates, try_restrict
from balancer.proxy.exchange.tunnel import TcpTunnel
from balancer.proxy.upstream.request import tcp_request

if TYPE_CHECKING:
    from balancer.proxy.downstream.tcp_connection import TcpConnection
    from balancer.proxy.exchange.route_plan import RoutePlan
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.proxy.worker_context import WorkerContext


def head_for(server_name: str) -> RequestHead:
    """Return the server name in the form in which routes, gates and logs read a request. It has no fields."""
    name = server_name.encode("ascii")
    return RequestHead(b"", 0, b"TCP", name or b"-", -1, host_field=name, host=name)


UNNAMED: Final = head_for("")


class TcpExchange(Exchange):
    __slots__ = ("_client", "_picked_at")

    def __init__(self, client: TcpConnection, server: WorkerContext) -> None:
        super().__init__(client, server)
        self._client = client
        self._picked_at = 0.0
        self.head = UNNAMED
        self.outcome = TUNNEL_CLOSED
        self.request_id = server.next_request_id()
        self.started = monotonic()

    # Step 1: from the client to a pool.

    def name(self, server_name: str) -> RequestHead:
        """Record the server name that the client sent. Return a request head with this name, for routing."""
        if server_name:
            self.head = head_for(server_name)
        return self.head

    def start(self, route: RoutePlan | None) -> None:
        """Use `route`. None means that there is no pool for this client."""
        if route is None:
            self.reply(NO_ROUTE)
            return
        self.route = route
        if not try_restrict(self) and try_pass_gates(self, route):
            self.act(monotonic())

    def act(self, now: float) -> None:
        assert self.route is not None
        destination = self.destination = self.route.destination
        assert destination is not None
        self.state = AWAITING_HEAD
        self.dispatch.start(destination, tcp_request(self.head.target), now)

    def is_repeatable(self) -> bool:
        return True

    def may_overlap(self) -> bool:
        return True  # no backend gets data before its connection is chosen

    def refusal(self, outcome: Outcome, fields: bytes = b"") -> LocalReply:
        """Only the outcome of the result is used, because the client may not speak HTTP."""
        return local_replies.for_outcome(outcome, None, None, fields)

    def refuse(self, error: ProtocolError) -> None:
        self.reply(error.outcome)

    def send_reply(self, reply: LocalReply | ReadyFile) -> None:
        """Reset the connection, because no backend accepts it. To the client, this looks like a closed port."""
        self.end(reply.outcome)
        self._client.abort()

    # Step 3: the tunnel.

    def on_tunnel(self, head: ResponseHead | None, content: bytes) -> None:
        assert self.destination is not None
        client, self._picked_at = self._client, self.attempt.started
        tunnel = TcpTunnel(client, self.attempt, self.destination.pool.tunnel_idle, self.end)
        self._accept_tunnel(tunnel)
        tunnel.begin(client.tunnel_opened(), content)
        client.pass_on_early_end(tunnel)

    # Step 4: the ways to end.

    def client_lost(self, *, broken: bool, outcome: Outcome | None = None) -> None:
        """Called when the client has closed the connection. `broken` means that it did not end with a FIN."""
        if broken and isinstance(self.tunnel, TcpTunnel):
            self.tunnel.reset_backend()
            self.end(RESET_BY_CLIENT)
        else:
            self.cancel(outcome)

    def report_sent(self, completed_at: float) -> None:
        if self.status:  # the log has the time until the backend's first byte; strategies have used that to connect
            first_out = self._client.first_out
            self.attempt.set_first_byte(first_out - self._picked_at if first_out else -1.0)
        self._client.before_report()
        super().report_sent(completed_at)
