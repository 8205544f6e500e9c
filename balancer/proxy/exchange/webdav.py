"""The URLs in the header fields of COPY and MOVE (RFC 4918 sections 10.3 and 10.4), translated like the target."""

from functools import partial
from typing import TYPE_CHECKING

from balancer.errors import ProtocolError
from balancer.proxy.exchange.route_entry import route_for
from balancer.proxy.upstream.backend_kinds import Kind
from balancer.routing.destinations import destination_paths, with_backend_urls
from balancer.routing.path_guards import follow_reroutes

if TYPE_CHECKING:
    from balancer.balancing.backend import BackendState
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.route_plan import RoutePlan
    from balancer.proxy.upstream.request import BackendRequest


def translate_urls(exchange: Exchange, request: BackendRequest, backend: BackendState) -> None:
    if exchange.route is None or not exchange.route.translates:
        return
    view = exchange.downstream.view(exchange.head)
    scheme = b"http" if backend.connections.tls is None else b"https"
    if backend.connections.kind() is Kind.GUNICORN:  # it gives its application the scheme in X-Forwarded-Proto
        scheme = view.scheme
    site = b"%b://%b" % (scheme, request.host)
    client = view.authority
    request.edit_fields(partial(with_backend_urls, client=client, backend=site, path_for=partial(_path_for, exchange)))


def copies_elsewhere(exchange: Exchange, route: RoutePlan) -> bool:
    """Whether a COPY or MOVE request must be refused.

    This is the case if `route` rewrites paths, but does not serve the destination path. The backend would get that path
    without the rewrite, and put the file in the wrong place.
    """
    if route.rewrite is None or not route.translates:
        return False
    head = exchange.head
    paths = destination_paths(head.raw, exchange.downstream.view(head).authority)
    return None in [_path_for(exchange, path) for path in paths]


def _path_for(exchange: Exchange, target: bytes) -> bytes | None:
    """Translate a path of the client to a path at the backend. Return None if another route serves the path, because
    that route may have other rules for access.
    """
    head = exchange.head.as_get(target).with_method(exchange.head.method)
    try:
        route = follow_reroutes(head, partial(route_for, exchange, head))
        if route is not exchange.route or route is None:
            return None
        return head.target if route.rewrite is None else route.rewrite(head, exchange.admission.function_values())
    except ProtocolError:
        return None
