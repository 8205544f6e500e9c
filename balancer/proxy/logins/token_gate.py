"""The gate of `jwt` and `oidc`. A known token or cookie passes without a task.

Clients learn only that they were refused. The claim and its expected value go to `balancer why`.
"""

from collections.abc import Awaitable
from typing import TYPE_CHECKING, Final

from balancer.errors import TOKEN_INVALID, TOKEN_REQUIRED, USER_DENIED
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.logins.bearer_tokens import BearerTokens
from balancer.proxy.logins.browser_refusals import answer_browser
from balancer.proxy.logins.identities import Identity
from balancer.proxy.logins.sessions import Sessions
from balancer.routing.networks import client_identity

if TYPE_CHECKING:
    from balancer.proxy.logins.code_flow import CodeFlow

_NO_TOKEN: Final = Identity(0.0, TOKEN_REQUIRED, "the request has no bearer token")
_CHALLENGES: Final = {  # RFC 6750 section 3
    TOKEN_REQUIRED.reason: b"WWW-Authenticate: Bearer\r\n",
    TOKEN_INVALID.reason: b'WWW-Authenticate: Bearer error="invalid_token"\r\n',
    USER_DENIED.reason: b'WWW-Authenticate: Bearer error="insufficient_scope"\r\n',
}


class TokenGate:
    """`sessions` and `flow` come together."""

    def __init__(self, tokens: BearerTokens | None, sessions: Sessions | None, flow: CodeFlow | None) -> None:
        self.checks_login = True
        self._tokens = tokens
        self._sessions = sessions
        self._flow = flow

    def identify(self, head: RequestHead, view: ClientView) -> Identity | None:
        """Return None if the request has a token that must be verified first."""
        if self._tokens is not None and (token := self._tokens.token_of(head)):
            return self._tokens.known(token)
        return self.session(head, view)

    def session(self, head: RequestHead, view: ClientView) -> Identity:
        return _NO_TOKEN if self._sessions is None else self._sessions.identity(head, view)

    async def verify(self, exchange: Exchange) -> Identity:
        assert self._tokens is not None
        client = client_identity(exchange.downstream.view(exchange.head).address)
        return await self._tokens.verify(self._tokens.token_of(exchange.head), client)

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        head = exchange.head
        view = exchange.downstream.view(head)
        identity = self.identify(head, view)
        if identity is None:
            return self._check_new(exchange)
        if identity.refusal is not None and self._flow is not None and view.authority and self._can_log_in(head):
            return answer_browser(exchange, identity, self._flow)
        return self.apply(exchange, identity)

    def skip(self, exchange: Exchange) -> None:
        """`IdentityGate` removes forged fields."""

    async def _check_new(self, exchange: Exchange) -> LocalReply | None:
        return self.apply(exchange, await self.verify(exchange))

    def apply(self, exchange: Exchange, identity: Identity) -> LocalReply | None:
        exchange.log_in(identity.user, identity)
        if identity.refusal is None:
            return None
        exchange.open_journal().note_login(identity.reason)
        return exchange.refusal(identity.refusal, _CHALLENGES.get(identity.refusal.reason, b""))

    def _can_log_in(self, head: RequestHead) -> bool:
        """A new session does not help a request with a token."""
        return _is_navigation(head) and (self._tokens is None or not self._tokens.token_of(head))


def _is_navigation(head: RequestHead) -> bool:
    """A script cannot follow a redirect to the provider. Over plain http, browsers send no Sec-Fetch-Mode."""
    if modes := head.field(b"sec-fetch-mode"):
        # If a service worker passes a page load on, Firefox changes its mode. Only page loads have the other field.
        is_passed_on = modes[0] == b"same-origin" and len(head.field(b"upgrade-insecure-requests")) > 0
        return modes[0] == b"navigate" or is_passed_on
    is_script = head.rare.upgrade is not None or b"XMLHttpRequest" in head.field(b"x-requested-with")
    return not is_script and any(b"text/html" in field for field in head.field(b"accept"))
