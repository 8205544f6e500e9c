"""Lists the settings that may affect a request, but whose effect cannot be predicted without sending it."""

from collections.abc import Iterator

from balancer.config import model
from balancer.diagnosis.explaining.case import Case
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.route_plan import SAFE
from balancer.proxy.plans.challenges import PREFIX, uses_challenges
from balancer.proxy.upstream.mirror import can_be_copied


def listener_notes(case: Case) -> Iterator[str]:
    listener, found = case.listener, case.found
    if listener.proxy_protocol:
        yield "The listener reads the PROXY protocol, so the client is the address in the PROXY header."
    if listener.tls is not None and listener.tls.client_ca is not None and found.listener.protocol != "passthrough":
        needs = "requires" if listener.tls.client_auth == "required" else "accepts"
        yield f"The listener {needs} certificates of clients. Values such as {{tls.subject}} are empty here."
    if uses_challenges(case.config) and case.asked.head.partition(b" ")[2].startswith(PREFIX):
        yield "While an automatic certificate is ordered, the balancer answers the token of this order itself."
    if listener.tls is not None and listener.tls.acme is not None and (provider := listener.tls.acme.dns_provider):
        yield f"The listener gets its automatic certificates with DNS records, which it creates with {provider.name}."
    if case.running is None and case.config.containers is not None:
        yield "The routes of containers are missing. Only the running daemon knows them."


def route_notes(
    listener: model.Listener, route: model.Route, pool: model.Pool | None, *, is_call: bool = False
) -> Iterator[str]:
    """Yield the notes about responses. `pool` is None if a file answers."""
    compress = route.compress or listener.compress
    if compress is not None and compress.algorithms and not is_call:
        yield f"Suitable responses are compressed, if the client accepts {' or '.join(compress.algorithms)}."
    if pool is None:
        return
    renamed = (route.rewrite is not None and bool(route.rewrite.strip_prefix)) or pool.host != "keep"
    if route.rewrite_responses in ("on", "https") or (renamed and route.rewrite_responses == "auto"):
        yield "URLs in redirects and cookies of the backend are translated for the client (rewrite_responses)."
    if pool.sticky is not None and pool.sticky.by == "cookie":
        yield "If the client has no session at the backend that answers, the response can set a session cookie."
    if pool.sticky is not None and pool.sticky.header is not None:
        yield f"Clients get {pool.sticky.header} with the code of their backend in front. Backends get it without."
    if pool.protocol == "http2":
        how = "without TLS (h2c)" if pool.tls is None else "with TLS"
        who = "all clients" if pool.http2.share else "the requests of one client"
        yield (
            f"The backend gets HTTP/2 {how}, on a connection that {who} share. Host becomes :authority. WebSockets use "
            "HTTP/1.1."
        )
    if pool.fastcgi is not None:
        yield "The backend gets the path and the header fields as FastCGI parameters."
    pages = route.error_pages or listener.error_pages
    if pages is not None and pages.replaced and not is_call:
        yield f"Error pages replace these responses of the backend: {', '.join(pages.replaced)}."


def mirror_notes(route: model.Route, head: RequestHead) -> Iterator[str]:
    for mirror in route.mirror:
        start = f"The mirror pool {mirror.pool} gets"
        if not can_be_copied(head):
            yield f"{start} no copy of a WebSocket, a login with NTLM or Negotiate, or a request with Destination."
        elif head.method not in SAFE and not mirror.unsafe_methods:
            yield f"{start} no copy, because the method is not safe (unsafe_methods)."
        elif mirror.body and head.length > mirror.max_body:
            yield f"{start} no copy, because the body is too large (max_body)."
        else:
            yield f"{start} a copy of {mirror.share * 100:g}% of such requests. Its responses are dropped."
