"""Gates that refuse nothing, but prepare a request for its backend. As gates, they cost other routes nothing."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from balancer.config import model
from balancer.protocols.http1.forwarding import RequestEdit
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.proxy.upstream.session_header import SessionHeader
from balancer.routing.edits import RouteEdits

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.route_plan import Gate


def preparations_of(route: model.Route, pools: Sequence[PoolPlan]) -> Iterator[Gate]:
    """They precede the other gates, because a login answers a request for a tunnel without a redirect."""
    if route.upgrades:
        yield AllowUpgrades(route.upgrades)
    codes = [pool.affinity.codes for pool in pools if pool.affinity is not None]
    headers = {each.name: each for each in codes if isinstance(each, SessionHeader)}
    yield from map(RemoveSessionCode, headers.values())


class AllowUpgrades:
    checks_login = False

    def __init__(self, protocols: Sequence[str]) -> None:
        self._protocols = protocols

    def check(self, exchange: Exchange) -> None:
        exchange.head.allow_upgrades(self._protocols)


class RemoveSessionCode:
    """It changes the request for all pools of the route, so also for its fallback and its mirrors."""

    checks_login = False

    def __init__(self, header: SessionHeader) -> None:
        self._header = header

    def check(self, exchange: Exchange) -> None:
        if exchange.head.field(self._header.name):
            exchange.change_fields(self._change)

    def _change(self, edits: RouteEdits) -> RouteEdits:
        edit = partial(self._edit, edits.edit_request)
        return RouteEdits(edit, edits.edit_response, edits.edit_error)

    def _edit(self, configured: RequestEdit | None, lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
        if configured is not None:  # it may copy the client's text, so it runs first
            lines, ours = configured(lines, ours)
        return self._header.without_codes(lines), self._header.without_codes(ours)
