"""Logins with JSON Web Tokens and OpenID Connect, as plain structures."""

import ipaddress
from collections.abc import Iterable
from typing import Literal, Protocol
from urllib.parse import urlsplit

from balancer.config.model.base import Struct

COOKIE_MARK = b"balancer-login-"  # in the name of each cookie of `oidc`
USUAL_CALLBACK = "/oauth2/callback"
PathKind = Literal["login", "callback", "logout"]


class Provider(Struct, frozen=True, kw_only=True):
    """Who signs tokens. Its keys come from `keys_file`, from `keys_url`, or else by discovery.

    With `pool`, requests to the provider go to the backends of that pool. `ca` is a file of trusted authorities.
    """

    issuer: str = ""
    keys_url: str | None = None
    keys_file: str | None = None
    pool: str | None = None
    ca: str | None = None
    discovery_url: str | None = None
    token_file: str | None = None  # has a bearer token for the discovery and the keys


class TokenLogin(Struct, frozen=True, kw_only=True):
    """What `jwt` and `oidc` share. A login without an issuer is off.

    A user needs all of `require`, one item of `emails` and `domains`, and one of `groups`. Empty lists demand nothing.
    With `admit: either`, an address or a group is enough.
    """

    provider: Provider = Provider()
    require: dict[str, tuple[str, ...]] = {}  # each claim must have one of its values; "*" is any value
    emails: tuple[str, ...] = ()  # in lower case
    domains: tuple[str, ...] = ()  # in lower case
    groups: tuple[str, ...] = ()
    admit: Literal["both", "either"] | None = None
    groups_claim: str = "groups"
    unverified_emails: bool = False
    unmarked_emails: bool = False  # whether an address without `email_verified` is trusted
    headers: dict[str, str] = {}  # the claim of each field for backends
    user: str = "sub"  # the claim for {user}
    leeway: float = 60.0  # seconds by which the provider's clock may differ

    @property
    def is_on(self) -> bool:
        return bool(self.provider.issuer)

    @property
    def has_rules(self) -> bool:
        return bool(self.require or self.emails or self.domains or self.groups)


class Jwt(TokenLogin, frozen=True, kw_only=True):
    audiences: tuple[str, ...] = ()  # "*" also accepts tokens without an audience
    from_header: str = "Authorization"
    from_cookie: str | None = None  # for requests without the field
    unmarked_emails: bool = True
    others: tuple[Jwt, ...] = ()  # further issuers, whose tokens come in the same field or cookie

    @property
    def per_issuer(self) -> tuple[Jwt, ...]:
        return (self, *self.others)


class Oidc(TokenLogin, frozen=True, kw_only=True):
    client_id: str = ""
    client_secret: str | None = None
    client_secret_file: str | None = None
    client_auth_method: str = "auto"
    scopes: tuple[str, ...] = ("openid", "email", "profile")
    parameters: dict[str, str] = {}
    callback_path: str = USUAL_CALLBACK
    callback_url: str | None = None  # the one callback of all hosts; it ends with `callback_path`
    logout_url: str | None = None
    logout_path: str = "/oauth2/logout"
    after_logout: str | None = None  # a path or a URL
    lifetime: float = 8 * 3600.0
    cookie_domain: str | None = None  # in lower case, without a leading dot
    secret_file: str | None = None  # None means `sticky.SHARED_SECRET`

    @property
    def login_path(self) -> str:
        return "/oauth2/start" if self.callback_path == USUAL_CALLBACK else f"{self.callback_path.rstrip('/')}/start"

    @property
    def callback_host(self) -> str:
        return urlsplit(self.callback_url or "").hostname or ""

    @property
    def own_paths(self) -> dict[str, PathKind]:
        """With another callback, the paths of oauth2-proxy may still belong to a real one."""
        paths: dict[str, PathKind] = {self.login_path: "login"}
        if self.callback_path == USUAL_CALLBACK:
            paths |= {"/oauth2/sign_in": "login", "/oauth2/sign_out": "logout"}
        paths |= {self.callback_path: "callback", self.logout_path: "logout"}
        return paths


class TokenLogins(Struct, frozen=True, kw_only=True):
    """The logins that are on for a route. With both, `jwt` decides about the requests that have a token."""

    jwt: Jwt | None = None
    oidc: Oidc | None = None

    @property
    def each(self) -> list[Jwt | Oidc]:
        return all_logins([self])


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
    logins: list[Jwt | Oidc] = []
    for part in parts:
        if part.jwt is not None:
            logins += part.jwt.per_issuer
        if part.oidc is not None:
            logins.append(part.oidc)
    return [login for login in logins if login.is_on]


def covers_host(pattern: str, host: str) -> bool:
    return pattern == host or (pattern.startswith("*") and host.endswith(pattern[1:]))


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
