"""Logins with JSON Web Tokens and OpenID Connect, as plain structures."""

import ipaddress
from collections.abc import Iterable
from typing import Protocol

from balancer.config.model.base import Struct

COOKIE_MARK = b"balancer-login-"  # in the name of each cookie of `oidc`


class Provider(Struct, frozen=True, kw_only=True):
    """Who signs tokens. Its keys come from `keys_file`, from `keys_url`, or else by discovery.

    With `pool`, requests to the provider go to the backends of that pool. `ca` is a file of trusted authorities.
    """

    issuer: str = ""
    keys_url: str | None = None
    keys_file: str | None = None
    pool: str | None = None
    ca: str | None = None


class TokenLogin(Struct, frozen=True, kw_only=True):
    """What `jwt` and `oidc` share. A login without an issuer is off."""

    provider: Provider = Provider()
    require: dict[str, tuple[str, ...]] = {}  # each claim must have one of its values; "*" is any value
    headers: dict[str, str] = {}  # the claim of each field for backends
    user: str = "sub"  # the claim for {user}
    leeway: float = 60.0  # seconds by which the provider's clock may differ

    @property
    def is_on(self) -> bool:
        return bool(self.provider.issuer)


class Jwt(TokenLogin, frozen=True, kw_only=True):
    audiences: tuple[str, ...] = ()  # "*" also accepts tokens without an audience
    from_header: str = "Authorization"
    from_cookie: str | None = None  # for requests without the field


class Oidc(TokenLogin, frozen=True, kw_only=True):
    """A user needs all of `require`, and one item of `emails`, `domains` and `groups` if these have any."""

    client_id: str = ""
    client_secret: str | None = None
    client_secret_file: str | None = None
    scopes: tuple[str, ...] = ("openid", "email", "profile")
    emails: tuple[str, ...] = ()  # in lower case
    domains: tuple[str, ...] = ()  # in lower case
    groups: tuple[str, ...] = ()
    groups_claim: str = "groups"
    unverified_emails: bool = False
    callback_path: str = "/oauth2/callback"
    logout_path: str = "/oauth2/logout"
    after_logout: str | None = None  # a path or a URL
    lifetime: float = 8 * 3600.0
    cookie_domain: str | None = None  # in lower case, without a leading dot
    secret_file: str | None = None  # None means `sticky.SHARED_SECRET`


class TokenLogins(Struct, frozen=True, kw_only=True):
    """The logins that are on for a route. With both, `jwt` decides about the requests that have a token."""

    jwt: Jwt | None = None
    oidc: Oidc | None = None

    @property
    def each(self) -> list[Jwt | Oidc]:
        return [login for login in (self.jwt, self.oidc) if login is not None]


class WithTokens(Protocol):
    """A listener or a route."""

    @property
    def jwt(self) -> Jwt | None: ...

    @property
    def oidc(self) -> Oidc | None: ...


def token_logins(listener: WithTokens, route: WithTokens) -> TokenLogins | None:
    """A login of the route replaces both of the listener. Otherwise a session could bypass the rule for tokens."""
    jwt, oidc = route.jwt, route.oidc
    if not all_logins([route]):
        jwt, oidc = jwt or listener.jwt, oidc or listener.oidc
    logins = TokenLogins(jwt=jwt if jwt and jwt.is_on else None, oidc=oidc if oidc and oidc.is_on else None)
    return logins if logins.each else None


def all_logins(parts: Iterable[WithTokens]) -> list[Jwt | Oidc]:
    return [login for part in parts for login in (part.jwt, part.oidc) if login is not None and login.is_on]


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
