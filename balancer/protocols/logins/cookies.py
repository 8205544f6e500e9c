"""The cookies and the `state` of one client of OpenID Connect. No balancer stores anything about a login.

- The *session* cookie has the user's claims.
- The *hint* cookie has the ID token. Browsers send it only to the logout.
- The *refused* cookie says that the browser has seen a refusal, so a reload asks the provider again.
- A *browser* cookie ties a `state` to the browser that began the login. Later tabs use the one that is there. Its name
  is random, so that tabs which begin at the same moment do not overwrite each other's.

Invariant: a seal opens only for the same issuer, client, and host or `cookie_domain`.
"""

from collections.abc import Collection, Sequence
from hashlib import sha256
from typing import Final

import msgspec

from balancer.config.model import Oidc
from balancer.config.model.tokens import COOKIE_MARK
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.logins.claims import ANY, Claims, claim, reduced, tested_claims, text_of
from balancer.protocols.logins.seals import Seal

COOKIE_MAX: Final = 4096  # bytes with name and attributes; browsers drop larger cookies (RFC 6265 section 6.1)
_ACCOUNT_MAX: Final = 80  # characters


class Session(msgspec.Struct, frozen=True, array_like=True):
    """Browsers keep this over an upgrade, so only add fields with defaults."""

    began: float
    selection: str
    claims: dict[str, object]
    shortened: tuple[str, ...] = ()  # the lists in `claims` that lack items
    account: str = ""  # only for the user's own eyes, so it need not be verified


class State(msgspec.Struct, frozen=True, array_like=True):
    """A login under way. `browser` ends the name of its cookie, and `target` is the way back."""

    began: float
    browser: str
    nonce: str
    verifier: str
    target: str
    callback: str = ""


class Cookies:
    """`logins` have the same client. `kept` has the claims that any of them needs.

    `selection` changes whenever a new login could bring other claims. `taken` has the names of other cookies, because
    one client can have a different secret on each route.
    """

    def __init__(
        self, logins: Sequence[Oidc], secret: bytes, named: Collection[str], taken: Collection[bytes] = ()
    ) -> None:
        first = logins[0]
        self._secret = secret
        self._client = first.provider.issuer, first.client_id
        self._domain = first.cookie_domain
        self.plain_name = COOKIE_MARK + _digest((*self._client, self._domain)).encode()
        if self.plain_name in taken:
            self.plain_name = COOKIE_MARK + _digest((*self._client, self._domain, first.secret_file)).encode()
        self.lifetime = max(login.lifetime for login in logins)
        self.scopes = list(dict.fromkeys(scope for login in logins for scope in login.scopes))
        self.kept: dict[str, set[str]] = {}
        for login in logins:
            whole = [(name, (ANY,)) for name in ("sub", login.user, *login.headers.values(), *named)]
            for name, values in (*whole, *tested_claims(login)):
                self.kept.setdefault(name, set()).update(values)
        if "email" in self.kept and not all(login.unverified_emails for login in logins):
            self.kept["email_verified"] = {ANY}
        self.selection = _digest((self.kept, set(self.scopes)))

    def name(self, scheme: bytes) -> bytes:
        """Browsers accept these prefixes only from https, and `__Host-` not from a neighbouring domain."""
        prefix = b"" if scheme == b"http" else b"__Secure-" if self._domain else b"__Host-"
        return prefix + self.plain_name

    def line(self, name: bytes, value: bytes, view: ClientView, seconds: float, path: str = "/") -> bytes:
        """`SameSite=Strict` would keep the cookies from the request that returns from the provider."""
        domain = f"; Domain={self._domain}" if self._site(view) == self._domain else ""
        secure = "; Secure" if view.scheme == b"https" else ""
        attributes = f"; Path={path}{domain}; Max-Age={seconds:.0f}; HttpOnly; SameSite=Lax{secure}"
        return b"\r\nSet-Cookie: %b=%b%b" % (name, value, attributes.encode())

    def seal(self, content: str, view: ClientView) -> Seal:
        return Seal(self._secret, content, *self._client, self._site(view))

    def relay_seal(self, callback_url: str) -> Seal:
        return Seal(self._secret, "relay", *self._client, callback_url)

    def new_session(self, claims: Claims, now: float) -> Session:
        kept = reduced(claims, self.kept)
        shortened = tuple(name for name in kept if kept[name] != claim(claims, name))
        return Session(now, self.selection, kept, shortened, account_of(claims))

    def session(self, sealed: bytes, view: ClientView) -> Session | None:
        return self.seal("session", view).open(sealed, Session)

    def _site(self, view: ClientView) -> str:
        host = view.host.decode("latin-1")
        return self._domain if self._domain and f".{host}".endswith(f".{self._domain}") else host


def account_of(claims: Claims) -> str:
    names = (text_of(claims, name) for name in ("email", "preferred_username", "name", "sub"))
    return next(filter(None, names), "")[:_ACCOUNT_MAX]


def _digest(value: object) -> str:
    return sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:8]
