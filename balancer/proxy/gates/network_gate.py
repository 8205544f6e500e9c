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
    """Asks clients for a login. Those that are in all of the lists pass only `instead`, or else skip the login."""

    __slots__ = ("_gate", "_instead", "_lists", "checks_login")

    def __init__(self, lists: tuple[AccessList, ...], gate: Login, instead: Login | None) -> None:
        self.checks_login = True
        self._lists = lists
        self._gate = gate
        self._instead = instead

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        client = exchange.client_address()
        if not all(clients.admits(client) for clients in self._lists):
            return self._gate.check(exchange)
        if self._instead is not None:
            return self._instead.check(exchange)
        if exchange.admission.user is None:
            exchange.log_in(b"")  # the user is empty, because any name that the client sent was not verified
        self._gate.skip(exchange)
        return None
