"""A gate: it decides whether a request may go on to the action of its route. `route_gates.py` has the list of gates."""

from collections.abc import Awaitable, Mapping
from typing import TYPE_CHECKING, Protocol

import msgspec

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.upstream.pool_plan import PoolPlan


class Gate(Protocol):
    """One gate. `checks_login` is True if the gate checks a login.

    CORS preflight requests skip such gates, because browsers send them without a login.
    """

    checks_login: bool

    def check(self, exchange: "Exchange") -> "LocalReply | Awaitable[LocalReply | None] | None":
        """Return None if the request may pass, the response if it may not, or an awaitable if the result comes later.

        The awaitable must not raise exceptions. It is cancelled if the client is gone.
        """


class Login(Gate, Protocol):
    def skip(self, exchange: "Exchange") -> None:
        """Called instead of `check` if the client needs no login for this request."""


def client_of(exchange: "Exchange") -> str:
    """Return the address of the client, as trusted proxies report it."""
    downstream = exchange.downstream
    return downstream.view(exchange.head).address if downstream.trusted else downstream.peer


class GateSources(msgspec.Struct, frozen=True):
    """What gates may need. `files` are the contents of the files that the configuration names, by path."""

    files: Mapping[str, bytes]
    pools: "Mapping[str, PoolPlan]"
