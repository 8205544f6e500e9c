"""Ends the exchanges in flight at a backend when the backend loses its required role (`health_check.role`).

A former primary can still accept writes that are lost later. So the requests end at once, and data on its way to the
backend or to the client is dropped. Otherwise, the balancer acts as if the backend had reset the connection: requests
that can safely be repeated go to another backend. These failures do not count against the backend, because its role
changed, not its health.
"""

from typing import TYPE_CHECKING, Final

from balancer.errors import ROLE_LOST, ROLE_LOST_IN_CONNECT, ROLE_LOST_IN_RESPONSE, ROLE_LOST_IN_TUNNEL

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

_WHY: Final = "the backend has lost the role that its pool requires"


def leave_former_role(exchange: "Exchange") -> None:
    """End the current attempt of `exchange`. Call this when the backend cannot be picked any more."""
    attempt = exchange.attempt
    connecting = attempt.connecting
    if attempt.upstream is not None:
        attempt.upstream.cut()
    if exchange.tunnel is not None:
        exchange.ended(ROLE_LOST_IN_TUNNEL)
        exchange.downstream.abort()
    elif exchange.status:
        exchange.fail(ROLE_LOST_IN_RESPONSE, _WHY)
    else:
        exchange.fail(ROLE_LOST_IN_CONNECT if connecting else ROLE_LOST, _WHY)
