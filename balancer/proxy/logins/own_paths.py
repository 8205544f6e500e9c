"""The gates that begin, finish and end a login. Several logins of one host can share such a path."""

from collections.abc import Sequence
from string import punctuation
from typing import TYPE_CHECKING, Final
from urllib.parse import parse_qsl, quote

from balancer.config.model import Match
from balancer.config.model.tokens import PathKind
from balancer.errors import CLIENT_DENIED, COMPLETED
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.logins import pages
from balancer.proxy.logins.code_flow import FIELDS_MAX, CodeFlow
from balancer.routing.networks import AccessList
from balancer.routing.table import RoutingTable

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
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
        self._hosts.setdefault(flow, RoutingTable()).add(Match(hosts=tuple(hosts)), position)

    def flows_for(self, head: RequestHead) -> list[CodeFlow]:
        last = self._whole_hosts.find(head, "")
        found = ((flow, hosts.find(head, "")) for flow, hosts in self._hosts.items())
        return [flow for flow, position in found if position is not None and (last is None or position <= last)]

    async def check(self, exchange: Exchange) -> LocalReply:
        raise NotImplementedError


class Start(OwnPath):
    """Begins a login, whatever fields and cookies the request has. A route of the host must admit the client."""

    def __init__(self, whole_hosts: RoutingTable[int]) -> None:
        super().__init__(whole_hosts)
        self._admitted: dict[CodeFlow, dict[tuple[AccessList, ...], RoutingTable[bool]]] = {}

    def admit(self, flow: CodeFlow, hosts: Sequence[str], lists: tuple[AccessList, ...]) -> None:
        """Admit the clients that are in all `lists`."""
        table = self._admitted.setdefault(flow, {}).setdefault(lists, RoutingTable())
        table.add(Match(hosts=tuple(hosts)), True)

    def _admits(self, flow: CodeFlow, exchange: Exchange) -> bool:
        client = exchange.values().view.address
        of_routes = (lists for lists, hosts in self._admitted[flow].items() if hosts.find(exchange.head, ""))
        return any(all(clients.admits(client) for clients in lists) for lists in of_routes)

    async def check(self, exchange: Exchange) -> LocalReply:
        flows = [flow for flow in self.flows_for(exchange.head) if self._admits(flow, exchange)]
        if not flows:
            return exchange.refusal(CLIENT_DENIED)
        query = _query(exchange.head)
        flow = next((each for each in flows if each.login.client_id == query.get("client_id")), flows[0])
        target = query.get("rd", "").removeprefix(pages.own_url(exchange.values().view, ""))
        target = quote(target, safe=punctuation)
        if not _is_local(target) or target.partition("?")[0] in flow.login.own_paths:
            target = "/"
        prompt = query.get("prompt", "")
        return await flow.begin(exchange, target, prompt if prompt in ("login", "select_account") else "")


class Callback(OwnPath):
    def add(self, flow: CodeFlow, hosts: Sequence[str], position: int) -> None:
        if flow.login.callback_host and flow not in self._hosts:  # this host needs no route, and none can take it
            super().add(flow, [flow.login.callback_host], -1)
        super().add(flow, hosts, position)

    async def check(self, exchange: Exchange) -> LocalReply:
        request = exchange.values()
        flows = self.flows_for(exchange.head)
        answer = _query(exchange.head)
        for flow in flows:
            if flow.relay is not None and (url := flow.relay.next_url(answer)):
                return pages.redirect(exchange, url)
        for flow in flows:
            if (state := flow.state_of(request, answer)) is not None:
                return await flow.finish(exchange, state, answer)
        return await flows[0].finish(exchange, None, answer)


class Logout(OwnPath):
    async def check(self, exchange: Exchange) -> LocalReply:
        request = exchange.values()
        flows = self.flows_for(exchange.head)
        lines = b"".join(dict.fromkeys(flow.without_cookies(request) for flow in flows))
        flow = next((each for each in flows if each.sessions(request)), flows[0])
        path = exchange.head.target.partition(b"?")[0].decode("latin-1")
        if all(path != each.login.logout_path for each in flows):  # browsers send the hint only to that path
            return pages.redirect(exchange, pages.own_url(request.view, flow.login.logout_path))
        room = FIELDS_MAX - len(pages.redirect(exchange, "", lines).fields)
        url = await flow.logout_url(request, room)
        if url:
            return pages.redirect(exchange, url, lines)
        links = {"Log in": flow.login_link("/")}
        return pages.page(exchange, COMPLETED, "You are logged out", _STILL_THERE, links=links, lines=lines)


GATES: Final[dict[PathKind, type[OwnPath]]] = {"login": Start, "callback": Callback, "logout": Logout}


def _query(head: RequestHead) -> dict[str, str]:
    return dict(parse_qsl(head.hidden_query.decode("latin-1")))


def _is_local(target: str) -> bool:
    return target.startswith("/") and not target.startswith(("//", "/\\"))
