"""What a request of HTTP and a connection of TCP have in common: a client, a route, its gates, and a report at the end.

Invariant: each request either reaches the action of its route or gets one refusal. If a gate raises an exception, the
request is refused.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from balancer.clock import monotonic
from balancer.errors import (
    CLIENT_GONE,
    CLIENT_GONE_IN_QUEUE,
    CLIENT_GONE_IN_REQUEST,
    CLIENT_GONE_IN_RESPONSE,
    COMPLETED,
    DEADLINE_EXCEEDED,
    DEADLINE_IN_RESPONSE,
    INTERNAL_ERROR,
    TUNNEL_CLOSED,
    Outcome,
    ProtocolError,
)
from balancer.protocols import grpc
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.exchange.report import count_request, report
from balancer.proxy.exchange.tunnel import Tunnel
from balancer.proxy.upstream.accounting import TUNNEL
from balancer.proxy.upstream.connections.login_connections import LoginConnections
from balancer.proxy.upstream.dispatch import QUEUED
from balancer.proxy.upstream.requester import Requester
from balancer.routing.values import RequestValues
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.telemetry.request_record import LOGIN, RATE_LIMIT

if TYPE_CHECKING:
    from balancer.proxy.cache.results import Result
    from balancer.proxy.exchange.client_side import ClientSide
    from balancer.proxy.exchange.route_plan import Decided, RoutePlan
    from balancer.proxy.logins.identities import Identity
    from balancer.proxy.worker_context import WorkerContext
    from balancer.routing.edits import RouteEdits
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

log: Final = get_logger()
LINES_PER_MINUTE: Final = 5  # about broken gates; each line has a long traceback, and one is enough to find the bug
_unlogged: Final = LineLimit(LINES_PER_MINUTE)


class Wait(Protocol):
    """What an exchange waits for before an attempt: a task, a function, or the cache."""

    def cancel(self) -> object: ...


class BaseExchange(Requester):
    """The base of `Exchange` and `TcpExchange`.

    - `route` is None if no route matches.
    - `user` is the name of the logged-in user, and can be empty. It is None if no gate has accepted a login.
    - `identity` is what a token or a session has proved.
    - `decided` is None until the function of the route has let the request go on.
    - `cached` is what the cache of the route did with the request, or None if no cache has seen it.
    - `head_s` is the time until the head of a long response or a tunnel, which is already counted. Otherwise it is -1.
    """

    __slots__ = (
        "_changes",
        "_wait",
        "cached",
        "decided",
        "downstream",
        "head_s",
        "identity",
        "outcome",
        "route",
        "server",
        "tunnel",
        "user",
    )

    def __init__(self, downstream: "ClientSide", server: "WorkerContext") -> None:
        super().__init__(server.upstream)
        self.downstream = downstream
        self.server = server
        self.route: RoutePlan | None = None
        self.user: bytes | None = None
        self.identity: Identity | None = None
        self.decided: Decided | None = None
        self.cached: Result | None = None
        self.tunnel: Tunnel | None = None
        self.head_s = -1.0
        self.outcome = COMPLETED
        self._changes: tuple[Callable[[RouteEdits], RouteEdits], ...] = ()  # header changes that gates ask for
        self._wait: Wait | None = None

    # What depends on the protocol.

    def act(self, waited: bool = False) -> None:
        """Begin the action of the route. `waited` means that the request has waited at a gate."""
        raise NotImplementedError

    def before_waiting(self) -> None:
        """Prepare for a time without an attempt."""
        self.dispatch.clear()

    def refusal(self, outcome: Outcome, fields: bytes = b"") -> LocalReply:
        """Return our own response for `outcome`. `fields` are additional header fields, each ended by CRLF."""
        raise NotImplementedError

    def foreign_refusal(self, outcome: Outcome, status: int, lines: bytes, body: bytes) -> LocalReply:
        """Return the refusal of another server. `lines` are its field lines, each preceded by CRLF."""
        return self.refusal(outcome)

    def turn_away(self, refusal: LocalReply) -> None:
        """Answer a request that a gate has refused."""
        raise NotImplementedError

    def refuse(self, error: ProtocolError) -> None:
        """Answer an invalid request."""
        raise NotImplementedError

    # Gates.

    def pass_gates(self, route: "RoutePlan") -> bool:
        """Return True if the request has passed all gates at once. Otherwise it was refused, or it waits at a gate and
        `act` is called later. Raises ProtocolError.
        """
        return self._pass(route, 0, False)

    def _pass(self, route: "RoutePlan", first: int, waited: bool) -> bool:
        """Pass the gates from position `first` on."""
        gates = route.gates
        for position in range(first, len(gates)):
            try:
                verdict = gates[position].check(self)
            except ProtocolError:
                raise
            except Exception as error:  # noqa: BLE001 - otherwise the connection would close without a response
                verdict = self._gate_failed(error)
            if verdict is None:
                continue
            if isinstance(verdict, LocalReply):
                self.turn_away(verdict)
            else:
                if not waited:
                    self.before_waiting()
                if not first and route.timeout is not None:  # the timeout of the route also limits the gates
                    self.limit_time(route.timeout)
                self.open_journal().begin_wait(LOGIN if gates[position].checks_login else RATE_LIMIT, monotonic())
                self.prepare(self._await_gate(route, verdict, position + 1))
            return False
        return True

    async def _await_gate(
        self, route: "RoutePlan", verdict: Awaitable[LocalReply | None], position: int
    ) -> Callable[[], None]:
        try:
            refusal = await verdict
        except ProtocolError as error:
            return partial(self.refuse, error)
        except Exception as error:  # noqa: BLE001 - otherwise the client would wait for ever
            refusal = self._gate_failed(error)
        if refusal is not None:
            return partial(self.turn_away, refusal)
        return partial(self._pass_rest, route, position)

    def _pass_rest(self, route: "RoutePlan", position: int) -> None:
        self.open_journal().end_wait(monotonic())
        if self._pass(route, position, True):
            self.stop_timers()  # the action of the route starts its own timeouts
            self.act(True)

    def _gate_failed(self, error: Exception) -> LocalReply:
        unlogged = _unlogged.admit(repr(error)[:200], monotonic())
        if unlogged is not None:
            log.error(
                events.REQUEST_FAILED, request_id=self.request_id.decode("ascii"), unlogged=unlogged, exc_info=error
            )
        return self.refusal(INTERNAL_ERROR)

    def client_address(self) -> str:
        """Return the address of the client, as trusted proxies report it."""
        downstream = self.downstream
        return downstream.view(self.head).address if downstream.trusted else downstream.peer

    def log_in(self, user: bytes, identity: "Identity | None" = None) -> None:
        """The user of a token stays if a later login names none."""
        self.identity = identity = identity or self.identity
        self.user = user if user or identity is None else identity.user

    def change_fields(self, change: "Callable[[RouteEdits], RouteEdits]") -> None:
        """Register `change`, which adds header changes. It runs after the request has passed all gates."""
        self._changes = (*self._changes, change)

    # Waiting without an attempt.

    def prepare(self, step: Awaitable[Callable[[], None]]) -> None:
        """Wait for `step`, for example until a file was read, and then call the function that it returns. Meanwhile no
        more of the request is read.
        """
        if self.uploading:
            self.downstream.pause_reading()
        task: asyncio.Task[None] = self.server.loop.create_task(self._prepare(step))
        self._wait = task

    async def _prepare(self, step: Awaitable[Callable[[], None]]) -> None:
        self.resume(await step)

    def resume(self, then: Callable[[], None]) -> None:
        """End the wait, and go on with `then`."""
        self._wait = None
        try:
            then()
        except ProtocolError as error:
            self.refuse(error)
        except Exception:  # otherwise, nothing would end the request
            self.cancel()
            self.downstream.abort()
            raise

    def wait_for(self, wait: Wait) -> None:
        self._wait = wait

    def stop_waiting(self) -> None:
        wait, self._wait = self._wait, None
        if wait is not None:
            wait.cancel()

    def will_resume(self) -> bool:
        """Whether the exchange has paused reading from the client, and will resume it later."""
        return self._wait is not None or self.dispatch.will_resume()

    def is_stream(self) -> bool:
        """Whether the request is a call of gRPC or a stream of Connect, which may be silent and last for days."""
        route = self.route
        return self.call is not None or (
            route is not None and route.carries_calls and grpc.is_connect_stream(self.head)
        )

    # What attempts need to know: see `Requester`.

    def values(self) -> RequestValues:
        head, route = self.head, self.route
        self.request_id = self.request_id or self.server.next_request_id()
        downstream = self.downstream
        return RequestValues(
            head,
            downstream.view(head),
            self.request_id,
            downstream,
            tables=downstream.listener.lookup_tables,
            capture=None if route is None else route.capture,
            user=self.user,
            claims=None if self.identity is None else self.identity.claims,
            decided=self.function_values(),
        )

    def function_values(self) -> dict[str, bytes] | None:
        return None if self.decided is None else self.decided.values

    def is_gone(self) -> bool:
        return self.downstream.closed

    def pause_upload(self) -> None:
        self.downstream.pause_reading()

    def resume_upload(self) -> None:
        self.downstream.resume_reading()

    def connection_id(self) -> int:
        return self.downstream.connection_id

    def logins(self) -> LoginConnections | None:
        return self.downstream.logins

    def begin_login(self) -> LoginConnections:
        return self.downstream.begin_login(self.head)

    def client_ends(self) -> "ConnectionEnds | None":
        return self.downstream.ends_for(self.head)

    def socket_ends(self) -> tuple[str, str]:
        return self.downstream.ends

    def splice_target(self) -> asyncio.Transport | None:
        return self.downstream.splice_target()

    def on_spliced(self, size: int) -> None:
        self.downstream.count_out(size)

    def bytes_passed_on(self) -> int:
        return self.downstream.bytes_out

    def count_long(self, answered_at: float) -> None:
        self.head_s = answered_at - self.started
        super().count_long(answered_at)
        count_request(self, self.head_s)

    # The end.

    def _open_tunnel(self, tunnel: Tunnel) -> None:
        now = monotonic()
        self.status = TUNNEL
        self.dispatch.accept(now)
        self.count_long(now)
        self.stop_timers()  # a tunnel has its own timeout
        self.tunnel = tunnel

    def fail(self, outcome: Outcome, detail: str = "") -> None:
        self.stop_waiting()
        super().fail(outcome, detail)

    def cancel(self, outcome: Outcome | None = None) -> None:
        """End without an answer, because the client is gone or reads nothing, or the process stops."""
        if self.tunnel is not None:
            self.tunnel.end(TUNNEL_CLOSED if outcome is None else outcome)
            return
        if outcome is None:
            outcome = self._outcome_of_leaving()
        self.stop_waiting()
        call, now = self.call, monotonic()
        if call is not None:
            if outcome.status == 499 and call.is_due(now):  # the client cancels before our own timer runs
                outcome = DEADLINE_IN_RESPONSE if self.status else DEADLINE_EXCEEDED
                self.dispatch.time_out(outcome, now)
            call.end_with(grpc.own_status(outcome, outcome.status))
        self.dispatch.give_up()
        self.ended(outcome)

    def _outcome_of_leaving(self) -> Outcome:
        if self.status:
            return CLIENT_GONE_IN_RESPONSE
        if self.dispatch.state == QUEUED:
            return CLIENT_GONE_IN_QUEUE
        return CLIENT_GONE_IN_REQUEST if self.uploading else CLIENT_GONE

    def ended(self, outcome: Outcome) -> None:
        """Finish a tunnel or a cancelled exchange. The client gets nothing more."""
        now = monotonic()
        self.tunnel = None
        if self.status == TUNNEL:
            self.dispatch.end_tunnel(outcome, now)
        else:
            self.attempt.end(outcome, self.status, now)
        self.outcome = outcome
        self._finish(now)

    def _finish(self, now: float) -> None:
        self.dispatch.forget()
        self.stop_timers()
        report(self, now - self.started)
