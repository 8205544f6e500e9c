"""Answers ACME challenges, with which a certificate authority checks that we control a host name (RFC 8555 section 8).

A request for a known token is answered first: routes, logins, allowed networks and redirects to https do not apply to
it. Only configurations with automatic certificates use this module.
"""

import ssl
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from balancer.config import model
from balancer.protocols.http1.message import RequestHead
from balancer.routing.values import RequestValues
from balancer.transport.tls.key_pairs import load_pair

if TYPE_CHECKING:
    from balancer.proxy.exchange.listener_plan import AnyTable
    from balancer.proxy.exchange.route_plan import RoutePlan

PREFIX: Final = b"/.well-known/acme-challenge/"
ALPN: Final = "acme-tls/1"
ROUTE: Final = "acme-challenge"  # the name of the route in metrics and in the access log


class Challenges:
    """The answers that this worker gives now: `texts` by token, and TLS `contexts` by host.

    All listeners share the two mappings, so this class changes them in place.
    """

    def __init__(self) -> None:
        self.texts: dict[bytes, str] = {}
        self.contexts: dict[str, ssl.SSLContext] = {}

    def replace(self, http: Mapping[str, str], tls: Mapping[str, str]) -> None:
        """Give these answers from now on: responses by token, and certificates with their keys by host."""
        self.texts.clear()
        self.texts.update((token.encode(), text) for token, text in http.items())
        self.contexts.clear()
        for host, pem in tls.items():
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.set_alpn_protocols([ALPN])
            load_pair(context, host, host, {host: pem.encode()})
            self.contexts[host] = context


class ChallengeTable:
    """A routing table that answers challenges first. `answer` returns the plan of a route that sends a text."""

    __slots__ = ("_answer", "_table", "_texts", "allowed_methods", "needs_values")

    def __init__(
        self,
        table: AnyTable,
        texts: Mapping[bytes, str],
        answer: Callable[[str], RoutePlan],
    ) -> None:
        self._table = table
        self._texts = texts
        self._answer = answer
        self.needs_values = table.needs_values
        self.allowed_methods = table.allowed_methods

    def find(self, request: RequestHead | RequestValues, client: str) -> RoutePlan | None:
        """Raises ProtocolError, as RoutingTable does."""
        if self._texts:
            target = (request.head if isinstance(request, RequestValues) else request).target
            if target.startswith(PREFIX):
                text = self._texts.get(target[len(PREFIX) :])
                if text is not None:
                    return self._answer(text)
        return self._table.find(request, client)


def uses_challenges(config: model.Config) -> bool:
    return any(listener.tls is not None and listener.tls.acme is not None for listener in config.listeners)


def route_for(text: str) -> model.Route:
    """Return a route that sends `text`."""
    return model.Route(name=ROUTE, action=model.RespondAction(body=text, content_type="application/octet-stream"))
