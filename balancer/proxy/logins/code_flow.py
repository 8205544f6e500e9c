"""The authorization code flow of OpenID Connect with PKCE (RFC 7636), and the logout (RP-Initiated Logout 1.0).

1. `begin` redirects the browser to the provider, with a sealed `state` and a browser cookie.
2. The provider redirects it to the callback. `finish` lets the supervisor redeem the code, and checks the ID token.
3. The browser gets its session cookie, and returns to the target in the `state`.

Invariant: a callback never redirects to the provider, and takes no URL from a parameter.
"""

import re
import secrets
from base64 import urlsafe_b64encode
from collections.abc import Collection, Mapping
from hashlib import sha256
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, urlencode, urlsplit

import msgspec

from balancer.clock import wall
from balancer.config.model import Oidc
from balancer.errors import CALLBACK_INVALID, LOGIN_FAILED, PROVIDER_UNAVAILABLE, Outcome
from balancer.protocols.logins.claims import (
    Claims,
    EarlyError,
    ExpiredError,
    TokenError,
    email_mark,
    roles_in,
    shown,
    trusts_email,
    user_claims,
)
from balancer.protocols.logins.cookies import COOKIE_MAX, Cookies, Session, State
from balancer.protocols.logins.messages import RedeemCode, Redeemed, Stage
from balancer.protocols.logins.signatures import KeysError, SignatureError
from balancer.proxy.logins import pages
from balancer.proxy.logins.callback_relay import Relay
from balancer.proxy.logins.providers import Providers
from balancer.proxy.logins.sessions import TRIED_MAX, cookies_of
from balancer.proxy.logins.verifier import Verifier
from balancer.routing.networks import client_identity
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply

LOGIN_SECONDS: Final = 3600  # for the way to the provider and back, which may include a reset of the password
TARGET_MAX: Final = 2000  # bytes of the way back; with more, the URL would be too long for some providers
# By default, an nginx in front answers 502 to a head above 4,096 bytes. The rest is for the status line and Date.
FIELDS_MAX: Final = 3840
_UNREACHABLE: Final = "the identity provider cannot be reached"
_NO_COOKIE: Final = "the browser returned without the cookie of this login; allow cookies, and stay in one browser"
_BEHIND_ITSELF: Final = "the identity provider is behind its own login; its route needs `oidc: off`"
_browser: Final = re.compile(rb"([\w-]{22})=1").fullmatch


class LoginError(Exception):
    """The user sees the cause. With a `stage`, `balancer status` learns it too."""

    def __init__(self, outcome: Outcome, cause: str, stage: Stage | None = None) -> None:
        super().__init__(cause)
        self.outcome = outcome
        self.stage = stage


class CodeFlow:
    def __init__(
        self, login: Oidc, cookies: Cookies, providers: Providers, files: Mapping[str, bytes], hosts: Collection[str]
    ) -> None:
        self.login = login
        self.cookies = cookies
        self._providers = providers
        self._verifier = Verifier(login, providers, files)
        self._hint = cookies.plain_name + b"-hint"
        self._refused = cookies.plain_name + b"-refused"
        self.relay = Relay(login, hosts, cookies.relay_seal(login.callback_url)) if login.callback_url else None

    def login_link(self, target: str, prompt: str = "") -> str:
        query = {"rd": _shortened(target), "client_id": self.login.client_id, "prompt": prompt}
        return _with_query(self.login.login_path, query)

    async def begin(self, exchange: Exchange, target: str, prompt: str = "") -> LocalReply:
        await self._verifier.prepare()
        request = exchange.values()
        view = request.view
        provider = self._providers.state(self.login.provider)
        target = _shortened(target)
        if not provider.keys or not provider.login_url:
            return pages.failure(exchange, PROVIDER_UNAVAILABLE, _UNREACHABLE, target)
        page = urlsplit(provider.login_url)
        if (page.netloc.lower().encode(), page.path) == (view.authority.lower(), target.partition("?")[0]):
            return pages.failure(exchange, LOGIN_FAILED, _BEHIND_ITSELF)
        if self.relay is not None and (obstacle := self.relay.obstacle(view)):
            return pages.failure(exchange, CALLBACK_INVALID, obstacle)
        browser = next(iter(self._browsers(request)), None) or secrets.token_urlsafe(16)
        callback = self.login.callback_url or pages.own_url(view, self.login.callback_path)
        state = State(wall(), browser, secrets.token_urlsafe(16), secrets.token_urlsafe(32), target, callback)
        sealed = self.cookies.seal("state", view).close(state)
        self._providers.report(self.login, "began", callback)
        query: dict[str, str | bytes] = {
            **self.login.parameters,
            "response_type": "code",
            "client_id": self.login.client_id,
            "redirect_uri": callback,
            "scope": " ".join(self.cookies.scopes),
            "state": sealed if self.relay is None else self.relay.addressed(sealed, view),
            "nonce": state.nonce,
            "code_challenge": urlsafe_b64encode(sha256(state.verifier.encode()).digest()).rstrip(b"="),
            "code_challenge_method": "S256",
        }
        if prompt:
            query["prompt"] = prompt
        lines = self._browser_line(request, browser, LOGIN_SECONDS)
        if self.has_seen_refusal(request):
            lines += self.refusal_line(request, 0)
        return pages.redirect(exchange, _with_query(provider.login_url, query), lines)

    def has_seen_refusal(self, request: RequestValues) -> bool:
        return any(cookies_of(request.head, self._refused + b"="))

    def refusal_line(self, request: RequestValues, seconds: float) -> bytes:
        return self.cookies.line(self._refused, b"1" if seconds else b"", request.view, seconds)

    def _browsers(self, request: RequestValues) -> list[str]:
        cookies = cookies_of(request.head, self.cookies.name(request.view.scheme) + b"-")
        return [found[1].decode() for cookie in cookies if (found := _browser(cookie))]

    def _browser_line(self, request: RequestValues, browser: str, seconds: int) -> bytes:
        name = b"%b-%b" % (self.cookies.name(request.view.scheme), browser.encode())
        return self.cookies.line(name, b"1", request.view, seconds)

    def sessions(self, request: RequestValues) -> list[Session]:
        sealed = cookies_of(request.head, self.cookies.name(request.view.scheme) + b"=")[:TRIED_MAX]
        return [session for each in sealed if (session := self.cookies.session(each, request.view))]

    # The callback.

    def state_of(self, request: RequestValues, answer: Mapping[str, str]) -> State | None:
        return self.cookies.seal("state", request.view).open(answer.get("state", "").encode(), State)

    async def finish(self, exchange: Exchange, state: State | None, answer: Mapping[str, str]) -> LocalReply:
        """`answer` has the parameters of the callback."""
        request, target = exchange.values(), "/" if state is None else state.target
        try:
            cookies, hint = await self._log_in(request, state, answer)
        except LoginError as error:
            if error.stage is not None:
                self._providers.report(self.login, error.stage, str(error))
            return pages.failure(exchange, error.outcome, str(error), target)
        url = pages.own_url(request.view, target)
        reply = pages.redirect(exchange, url, cookies + hint)
        if hint and len(reply.fields) > FIELDS_MAX:
            return pages.redirect(exchange, url, cookies + self._without_hint(request))
        return reply

    async def _log_in(
        self, request: RequestValues, state: State | None, answer: Mapping[str, str]
    ) -> tuple[bytes, bytes]:
        """Return the lines that set the needed cookies, and the line of the hint."""
        if state is None:
            cause = "`state` is missing, or was sealed for another host or with another secret"
            raise LoginError(CALLBACK_INVALID, cause, "cookie" if "state" in answer else None)
        if any(session.began >= state.began for session in self.sessions(request)):
            return b"", b""  # another tab was faster, or the user went back
        self._check_answer(request, state, answer)
        login = self.login
        callback = state.callback or pages.own_url(request.view, self.login.callback_path)
        code = RedeemCode(
            login.provider, login.client_id, answer["code"], state.verifier, callback, (*self.cookies.kept,)
        )
        redeemed = await self._providers.redeem(code, client_identity(request.view.address))
        if redeemed.is_wrong_code:
            raise LoginError(CALLBACK_INVALID, redeemed.error)
        if redeemed.error:
            raise LoginError(PROVIDER_UNAVAILABLE if redeemed.unavailable else LOGIN_FAILED, redeemed.error)
        try:
            claims = await self._claims(redeemed, state.nonce)
        except KeysError:
            raise LoginError(PROVIDER_UNAVAILABLE, "the keys of the identity provider are not known") from None
        except (EarlyError, ExpiredError) as error:
            raise LoginError(LOGIN_FAILED, f"a clock is wrong: {error}", "clock") from None
        except TokenError as error:
            raise LoginError(LOGIN_FAILED, f"the ID token is not valid: {error}", "token") from None
        lines = self._session_line(request, claims)
        lines += b"".join(self._browser_line(request, browser, 0) for browser in self._browsers(request))
        self._report_login(claims, callback)
        return lines, self._hint_line(request, redeemed.id_token)

    def _report_login(self, claims: Claims, callback: str) -> None:
        is_ignored = "email" in self.cookies.kept and claims.get("email") and not trusts_email(claims, self.login)
        if is_ignored and email_mark(claims) is False:  # a problem only while no user has a verified address
            self._providers.report(self.login, "unverified", "")
            return
        self._providers.report(self.login, "succeeded", callback)
        if is_ignored:
            self._providers.report(self.login, "unmarked", "")

    def _check_answer(self, request: RequestValues, state: State, answer: Mapping[str, str]) -> None:
        issuer = self.login.provider.issuer
        if wall() > state.began + LOGIN_SECONDS:
            raise LoginError(CALLBACK_INVALID, f"the login took more than {LOGIN_SECONDS // 60} minutes")
        if state.browser not in self._browsers(request):
            raise LoginError(CALLBACK_INVALID, _NO_COOKIE, "cookie")
        if answer.get("iss", issuer) != issuer:  # RFC 9207
            raise LoginError(CALLBACK_INVALID, f"`iss` is {shown(answer['iss'])}, expected {shown(issuer)}")
        if "error" in answer:
            said = ": ".join(shown(answer[name]) for name in ("error", "error_description") if name in answer)
            stage: Stage | None = None if answer["error"] == "access_denied" else "refused"
            raise LoginError(CALLBACK_INVALID, f"the identity provider answered {said}", stage)
        if "code" not in answer:
            raise LoginError(CALLBACK_INVALID, "the identity provider sent no code")

    async def _claims(self, redeemed: Redeemed, nonce: str) -> Claims:
        await self._verifier.prepare()
        try:
            claims = self._verifier.verify(redeemed.id_token.encode())
        except SignatureError:
            await self._verifier.renew()
            claims = self._verifier.verify(redeemed.id_token.encode())
        try:
            userinfo = msgspec.json.decode(redeemed.userinfo, type=dict[str, object]) if redeemed.userinfo else None
        except msgspec.DecodeError, UnicodeDecodeError:
            raise TokenError("its userinfo is no JSON object") from None
        return {
            **self._roles(redeemed.access_token, claims),
            **user_claims(claims, userinfo, self.login, nonce, wall()),
        }

    def _roles(self, access_token: str, id_token: Claims) -> Claims:
        try:
            return roles_in(self._verifier.verify(access_token.encode()), id_token) if access_token else {}
        except TokenError:  # an access token may be opaque; a refusal then names the missing claim
            return {}

    def _session_line(self, request: RequestValues, claims: Claims) -> bytes:
        cookies, view = self.cookies, request.view
        new = cookies.new_session(claims, wall())
        sealed = cookies.seal("session", view).close(new)
        session = cookies.line(cookies.name(view.scheme), sealed, view, cookies.lifetime)
        if len(session) > COOKIE_MAX:
            largest = max(new.claims, key=lambda name: len(str(new.claims[name])))
            cause = f"the claim `{largest}` is too large for a cookie: {len(session)} bytes, at most {COOKIE_MAX}"
            raise LoginError(LOGIN_FAILED, cause, "too_large")
        return session

    # The logout.

    def _hint_line(self, request: RequestValues, id_token: str) -> bytes:
        sealed = self.cookies.seal("hint", request.view).close(id_token)
        return self.cookies.line(self._hint, sealed, request.view, self.cookies.lifetime, self.login.logout_path)

    def _without_hint(self, request: RequestValues) -> bytes:
        return self.cookies.line(self._hint, b"", request.view, 0, self.login.logout_path)

    def without_cookies(self, request: RequestValues) -> bytes:
        view = request.view
        return self._without_hint(request) + self.cookies.line(self.cookies.name(view.scheme), b"", view, 0)

    async def logout_url(self, request: RequestValues, room: int) -> str:
        """Return "" if there is no page to go to. A URL longer than `room` loses the ID token."""
        await self._verifier.prepare()
        after = self.login.after_logout or ""
        after = pages.own_url(request.view, after) if after.startswith("/") else after
        sealed = next(iter(cookies_of(request.head, self._hint + b"=")), b"")
        hint = self.cookies.seal("hint", request.view).open(sealed, str) or ""
        url = self._logout_url(hint, after)
        return url if len(url) <= room else self._logout_url("", after)

    def _logout_url(self, hint: str, after: str) -> str:
        if (own := self.login.logout_url) is not None:
            if "{id_token}" in own and not hint:
                return ""
            return own.replace("{id_token}", quote(hint)).replace("{after_logout}", quote(after, safe=""))
        url = self._providers.state(self.login.provider).logout_url
        query = {"client_id": self.login.client_id, "id_token_hint": hint, "post_logout_redirect_uri": after}
        return _with_query(url, query) if url else after


def _shortened(target: str) -> str:
    return next(each for each in (target, target.partition("?")[0], "/") if len(each) <= TARGET_MAX)


def _with_query(url: str, parameters: Mapping[str, str | bytes]) -> str:
    """The URL of a provider may have a query of its own (RFC 6749 section 3.1)."""
    query = urlencode({name: value for name, value in parameters.items() if value}, quote_via=quote)
    return f"{url}{'&' if '?' in url else '?'}{query}"
