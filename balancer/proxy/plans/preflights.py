"""Finds the route whose CORS setting answers a preflight request.

With a preflight request, a browser asks whether a page may send a certain later request. So the answer comes from the
route that the later request would match. The action of that route does not matter, and the route need not serve
OPTIONS. Only listeners with a CORS setting use this module.
"""

from functools import partial
from typing import TYPE_CHECKING

from balancer.protocols.http1.message import RequestHead
from balancer.routing.cors import requested_method
from balancer.routing.preflight_routes import PreflightRoutes
from balancer.routing.table import RoutingTable
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from balancer.proxy.exchange.route_plan import RoutePlan


class PreflightTable:
    """A routing table that also finds the plans for preflight requests. `unrouted` answers preflight requests that
    match no route. So the browser sends the real request, and the page can read the 404.
    """

    __slots__ = ("_routes", "_table", "_unrouted", "allowed_methods", "needs_values")

    def __init__(
        self, table: RoutingTable[RoutePlan], routes: PreflightRoutes[RoutePlan], unrouted: RoutePlan | None
    ) -> None:
        self._routes = routes
        self._table = table
        self._unrouted = unrouted
        self.needs_values = table.needs_values
        self.allowed_methods = table.allowed_methods

    def find(self, request: RequestHead | RequestValues, client: str) -> RoutePlan | None:
        """Raises ProtocolError, as RoutingTable does."""
        head = request.head if isinstance(request, RequestValues) else request
        if requested_method(head):
            later = self._routes.find(request, client, partial(self._table.find, client=client))
            answers = self._unrouted if later is None else later.preflight
            if answers is not None:
                return answers
        return self._table.find(request, client)
