"""The gate that refuses clients from networks that are not allowed."""

from typing import TYPE_CHECKING

from balancer.config import model
from balancer.errors import CLIENT_DENIED
from balancer.routing.networks import AccessList, access_list

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.gates.gate import Login


def clients_of(listener: model.Listener, route: model.Route) -> AccessList | None:
    """Return the clients that may use a route, or None if every client may."""
    part = part_with_networks(listener, route)
    return access_list(part.allow, part.deny)


def part_with_networks(listener: model.Listener, route: model.Route) -> model.Listener | model.Route:
    return route if route.allow or route.deny else listener


def one_is_enough(listener: model.Listener, route: model.Route) -> bool:
    """Whether a client needs either an allowed network or a login for this route, instead of both."""
    return (route.satisfy or listener.satisfy) == "any"


class NetworkGate:
    """Refuses the clients that are not in a list."""

    __slots__ = ("_clients", "checks_login")

    def __init__(self, clients: AccessList) -> None:
        self.checks_login = False
        self._clients = clients

    def check(self, exchange: "Exchange") -> "LocalReply | None":
        return None if self._clients.admits(exchange.client_address()) else exchange.refusal(CLIENT_DENIED)


class LoginGate:
    """Asks clients for a login, except the clients in a list."""

    __slots__ = ("_clients", "_gate", "checks_login")

    def __init__(self, clients: AccessList, gate: "Login") -> None:
        self.checks_login = True
        self._clients = clients
        self._gate = gate

    def check(self, exchange: "Exchange") -> "LocalReply | Awaitable[LocalReply | None] | None":
        if self._clients.admits(exchange.client_address()):
            exchange.log_in(b"")  # the user is empty, because any name that the client sent was not verified
            self._gate.skip(exchange)
            return None
        return self._gate.check(exchange)
