"""Notices backends that redirect requests to their own URL. Statuses do not show this, because a redirect is no error.

The usual cause is an application that redirects to HTTPS, and does not know that the client already uses HTTPS.
"""

import re
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.journal import TEXT_MAX, path_of
from balancer.routing.backend_urls import AUTHORITY, same_host
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

log: Final = get_logger()
# A browser follows a loop about 20 times at once. Single redirects to the same URL also occur in working applications.
LOOPS_MIN: Final = 5
WITHIN: Final = 20.0  # seconds
_FOLLOWED: Final = (301, 302, 303, 307, 308)
_LOCATION: Final = re.compile(rb"\r\nlocation:[ \t]*([^\r\n \t]*)", re.IGNORECASE)
# With a new cookie, or after a pause, the same request can get another answer.
_LEADS_ON: Final = re.compile(rb"\r\n(?:set-cookie|retry-after):", re.IGNORECASE)


class RedirectLoops:
    """Counts the loops of each pool in periods of WITHIN seconds."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._until = 0.0

    def watch(self, exchange: Exchange, head: ResponseHead) -> None:
        """Call this for a response below 400."""
        destination = exchange.destination
        if exchange.route is None or destination is None or not _is_loop(exchange, head):
            return
        now, pool = monotonic(), destination.pool.name
        if now >= self._until:
            self._counts, self._until = {}, now + WITHIN
        count = self._counts[pool] = self._counts.get(pool, 0) + 1
        if count == LOOPS_MIN:
            view = exchange.downstream.view(exchange.head)
            site = (view.scheme + b"://" + view.authority[:TEXT_MAX]).decode("ascii", "backslashreplace")
            log.warning(events.REDIRECT_LOOP, pool=pool, status=head.status, url=site + path_of(exchange.head.target))


def _is_loop(exchange: Exchange, head: ResponseHead) -> bool:
    request = exchange.head
    target = request.target
    found = _LOCATION.search(head.raw) if head.status in _FOLLOWED and request.method == b"GET" else None
    # Translations change only the beginning of a URL. So most redirects need no further work.
    if found is None or not found[1].endswith(target[target.rfind(b"/") :]):
        return False
    late = exchange.edits.varying  # routes that rewrite paths choose their changes only after this call
    edit = (exchange.edits if late is None else late.for_request(exchange.values())).edit_response
    lines = head.raw[head.line_end : -4]
    if edit is not None:
        lines = edit(lines)
    found = _LOCATION.search(lines)
    if found is None or _LEADS_ON.search(lines):
        return False
    url, view = found[1], exchange.downstream.view(request)
    site = AUTHORITY(url)
    if site is None:
        return url == target
    is_same_site = (site[1] or view.scheme).lower() == view.scheme and same_host(
        site[2].lower(), view.authority, view.scheme
    )
    return is_same_site and url[site.end() :] == target
