"""Explains a question: finds the listener, and follows TCP and UDP to their pool. `http_way` follows requests.

Invariant: nothing is sent, counted or read from a disk, and no object of a running daemon changes. So any thread can
explain a request.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from balancer.config import model
from balancer.config.model.tcp_routes import UNNAMED, for_tcp, passthrough_routes, tcp_routes
from balancer.diagnosis.explaining.backends import Running
from balancer.diagnosis.explaining.case import Case, RefusalError
from balancer.diagnosis.explaining.explanation import Action, Explanation
from balancer.diagnosis.explaining.gates import RouteGates
from balancer.diagnosis.explaining.http_way import HttpWay
from balancer.diagnosis.explaining.limits import client_limits, pool_limits, udp_limits
from balancer.diagnosis.explaining.listener_choice import choose_listener
from balancer.diagnosis.explaining.notes import listener_notes
from balancer.diagnosis.explaining.question import Asked, QuestionError
from balancer.diagnosis.explaining.route_search import RouteSearch
from balancer.errors import NO_ROUTE
from balancer.protocols.http1.client_view import ClientView
from balancer.proxy.downstream.tcp_exchange import head_for
from balancer.routing.values import RequestValues

_BY_MODE: Final = {
    "session": "the client keeps its backend and source port until it is idle",
    "query": "each is a query, which gets its own backend and ends with its answer",
    "datagram": "each is balanced by itself, and needs no answer",
}


def explain(config: model.Config, asked: Asked, running: Running | None = None) -> Explanation:
    """Return the explanation for a request. Raises QuestionError unless exactly one listener fits. O(routes).

    With `running`, the explanation is for the admin API, so it contains no secrets of the configuration.
    """
    listener, note = choose_listener(config.listeners, asked)
    if listener.udp is not None and asked.client == "":
        raise QuestionError("UDP does not arrive over a Unix socket; write the IP address of the client")
    case = Case(config, listener, asked, running)
    found = case.found
    # Only TLS has a server name, and clients never send an address as this name (RFC 6066 section 3).
    encrypted = asked.scheme in ("https", "tls") or listener.tls is not None
    name = asked.host if encrypted and asked.address is None else ""
    connection = case.values(head_for(name), ClientView(case.peer, b"http", name.encode("ascii")))
    passed = passthrough_routes(listener)
    if not listener.is_http:
        _follow_connection(case, connection, list(tcp_routes(listener).values()))
    elif RouteSearch(case.listener, passed, strict=False).find(connection) is not None:
        found.listener = msgspec.structs.replace(found.listener, protocol="passthrough")
        _follow_connection(case, connection, passed)
    elif asked.scheme in ("http", "https"):
        HttpWay(case).follow()
    else:
        raise QuestionError(f"the listener {listener.name} reads HTTP for this host; write a URL with http or https")
    found.notes += filter(None, (note, *listener_notes(case)))
    return found


def _follow_connection(case: Case, connection: RequestValues, routes: Sequence[model.Route]) -> None:
    """Follow a connection whose content the balancer does not read, in the order of `TcpExchange`."""
    found = case.found
    search = RouteSearch(case.listener, routes, strict=False)
    route = search.find(connection)
    found.client = msgspec.structs.replace(found.client, host=connection.host.decode("ascii"))
    found.passed_over, found.passed_over_total = search.passed_over(connection, route, (), case.secrecy)
    found.limits = client_limits(case.listener, route)
    found.limits.pop("max_body", None)
    if case.listener.udp is not None:
        found.limits.pop("max_connections_per_client", None)
    try:
        found.action = _connect(case, connection, route)
    except RefusalError as refusal:
        found.action = refusal.action(None)


def _connect(case: Case, connection: RequestValues, route: model.Route | None) -> Action:
    if route is None:
        raise RefusalError(NO_ROUTE, "the listener has no pool for this server name, and closes the connection")
    assert isinstance(route.action, model.PoolAction)
    found, pool = case.found, route.action.pool
    found.route = route.name
    case.check_restrictions(case.peer)
    RouteGates(case, for_tcp(case.listener), route).check(connection)
    backends = case.backends(pool)
    found.pool = backends.shares(connection)
    unavailable = backends.unavailable(connection)
    if unavailable is not None:
        raise RefusalError(unavailable, f"no backend of the pool {pool} is in use")
    if (udp := case.listener.udp) is not None:
        found.limits |= udp_limits(udp, backends.pool)
        return Action(kind="pool", text=f"the pool {pool} gets the datagrams; {_BY_MODE[udp.mode]}")
    found.limits |= pool_limits(backends.pool, route, connection, None)
    because = "" if route.name == UNNAMED else ", because of the server name"
    return Action(kind="pool", text=f"the pool {pool} gets the whole connection{because}")
