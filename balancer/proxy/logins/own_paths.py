"""The gates that answer `callback_path` and `logout_path`. Several logins of one host can share such a path."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final
from urllib.parse import parse_qsl

from balancer.config.model import Match
from balancer.errors import COMPLETED
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.logins import pages
from balancer.proxy.logins.code_flow import CodeFlow
from balancer.routing.table import RoutingTable

if TYPE_CHECKING:
    from balancer.proxy.exchange.base_exchange import BaseExchange
    from balancer.proxy.exchange.local_replies import LocalReply

_STILL_THERE: Final = "You may still be logged in at the identity provider, because its logout is not available."


class OwnPath:
    """`whole_hosts` has the positions of the routes that take all requests of their hosts.

    The logins of later routes leave these hosts alone, where the same path may belong to an application or a provider.
    """

    checks_login = True

    def __init__(self, whole_hosts: RoutingTable[int]) -> None:
        self._whole_hosts = whole_hosts
        self._hosts: dict[CodeFlow, RoutingTable[int]] = {}

    def add(self, flow: CodeFlow, hosts: Sequence[str], position: int) -> None:
        self._hosts.setdefault(flow, RoutingTable(strict=False)).add(Match(hosts=tuple(hosts)), position)

    def flows_for(self, head: RequestHead) -> list[CodeFlow]:
        last = self._whole_hosts.find(head, "")
        found = ((flow, hosts.find(head, "")) for flow, hosts in self._hosts.items())
        return [flow for flow, position in found if position is not None and (last is None or position <= last)]


class Callback(OwnPath):
    async def check(self, exchange: "BaseExchange") -> "LocalReply":
        request, flows = exchange.values(), self.flows_for(exchange.head)
        answer = dict(parse_qsl(request.head.hidden_query.decode("latin-1")))
        for flow in flows:
            if (state := flow.state_of(request, answer)) is not None:
                return await flow.finish(exchange, state, answer)
        return await flows[0].finish(exchange, None, answer)


class Logout(OwnPath):
    async def check(self, exchange: "BaseExchange") -> "LocalReply":
        request, flows = exchange.values(), self.flows_for(exchange.head)
        lines = b"".join(dict.fromkeys(flow.without_cookies(request) for flow in flows))
        if url := await next((flow for flow in flows if flow.sessions(request)), flows[0]).logout_url(request):
            return pages.redirect(exchange, url, lines)
        return pages.page(exchange, COMPLETED, "You are logged out", _STILL_THERE, link=("Log in", "/"), lines=lines)
