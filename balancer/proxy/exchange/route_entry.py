"""Finds the route of a request, and takes the request through the route's gates.

Invariant: a request either reaches the action of its route or gets one refusal, also if a gate raises an exception.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import CLIENT_BLOCKED, INTERNAL_ERROR, MAINTENANCE, ProtocolError
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.proxy_fields import URL_FIELDS
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.exchange.route_plan import RoutePlan
from balancer.routing.case_guards import closed_reading
from balancer.routing.condition import Request
from balancer.routing.cors import requested_method
from balancer.routing.guards import Guards, follows_reported_host
from balancer.routing.original_urls import drop_guarded_urls
from balancer.routing.path_guards import follow_reroutes
from balancer.routing.restrictions import Restrictions
from balancer.routing.values import RequestValues
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.telemetry.request_record import LOGIN, RATE_LIMIT

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.listener_plan import AnyTable, ListenerPlan

log: Final = get_logger()
_unlogged: Final = LineLimit(5)  # lines per minute about broken gates; one traceback is enough to find the bug


def find_route(exchange: Exchange, view: ClientView) -> RoutePlan | None:
    """Call this if the choice needs more than the request's head and the peer."""
    downstream = exchange.downstream
    head = exchange.head
    sites = downstream.listener.sites
    if downstream.logins is not None:
        downstream.logins.serve(view.address)
    table = downstream.listener.tables[view.scheme]
    route = table.find(exchange.values() if table.needs_values else head, view.address)
    if route is not None and view.authority != head.host_field and view.host != head.host:
        # A proxy reports another host, and the backend may believe either.
        other = route_for(exchange, head.with_host(view.host))
        guards = None if other is None else other.guards
        if other is not route and follows_reported_host(view.host, route.guards, guards, sites):
            route = other
    if route is not None and downstream.trusted:
        for name, _, _ in head.rare.forwarding:
            if name in URL_FIELDS:
                drop_guarded_urls(head, view.host, route.guards, partial(_guards_for, exchange), sites)
                break
    return route


def reroute(exchange: Exchange) -> RoutePlan | None:
    """Like `find_route`, but the request may take another reading of its path."""
    view = exchange.downstream.view(exchange.head)
    return follow_reroutes(exchange.head, partial(find_route, exchange, view))


def route_for(exchange: Exchange, reading: RequestHead) -> RoutePlan | None:
    """Return the route that the same client would get for another head."""
    view = exchange.downstream.view(exchange.head)
    table = exchange.downstream.listener.tables[view.scheme]
    return table.find(exchange.values().of_head(reading) if table.needs_values else reading, view.address)


def route_at(exchange: Exchange, listener: ListenerPlan) -> RoutePlan | None:
    """Return the route that the request would get from a newer plan of its listener, or None if that is unclear."""
    head = exchange.head
    view = exchange.downstream.view(head)
    table = listener.tables.get(view.scheme)
    if table is None:
        return None
    values = RequestValues(head, view, exchange.request_id, exchange.downstream, tables=listener.lookup_tables)
    try:
        return table.find(values if table.needs_values else head, view.address)
    except ProtocolError:
        return None


def _guards_for(exchange: Exchange, reading: RequestHead) -> Guards | None:
    route = route_for(exchange, reading)
    return None if route is None else route.guards


def try_restrict(exchange: Exchange) -> bool:
    """Refuse the request if its client is blocked, or its route is in maintenance."""
    restrictions = exchange.server.restrictions
    if restrictions is None:
        return False
    if restrictions.is_blocked(exchange.client_address()):
        exchange.reply_at_once(exchange.refusal(CLIENT_BLOCKED))
        return True
    route = exchange.route
    if route is None:
        return False
    closed = route.name if restrictions.is_in_maintenance(route.name) else _closed_reading(exchange, restrictions)
    if not closed:
        return False
    if route.answer is not None and requested_method(exchange.head):
        return False  # without its preflight, a page of another origin could not read the 503
    exchange.reply_at_once(exchange.refusal(MAINTENANCE, restrictions.maintenance_fields(closed, monotonic())))
    return True


def _closed_reading(exchange: Exchange, restrictions: Restrictions) -> str:
    """Return the route in maintenance that has another reading of the path, or "". Raises ProtocolError."""
    listener, route = exchange.downstream.listener, exchange.route
    if route is None or listener.carries_tcp or not exchange.head.tested_path:
        return ""
    spellings = listener.paths_in_maintenance(restrictions)
    if not spellings.is_used:
        return ""
    closed = spellings, restrictions.is_in_maintenance
    request = exchange.values()
    find = partial(_guards_in, listener.tables[request.view.scheme])
    return closed_reading(request, request.view.address, route.guards, closed, find)


def _guards_in(table: AnyTable, reading: Request, client: str) -> Guards | None:
    assert isinstance(reading, RequestValues)
    try:
        route = table.find(reading, client)
    except ProtocolError:  # the request itself has passed the guards of its readings
        return None
    return None if route is None else route.guards


def try_pass_gates(exchange: Exchange, route: RoutePlan, first: int = 0) -> bool:
    """Return True if the request has passed the gates from position `first` on. Otherwise it was refused, or it waits
    at a gate and `Exchange.act` is called later. Raises ProtocolError.
    """
    gates = route.gates
    for position in range(first, len(gates)):
        try:
            verdict = gates[position].check(exchange)
        except ProtocolError:
            raise
        except Exception as error:  # noqa: BLE001 - otherwise the connection would close without a response
            verdict = _report_broken_gate(exchange, error)
        if verdict is None:
            continue
        if isinstance(verdict, LocalReply):
            exchange.reply_at_once(verdict)
            return False
        exchange.take_first_content()
        if not first and route.timeout is not None:  # the timeout of the route also limits the gates
            exchange.limit_time(route.timeout)
        exchange.open_journal().begin_wait(LOGIN if gates[position].checks_login else RATE_LIMIT, monotonic())
        exchange.prepare(_await_gate(exchange, route, verdict, position + 1))
        return False
    return True


async def _await_gate(
    exchange: Exchange, route: RoutePlan, verdict: Awaitable[LocalReply | None], following: int
) -> Callable[[], None]:
    try:
        refusal = await verdict
    except ProtocolError as error:
        return partial(exchange.refuse, error)
    except Exception as error:  # noqa: BLE001 - otherwise the client would wait for ever
        refusal = _report_broken_gate(exchange, error)
    if refusal is not None:
        return partial(exchange.reply_at_once, refusal)
    return partial(pass_gates_and_act, exchange, route, following)


def pass_gates_and_act(exchange: Exchange, route: RoutePlan, first: int = 0) -> None:
    """Go on after a wait. Raises ProtocolError."""
    exchange.open_journal().end_wait(monotonic())
    if try_pass_gates(exchange, route, first):
        exchange.stop_timers()  # the action of the route starts its own timeouts
        exchange.act(monotonic())


def _report_broken_gate(exchange: Exchange, error: Exception) -> LocalReply:
    unlogged = _unlogged.admit(repr(error)[:200], monotonic())
    if unlogged is not None:
        request_id = exchange.request_id.decode("ascii")
        log.error(events.REQUEST_FAILED, request_id=request_id, unlogged=unlogged, exc_info=error)
    return exchange.refusal(INTERNAL_ERROR)
