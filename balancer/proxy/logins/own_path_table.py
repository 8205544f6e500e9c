"""Finds the paths of `oidc` first, because the route with the login may cover only a part of its host."""

from collections.abc import Mapping

from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.listener_plan import AnyTable
from balancer.proxy.exchange.route_plan import RoutePlan
from balancer.proxy.logins.own_paths import OwnPath
from balancer.routing.values import RequestValues


class OwnPathTable:
    def __init__(self, table: AnyTable, plans: Mapping[bytes, tuple[OwnPath, RoutePlan]]) -> None:
        self._table = table
        self._plans = plans
        self._paths = tuple(plans)
        self.needs_values = table.needs_values
        self.allowed_methods = table.allowed_methods

    def find(self, request: RequestHead | RequestValues, client: str) -> RoutePlan | None:
        head = request if isinstance(request, RequestHead) else request.head
        if head.target.startswith(self._paths):
            found = self._plans.get(head.target.partition(b"?")[0])
            if found is not None and found[0].flows_for(head):
                head.hide_query()
                return found[1]
        return self._table.find(request, client)
