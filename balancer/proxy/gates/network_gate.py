"""The gate that refuses clients from networks that are not allowed."""

from typing import TYPE_CHECKING

from balancer.errors import CLIENT_DENIED
from balancer.routing.networks import AccessList

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.gates.gate import Login


class NetworkGate:
    """Refuses the clients that are not in a list."""

    __slots__ = ("_clients", "checks_login")

    def __init__(self, clients: AccessList) -> None:
        self.checks_login = False
        self._clients = clients

    def check(self, exchange: Exchange) -> LocalReply | None:
        return None if self._clients.admits(exchange.client_address()) else exchange.refusal(CLIENT_DENIED)


class LoginGate:
    """Asks clients for a login, except the clients in a list."""

    __slots__ = ("_clients", "_gate", "checks_login")

    def __init__(self, clients: AccessList, gate: Login) -> None:
        self.checks_login = True
        self._clients = clients
        self._gate = gate

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        if self._clients.admits(exchange.client_address()):
            exchange.log_in(b"")  # the user is empty, because any name that the client sent was not verified
            self._gate.skip(exchange)
            return None
        return self._gate.check(exchange)
