"""Counts ended exchanges, writes them to the access log, and passes unusual ones to the recorder. Hot path."""

from typing import TYPE_CHECKING, Final

from balancer import errors
from balancer.balancing.backend import BackendState
from balancer.balancing.overload.long_pages import asks_for_events
from balancer.clock import wall
from balancer.errors import Outcome
from balancer.protocols import grpc
from balancer.proxy.exchange.logged_refusal import LoggedRefusal
from balancer.routing.values import RequestValues
from balancer.telemetry import metrics
from balancer.telemetry.access_line import ENDINGS, format_line, with_protocol
from balancer.telemetry.cells import add, count_status, observe
from balancer.telemetry.chosen_log import ChosenLog
from balancer.telemetry.failures import error_reason, request_failed
from balancer.telemetry.logged_request import PROTOCOLS, LoggedRequest
from balancer.telemetry.registry import Registry
from balancer.telemetry.request_record import SLOW, Trace
from balancer.telemetry.status_codes import code_of

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.proxy.exchange.route_plan import RoutePlan
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.proxy.worker_context import WorkerContext

# Local copies, because compiled code looks up the names of interpreted modules at each use.
COMPLETED: Final = errors.COMPLETED
_SLOW: Final[float] = SLOW
_format_line: Final = format_line
_COMPLETED_ENDING: Final = ENDINGS[COMPLETED.reason]
_GRPC_FIELDS: Final = tuple([b',"grpc_status":%d}\n' % status for status in range(len(grpc.NAMES))])

_GIVES_UP_AFTER: Final = 0.5  # seconds; a client that leaves sooner has changed its mind, as in a search while typing
_BODY_HANGS_AFTER: Final = 3.0  # seconds after the head; by then, `long_responses` has recognised a stream


def count_request(exchange: Exchange, seconds: float) -> None:
    """Count a request by its status, and add `seconds` to the durations of its route."""
    route = exchange.route
    if route is not None:
        observe(route.duration, seconds)
        if not route.mark.is_set:
            route.mark.touch(exchange.server.touched_routes)
    cached = exchange.cached
    if cached is not None:
        add(cached.requests, 0)
    status = exchange.status
    count_status(_plan_of(exchange).requests, status)
    responses = None
    if route is not None:
        responses = route.ok_responses if status == 200 else route.responses.get(status)
    if responses is None:
        _count_first_response(exchange, status)
    else:
        add(responses, 0)


def _count_first_response(exchange: Exchange, status: int) -> None:
    if not status or exchange.head.minor < 0:  # a TCP connection has no status
        return
    route = exchange.route
    responses = exchange.server.registry.cells(metrics.RESPONSES, "-" if route is None else route.name, code_of(status))
    add(responses, 0)
    if route is not None:
        route.keep_counter(status, responses)


def _client_of(exchange: Exchange) -> bytes:
    """Return the client's address for a log. Behind a trusted proxy, it is the address that this proxy names."""
    downstream = exchange.downstream
    if not downstream.trusted:
        return downstream.peer_bytes
    return downstream.view(exchange.head).address.encode("ascii") or b"unix"


def _plan_of(exchange: Exchange) -> Destination | RoutePlan | ListenerPlan:
    route, destination = exchange.route, exchange.destination
    if route is None:
        return exchange.downstream.listener
    return route if destination is None else destination


def report(exchange: Exchange, seconds: float) -> None:
    """Count an exchange that ended, and log it. Its `status` is 0 if the client got no response."""
    downstream = exchange.downstream
    status = exchange.status
    outcome = exchange.outcome
    attempt = exchange.attempt
    if exchange.head_s < 0.0:
        count_request(exchange, seconds)
    elif exchange.route is not None:  # a long response is already counted, but its failure or status of gRPC is not
        exchange.route.mark.touch(exchange.server.touched_routes)
    if outcome is not COMPLETED:
        count_termination(exchange.server.registry, downstream.listener.name, outcome)
        if request_failed(outcome, status):
            _count_failure(exchange)
        elif _has_waited_in_vain(exchange, seconds):
            _count_given_up(exchange, seconds)
        exchange.server.recorder.add(exchange, seconds)
    elif status >= 400 or seconds >= _SLOW or exchange.journal is not None:
        if status >= 500:
            _count_failure(exchange)
        exchange.server.recorder.add(exchange, seconds)
    call = exchange.call
    if call is not None and call.status >= 0:
        _count_call(exchange, call.status)
        status = status and 200
    access_log = exchange.server.access_log
    if access_log is None:
        return
    if not status and outcome.status == 499:
        status = 499
    log_head = _plan_of(exchange).log_head
    if log_head is None:
        chosen = (exchange.route or downstream.listener).chosen_log
        if chosen is not None:  # otherwise this log is off
            append_chosen(exchange.server, chosen, _LoggedExchange(exchange, chosen, status, seconds))
        return
    head = exchange.head
    line = _format_line(
        wall(),
        exchange.request_id,
        _client_of(exchange),
        log_head,
        attempt.backend.log_name if attempt.number and attempt.backend is not None else b"-",
        attempt.number,
        head.method,
        head.received_target or head.target,
        status,
        _COMPLETED_ENDING if outcome is COMPLETED else ENDINGS[outcome.reason],
        downstream.bytes_in,
        downstream.bytes_out,
        attempt.connect_s,
        attempt.first_byte_s,
        seconds,
    )
    cached = exchange.cached
    if cached is not None:
        line = line[:-2] + cached.field
    if call is not None and call.status >= 0:
        line = line[:-2] + _GRPC_FIELDS[call.status]
    access_log.append(with_protocol(line, head.minor) if head.minor >= 2 else line)


def _count_call(exchange: Exchange, status: int) -> None:
    route = "-" if exchange.route is None else exchange.route.name
    pool = "-" if exchange.destination is None else exchange.destination.pool.name
    exchange.server.registry.cells(metrics.GRPC_CALLS, route, pool, grpc.NAMES[status])[0] += 1


def _count_failure(exchange: Exchange) -> None:
    registry, destination = exchange.server.registry, exchange.destination
    route = "-" if exchange.route is None else exchange.route.name
    pool = "-" if destination is None else destination.pool.name
    reason = error_reason(exchange.outcome, exchange.status, attempted=exchange.attempt.number > 0)
    count_failure(registry, exchange.downstream.listener.name, route, pool, reason)


def count_failure(registry: Registry, listener: str, route: str, pool: str, reason: str) -> None:
    """`reason` is the result of `error_reason`."""
    registry.cells(metrics.FAILED_REQUESTS, listener, route, pool)[0] += 1
    if reason:
        registry.cells(metrics.REQUEST_ERRORS, route, pool, reason)[0] += 1
        registry.cells(metrics.UNSERVED_REQUESTS, route, pool, metrics.ERROR)[0] += 1


def _has_waited_in_vain(exchange: Exchange, seconds: float) -> bool:
    outcome = exchange.outcome
    if outcome is errors.CLIENT_GONE or outcome is errors.CLIENT_GONE_IN_QUEUE:
        return not exchange.status and seconds >= _GIVES_UP_AFTER
    is_stream = exchange.head_s >= 0.0 or exchange.call is not None
    if outcome is not errors.CLIENT_GONE_IN_RESPONSE or is_stream or not exchange.attempt.number:
        return False
    return seconds - exchange.attempt.first_byte_s >= _BODY_HANGS_AFTER


def _count_given_up(exchange: Exchange, seconds: float) -> None:
    route = exchange.route
    head = exchange.head
    if route is None or asks_for_events(head.raw):
        return
    pool = None if exchange.destination is None else exchange.destination.pool
    since = exchange.started
    if pool is not None and pool.state.limiter.was_overtaken_poll(head.method, head.target, since, since + seconds):
        return
    pool_name = "-" if pool is None else pool.name
    exchange.server.registry.cells(metrics.UNSERVED_REQUESTS, route.name, pool_name, metrics.GAVE_UP)[0] += 1


def count_termination(registry: Registry, listener: str, outcome: Outcome) -> None:
    """Count an exchange or connection that did not end normally."""
    registry.cells(metrics.TERMINATIONS, listener, outcome.source, outcome.phase, outcome.reason)[0] += 1


def report_refusal(
    server: WorkerContext,
    listener: ListenerPlan,
    client: bytes,
    outcome: Outcome,
    *,
    request: tuple[bytes, bytes],
    out: bytes,
    seconds: float,
) -> None:
    """Count and log a refusal without an exchange: an invalid request, or a client over a limit.

    `request` is the method and the target, each b"-" if it cannot be read. `out` is the whole response.
    """
    listener.requests[outcome.status // 100] += 1
    add(server.registry.cells(metrics.RESPONSES, "-", code_of(outcome.status)), 0)
    listener.bytes_out[0] += len(out)
    count_termination(server.registry, listener.name, outcome)
    if request_failed(outcome, outcome.status):
        error = error_reason(outcome, outcome.status, attempted=False)
        count_failure(server.registry, listener.name, "-", "-", error)
    if server.access_log is None:
        return
    if listener.log_head is None:
        chosen = listener.chosen_log
        if chosen is not None:  # otherwise this log is off
            logged = LoggedRefusal(chosen, client, outcome, request=request, out=out, seconds=seconds)
            append_chosen(server, chosen, logged)
        return
    server.access_log.append(
        format_line(
            wall(),
            b"-",
            client,
            listener.log_head,
            b"-",
            0,
            *request,
            outcome.status,
            ENDINGS[outcome.reason],
            0,
            len(out),
            -1.0,
            -1.0,
            seconds,
        )
    )


# ---- logs that differ from the usual one


class _LoggedExchange(LoggedRequest):
    def __init__(self, exchange: Exchange, chosen: ChosenLog, status: int, seconds: float) -> None:
        head = exchange.head
        call = exchange.call
        self._exchange = exchange
        self.now = wall()
        self.request_id = exchange.request_id
        self.listener = chosen.listener
        self.route = chosen.route
        self.method = head.method
        self.target = head.received_target or head.target
        self.protocol = PROTOCOLS[head.minor]
        self.status = status
        self.outcome = exchange.outcome
        self.total = seconds
        self.head = head
        self.grpc_status = -1 if call is None else call.status

    def client(self) -> bytes:
        return _client_of(self._exchange)

    def bytes_in(self) -> int:
        return self._exchange.downstream.bytes_in

    def bytes_out(self) -> int:
        return self._exchange.downstream.bytes_out

    def body_bytes_out(self) -> int:
        downstream = self._exchange.downstream
        # The head of a 101 response is not measured, because it counts as tunnel data. TCP also has this status.
        if self.status == 101:
            return downstream.bytes_out
        if not self._exchange.status:
            return 0
        # If a compressed response was never sent, `head_out` is left over from an earlier response.
        return max(downstream.bytes_out - downstream.head_out, 0)

    def pool(self) -> bytes:
        destination = self._exchange.destination
        return b"-" if destination is None else destination.pool.name.encode("utf-8")

    def backend(self) -> BackendState | None:
        attempt = self._exchange.attempt
        return attempt.backend if attempt.number else None

    def attempts(self) -> int:
        return self._exchange.attempt.number

    def connect(self) -> float:
        return self._exchange.attempt.connect_s

    def first_byte(self) -> float:
        return self._exchange.attempt.first_byte_s

    def last_attempt(self) -> float:
        return -1.0 if self.backend() is None else self._exchange.attempt.latency

    def queued(self) -> float:
        journal = self._exchange.journal
        return 0.0 if journal is None else journal.queued

    def cache(self) -> bytes:
        cached = self._exchange.cached
        return b"-" if cached is None else cached.word

    def user(self) -> bytes | None:
        return self._exchange.admission.user

    def trace(self) -> Trace | None:
        journal = self._exchange.journal
        return None if journal is None else journal.trace

    def values(self) -> RequestValues | None:
        return self._exchange.values()


def append_chosen(server: WorkerContext, chosen: ChosenLog, logged: LoggedRequest) -> None:
    """Write a line, unless the settings of the log exclude this request."""
    line = chosen.line(logged)
    if not line:
        return
    log = server.access_log
    if log is not None and chosen.path is not None:
        log = log.others.get(chosen.path)
    if log is None:  # a reload removed this log, and it was already closed
        server.registry.cells(metrics.ACCESS_LOG_DROPPED)[0] += 1
    else:
        log.append(line)
