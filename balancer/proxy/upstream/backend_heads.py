"""Writes the parts of a request's head that depend on the backend. Most requests have no such parts."""

from typing import TYPE_CHECKING

from balancer.errors import ProtocolError
from balancer.protocols.http1.forwarding import host_of, name_backend
from balancer.routing.destinations import destination_paths, with_backend_urls

if TYPE_CHECKING:
    from balancer.balancing.backend import BackendState
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.plans.snapshot import RoutePlan


def for_backend(exchange: "Exchange", payload: bytes, backend: "BackendState") -> bytes:
    """Return the request `payload`, adapted to `backend`.

    The backend's name becomes the Host, unless another Host is set. Fields such as Destination get URLs of the backend.
    """
    payload = name_backend(payload, backend.host_field)
    route = exchange.route
    if not exchange.head.rare.destination or route is None or not route.translates:
        return payload
    head, end, body = payload.partition(b"\r\n\r\n")
    scheme = b"http://" if backend.connections.tls is None else b"https://"
    client = exchange.downstream.view(exchange.head).authority
    return (
        with_backend_urls(head, client, scheme + host_of(payload), lambda path: _path_for(exchange, path)) + end + body
    )


def copies_elsewhere(exchange: "Exchange", route: "RoutePlan") -> bool:
    """Whether a COPY or MOVE request must be refused.

    This is the case if `route` rewrites paths, but does not serve the destination path. The backend would get that path
    without the rewrite, and put the file in the wrong place.
    """
    if route.rewrite is None or not route.translates:
        return False
    head = exchange.head
    paths = destination_paths(head.raw, exchange.downstream.view(head).authority)
    return None in [_path_for(exchange, path) for path in paths]


def _path_for(exchange: "Exchange", target: bytes) -> bytes | None:
    """Translate a path of the client to a path at the backend. Return None if another route serves the path, because
    that route may have other rules for access.
    """
    downstream, request = exchange.downstream, exchange.head
    head = request.as_get(target).with_method(request.method)
    view = downstream.view(request)
    table = downstream.listener.tables[view.scheme]
    try:
        route = table.find(exchange.values().of_head(head) if table.needs_values else head, view.address)
        if route is not exchange.route or route is None:
            return None
        return target if route.rewrite is None else route.rewrite(head)
    except ProtocolError:
        return None
