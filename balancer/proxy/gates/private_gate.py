"""Marks the responses as private that only some networks get because of `match.client`. It refuses nothing."""

from functools import partial

from balancer.proxy.exchange.exchange import Exchange
from balancer.routing.guards import Guards, stops_strangers
from balancer.routing.private_responses import with_private_responses


class PrivateGate:
    """Asks the routing table what a stranger would get, so each reading of the path counts."""

    def __init__(self) -> None:
        self.checks_login = True

    def check(self, exchange: Exchange) -> None:
        assert exchange.route is not None
        if stops_strangers(exchange.route.name, partial(_guards_for, exchange)):
            exchange.change_fields(with_private_responses)


def _guards_for(exchange: Exchange, client: str) -> Guards | None:
    request = exchange.values()
    route = exchange.downstream.listener.tables[request.view.scheme].find(request, client)
    return None if route is None else route.guards
