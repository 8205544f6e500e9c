"""Combines everything that changes the header fields of one route: the headers of the listener, the host and the route,
CORS, and the translation of backend URLs in responses.

A change that needs no value of the request is compiled only once.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from balancer.config import model
from balancer.config.model.tokens import token_logins
from balancer.errors import ProtocolError
from balancer.proxy.gates.route_gates import has_allowlist, has_private_responses
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.routing.backend_urls import BackendUrls, Name
from balancer.routing.cors import CorsFields, PreflightFields
from balancer.routing.edits import RouteEdits
from balancer.routing.host_edits import with_hosts
from balancer.routing.late_edits import LateEdits, with_late_edits
from balancer.routing.private_responses import with_private_responses
from balancer.routing.values import RequestValues
from balancer.transport.quic import libraries

if TYPE_CHECKING:
    from balancer.proxy.exchange.client_side import ClientSide

_ANNOUNCED_FOR = 3600  # seconds; clients try the UDP port for so long after HTTP/3 was switched off
# Rack builds the name of the file to send from these request fields. So a client could choose another user's file.
_WITHOUT_FILE_MAPPING = model.RouteHeaders(request=model.HeaderEdits(remove=("X-Accel-Mapping", "X-Sendfile-Type")))


def edits_of(
    listener: model.Listener,
    route: model.Route | None = None,
    captures: Sequence[str] = (),
    pools: Sequence[PoolPlan] = (),
) -> RouteEdits:
    """Return the changes for a route, or for responses without a route. `captures` are the groups of the route's
    `path_regex`, and `pools` are the pools to which the route leads.
    """
    cors = cors_of(listener, route)
    edits = _configured(listener, route, captures)
    if route is not None and listener.is_http and has_private_responses(listener, route):
        # The refusals of a login service keep the fields that it has chosen.
        own_errors = token_logins(listener, route) is not None or has_allowlist(listener, route)
        edits = with_private_responses(edits, own_errors=own_errors)
    late = cors is not None or edits.varying is not None
    asked = route is not None and (_changes_url(route, pools) or (late and route.rewrite_responses == "on"))
    urls = _backend_urls(route, pools) if route is not None and asked else None
    return with_late_edits(edits, urls, None if cors is None else CorsFields(cors))


def redirect_edits(edits: RouteEdits, route: model.Route, pools: Sequence[PoolPlan]) -> LateEdits | None:
    """Return the header changes that only redirects need. Return None if no such changes are needed, or if `edits`
    already include them.

    A backend that gets the client's own URL rarely writes its own address into a response. So for such backends,
    `rewrite_responses` searches only redirects for URLs, which saves time.
    """
    asked = route.rewrite_responses == "on" and edits.varying is None
    urls = _backend_urls(route, pools) if asked else None
    return None if urls is None else LateEdits(edits, urls, None)


def preflight_edits(listener: model.Listener, route: model.Route, captures: Sequence[str]) -> RouteEdits | None:
    """Return the changes for answers to preflight requests, or None if the route has no CORS setting."""
    cors = cors_of(listener, route)
    if cors is None:
        return None
    return with_late_edits(_configured(listener, route, captures), None, PreflightFields(cors))


def cors_of(listener: model.Listener, route: model.Route | None = None) -> model.Cors | None:
    """Return the CORS setting of a route, or else of its listener. None means that there is none."""
    cors = listener.cors if route is None or route.cors is None else route.cors
    return cors if cors is not None and cors.origins else None


def announcement(listener: model.Listener) -> model.RouteHeaders | None:
    """Return the change that announces HTTP/3 (RFC 7838). Responses over HTTP/3 need it too, or it would expire."""
    if listener.http3 is None or libraries.missing():
        return None
    ports = {bind.port for bind in listener.bind if not bind.path}
    port = listener.http3.port or (ports.pop() if len(ports) == 1 else 0) or "{port}"
    return model.RouteHeaders(response=model.HeaderEdits(set={"Alt-Svc": f'h3=":{port}"; ma={_ANNOUNCED_FOR}'}))


def _configured(listener: model.Listener, route: model.Route | None, captures: Sequence[str]) -> RouteEdits:
    """Combine the `headers` of the listener, the requested host and the route."""

    def combine(host: model.RouteHeaders | None) -> RouteEdits:
        guard = _WITHOUT_FILE_MAPPING if route is not None and route.internal_files else None
        headers = (guard, announcement(listener), listener.headers, host, None if route is None else route.headers)
        return RouteEdits.of(*(each for each in headers if each is not None), captures=captures)

    return with_hosts(listener.hosts, () if route is None else route.match.hosts, combine)


def _changes_url(route: model.Route, pools: Sequence[PoolPlan]) -> bool:
    """Whether the URL that backends see differs from the URL that clients see, in requests or in responses."""
    renamed = any(pool.host is not None for pool in pools)
    has_prefix = route.rewrite is not None and bool(route.rewrite.strip_prefix)
    return renamed or has_prefix or route.rewrite_responses == "https"


def _backend_urls(route: model.Route, pools: Sequence[PoolPlan]) -> BackendUrls | None:
    """Return the translation of URLs in responses, or None if there is none."""
    mode = route.rewrite_responses
    if mode == "off" or not pools:
        return None

    sent = [value.encode() for name, value in route.headers.request.set.items() if name.lower() == "host"]

    def names() -> dict[bytes, Name]:
        found = {value.lower(): Name(by_https=False, of_site=True) for value in sent}
        for pool in pools:
            for backend in pool.state.backends:
                by_https = backend.connections.tls is not None
                found[backend.host_field.lower()] = Name(by_https, of_site=not pool.backend_host)
                if pool.host is not None and not pool.backend_host:
                    found[pool.host.lower()] = Name(by_https, of_site=True)
        return found

    return BackendUrls(route.rewrite, mode, names=names, serves=_serves)


def _serves(values: RequestValues, path: bytes) -> bool:
    """Whether a route with `path` exists for the client of a request."""
    view = values.view
    # The exchange always passes its `ClientSide` here.
    table = cast("ClientSide", values.client).listener.tables[view.scheme]
    head = values.head.as_get(path or b"/")
    try:
        return table.find(values.of_head(head) if table.needs_values else head, view.address) is not None
    except ProtocolError:
        return True
