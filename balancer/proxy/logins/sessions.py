"""Reads the session cookie of a request, for one `oidc` setting.

Routes with the same client share the cookie, but each applies its own rules and lifetime to it.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from balancer.clock import wall
from balancer.config.model import Oidc
from balancer.errors import TOKEN_REQUIRED
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.logins.claims import tested_claims
from balancer.proxy.logins.identities import Identities, Identity
from balancer.proxy.logins.verifier import identity_of

if TYPE_CHECKING:
    from balancer.protocols.logins.cookies import Cookies

TRIED_MAX: Final = 4  # cookies with the same name, which can come from other domains or paths
# For this many seconds, a session counts as up to date. Otherwise balancers with different files would cause a loop.
FRESH: Final = 10.0
_MISSING: Final = Identity(0.0, TOKEN_REQUIRED, "the request has no session cookie")


def cookies_of(head: RequestHead, start: bytes) -> list[bytes]:
    """Return the rest of each `name=value` that begins with `start`."""
    found = []
    for field in head.field(b"cookie"):
        for pair in field.split(b";"):
            if start not in pair:
                continue
            cookie = pair.strip()
            if cookie.startswith(start):
                found.append(cookie[len(start) :])
    return found


class Sessions:
    def __init__(self, login: Oidc, cookies: Cookies, identities: Identities, named: Collection[str]) -> None:
        self._login = login
        self._cookies = cookies
        self._identities = identities
        self._named = named
        self._whole = {login.user, *login.headers.values(), *named}
        self._needed = {*self._whole, *dict(tested_claims(login))}
        if "email" in self._needed and not login.unverified_emails:
            self._needed.add("email_verified")
        self._starts = {scheme: cookies.name(scheme) + b"=" for scheme in (b"http", b"https")}

    def identity(self, head: RequestHead, view: ClientView) -> Identity:
        now, identity = wall(), _MISSING
        for sealed in cookies_of(head, self._starts[view.scheme])[:TRIED_MAX]:
            identity = self._identities.get((self, view.authority, sealed), now) or self._open(sealed, view, now)
            if identity.claims is not None:
                break
        return identity

    def _open(self, sealed: bytes, view: ClientView, now: float) -> Identity:
        session = self._cookies.session(sealed, view)
        if session is None:
            return Identity(
                0.0, TOKEN_REQUIRED, "the session cookie was sealed for another host, or with another secret"
            )
        identity = identity_of(session.claims, self._login, self._named, session.began + self._login.lifetime)
        if identity.until <= now:
            return Identity(0.0, TOKEN_REQUIRED, "the session is older than `lifetime`")
        may_lack_group = identity.refusal is not None and session.selection != self._cookies.selection
        if may_lack_group or not self._needed.issubset(session.claims) or not self._whole.isdisjoint(session.shortened):
            identity.end_by(session.began + FRESH)
            if identity.until <= now:
                return Identity(0.0, TOKEN_REQUIRED, "the session lacks claims that the configuration now needs")
        self._identities.put((self, view.authority, sealed), identity)
        return identity
