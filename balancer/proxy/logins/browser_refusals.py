"""Answers a page load that `oidc` does not let pass: with a new login, or with a page that leads on.

A refused user may have got the right since the login. So an older session, or the reload of a refusal, asks the
provider again. Invariant: the request that returns from the provider has neither, so nothing loops.
"""

from collections.abc import Awaitable
from typing import TYPE_CHECKING, Final

from balancer.clock import wall
from balancer.config.model import Oidc
from balancer.errors import TOKEN_REQUIRED, USER_DENIED, Outcome
from balancer.protocols.logins.cookies import account_of
from balancer.proxy.logins import pages
from balancer.proxy.logins.code_flow import CodeFlow
from balancer.proxy.logins.identities import Identity
from balancer.proxy.logins.sessions import FRESH

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply

_WITH_ACCOUNT_CHOICE: Final = ("accounts.google.com", "login.microsoftonline.com")


def answer_browser(exchange: Exchange, identity: Identity, flow: CodeFlow) -> LocalReply | Awaitable[LocalReply]:
    exchange.log_in(identity.user, identity)
    request = exchange.values()
    is_get = request.head.method == b"GET"  # a redirect would lose a form
    target = request.head.target.decode("latin-1") if is_get else "/"
    if identity.refusal is TOKEN_REQUIRED:
        return flow.begin(exchange, target) if is_get else _session_ended(exchange, identity, flow)
    session = max(flow.sessions(request), key=lambda each: each.began)
    if is_get and (wall() > session.began + FRESH or flow.has_seen_refusal(request)):
        return flow.begin(exchange, target)
    exchange.open_journal().note_login(identity.reason)
    cookie = flow.refusal_line(request, FRESH)
    if _has_custom_page(exchange, USER_DENIED):
        return exchange.refusal(USER_DENIED, cookie.lstrip() + b"\r\n")
    account = session.account or account_of(session.claims)
    text = f"You are logged in as {account}. This account may not use this page. If you are given access, reload it."
    links = {"Use another account": flow.login_link(target, _prompt(flow.login)), "Log out": flow.login.logout_path}
    return pages.page(exchange, USER_DENIED, "No access", text, links=links, lines=cookie)


def _session_ended(exchange: Exchange, identity: Identity, flow: CodeFlow) -> LocalReply:
    exchange.open_journal().note_login(identity.reason)
    if _has_custom_page(exchange, TOKEN_REQUIRED):
        return exchange.refusal(TOKEN_REQUIRED, b"WWW-Authenticate: Bearer\r\n")
    text = "Log in again in another tab. Then reload this page to send your form."
    links = {"Log in": flow.login_link("/")}
    return pages.page(exchange, TOKEN_REQUIRED, "Your session has ended", text, links=links, new_tab=True)


def _has_custom_page(exchange: Exchange, outcome: Outcome) -> bool:
    configured = None if exchange.route is None else exchange.route.error_pages
    return configured is not None and configured.has_custom_page(outcome.status)


def _prompt(login: Oidc) -> str:
    """Some providers refuse `select_account`, and others ignore it."""
    is_configured = "select_account" in login.parameters.get("prompt", "")
    is_known = login.provider.issuer.removeprefix("https://").partition("/")[0] in _WITH_ACCOUNT_CHOICE
    return "select_account" if is_configured or is_known else "login"
