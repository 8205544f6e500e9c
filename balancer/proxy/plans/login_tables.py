"""What `jwt` and `oidc` put in front of the routes of a listener. Only configurations with such logins load this."""

from collections.abc import Awaitable, Callable, Sequence
from itertools import chain
from typing import TYPE_CHECKING

from balancer.config import model
from balancer.config.model.claim_uses import NO_ROUTE, routing_logins
from balancer.config.model.tokens import token_logins
from balancer.config.model.value_names import needs_login
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.listener_plan import AnyTable
from balancer.proxy.exchange.route_plan import Gate, RoutePlan
from balancer.proxy.gates.rate_limit_gate import limit_gate
from balancer.proxy.gates.route_gates import request_limits, required_networks
from balancer.proxy.logins.identities import Identity
from balancer.proxy.logins.login_plans import LoginPlans
from balancer.proxy.logins.own_path_table import OwnPathTable
from balancer.proxy.logins.own_paths import GATES, OwnPath, Start
from balancer.proxy.logins.token_gate import TokenGate
from balancer.routing.table import RoutingTable
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply

_NO_ROUTE = model.Route(name=NO_ROUTE, action=model.RespondAction(status=404))


class ClaimTable:
    """Shows the user of the listener's login to conditions.

    A request with a new token first gets the plan `pending`. This object is its gate, which verifies the token, and its
    handler, which routes the request again. Without a login and a route, `unrouted` asks for the login. If a token
    cannot be verified now, only the routes in `exempt`, which do not have this login, serve its request.

    The routes in `by_session` ignore tokens. So a token must not hide the session from the conditions before them.
    """

    needs_values = checks_login = True

    def __init__(
        self,
        table: AnyTable,
        gate: TokenGate,
        pending: RoutePlan,
        unrouted: RoutePlan,
        *,
        exempt: set[str],
        by_session: set[str],
    ) -> None:
        self._exempt = exempt
        self._by_session = by_session
        self._table = table
        self._gate = gate
        self._pending = pending.divert(self, self)
        self._unrouted = unrouted
        self.allowed_methods = table.allowed_methods

    def find(self, request: RequestHead | RequestValues, client: str) -> RoutePlan | None:
        assert isinstance(request, RequestValues)
        identity = self._gate.identify(request.head, request.view)
        if identity is None and request.user is None:
            return self._pending
        route = self._table.find(request, client) if identity is None else self._find_as(identity, request, client)
        if route is not None and route.name in self._by_session:
            return self._find_as(self._gate.session(request.head, request.view), request, client)
        return route

    def _find_as(self, identity: Identity, request: RequestValues, client: str) -> RoutePlan | None:
        request.log_in(identity.user, identity.claims)
        return self._table.find(request, client) or (None if identity.refusal is None else self._unrouted)

    async def check(self, exchange: Exchange) -> LocalReply | None:
        identity = await self._gate.verify(exchange)
        if identity.until:  # `find` now knows the token
            return None
        exchange.log_in(b"")
        request = exchange.values()
        route = self._table.find(request, request.view.address)
        return None if route is not None and route.name in self._exempt else self._gate.apply(exchange, identity)

    def begin(self, exchange: Exchange) -> None:
        exchange.route_again()


def with_logins(
    table: AnyTable,
    listener: model.Listener,
    routes: Sequence[model.Route],
    logins: LoginPlans,
    plan: Callable[[model.Route], RoutePlan],
) -> AnyTable:
    """`table` has `routes`, in this order. `plan` makes the plan of a further route, with its gates."""
    if (own := routing_logins(listener, routes)) is not None:
        exempt = {
            route.name for route in routes if _providers(own).isdisjoint(_providers(token_logins(listener, route)))
        }
        by_session = {route.name for route in routes if own.jwt and own.oidc and _has_only_oidc(listener, route)}
        token_gate = logins.token_gate(own, (listener.name, NO_ROUTE))
        table = ClaimTable(table, token_gate, plan(_NO_ROUTE), plan(_NO_ROUTE), exempt=exempt, by_session=by_session)
        routes = [*routes, _NO_ROUTE]
    plans: dict[bytes, tuple[OwnPath, RoutePlan]] = {}
    whole_hosts: RoutingTable[int] = RoutingTable()
    for position, route in enumerate(routes):
        if route.match.takes_whole_hosts:
            whole_hosts.add(route.match, position)
        settings = token_logins(listener, route)
        if settings is None or settings.oidc is None:
            continue
        flow = logins.flow(settings.oidc)
        for path, kind in flow.login.own_paths.items():
            if path.encode() not in plans:
                # Only rate limits are needed: a session opens nothing without the other gates of a route.
                gate = GATES[kind](whole_hosts)
                plans[path.encode()] = gate, plan(_NO_ROUTE).divert(gate, limits=_own_path_limits(listener, routes))
            gate = plans[path.encode()][0]
            gate.add(flow, route.match.hosts, position)
            if isinstance(gate, Start):
                gate.admit(flow, route.match.hosts, required_networks(listener, route))
    return OwnPathTable(table, plans) if plans else table


class _SiteLimit:
    """A rate limit for the paths of `oidc`, at those hosts for which `by_host` has it."""

    checks_login = False

    def __init__(self, limit: model.RateLimit, by_host: RoutingTable[list[model.RateLimit]]) -> None:
        self._gate = limit_gate(limit)
        self._by_host = by_host

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        limits = self._by_host.find(exchange.head, "") or ()
        return self._gate.check(exchange) if self._gate.limit in limits else None


def _own_path_limits(listener: model.Listener, routes: Sequence[model.Route]) -> tuple[Gate, ...]:
    """Return the listener's limits, and those that all routes with `oidc` of a host share.

    The strict limit of a single page would keep users from logging in. A limit by user has no user yet.
    """
    shared: dict[tuple[str, ...], list[model.RateLimit]] = {}
    for route in routes:
        logins = token_logins(listener, route)
        if logins is not None and logins.oidc is not None and not route.unlimited:
            own = _anonymous_limits(listener, route)
            shared[route.match.hosts] = [limit for limit in shared.get(route.match.hosts, own) if limit in own]
    shared.setdefault((), _anonymous_limits(listener, _NO_ROUTE))
    by_host = RoutingTable([(model.Match(hosts=hosts), limits) for hosts, limits in shared.items()])
    return tuple(_SiteLimit(limit, by_host) for limit in dict.fromkeys(chain(*shared.values())))


def _anonymous_limits(listener: model.Listener, route: model.Route) -> list[model.RateLimit]:
    return [limit for limit in request_limits(listener, route) if not needs_login(limit.by, listener.maps)]


def _has_only_oidc(listener: model.Listener, route: model.Route) -> bool:
    logins = token_logins(listener, route)
    return logins is not None and logins.jwt is None


def _providers(logins: model.TokenLogins | None) -> set[model.Provider]:
    return set() if logins is None or logins.jwt is None else {each.provider for each in logins.jwt.per_issuer}
