"""The schema of logins with tokens (`jwt`) and with OpenID Connect (`oidc`)."""

import re
from typing import Annotated, Any, ClassVar, Final, TypeVar

from balancer.config import model
from balancer.config.schema.base import Base, OneOrMany, key, same
from balancer.config.schema.fields import Boolean, FilePath, HeaderName, Kind, Reference, duration, of
from balancer.config.schema.scalars import is_off, shown
from balancer.config.schema.sticky import CookieDomain, CookieName

_PATH: Final = re.compile(r"(?:/(?!\.\.?(?:/|$))[\w.~-]+)+/?", re.ASCII)  # needs no normalisation
_TARGET: Final = re.compile(r"https?://[!-~]+|/(?![/\\])[!-~]*")
_SCOPE: Final = re.compile(r"[!#-+\--\[\]-~]+")  # RFC 6749 section 3.3, without the comma
_DOMAIN: Final = re.compile(r"[\w-]+(?:\.[\w-]+)*")
EVERYBODY: Final = 'to let in every account of the provider, write require: {sub: "*"}'


def _word(text: str) -> str:
    if not text or text != text.strip() or not text.isprintable():
        raise ValueError(f"{shown(text)} is empty, or has a line break or outer spaces; write only the value")
    return text


def _claim(text: str) -> str:
    if found := re.fullmatch(r"\{(?:claim\.)?(.+)\}|\$jwt_claim_(.+)", text):
        raise ValueError(f"{shown(text)} is not the name of a claim; write {found[1] or found[2]}")
    return _word(text)


def _claim_value(text: str) -> str:
    return text.lower() if text in ("True", "TRUE", "False", "FALSE") else _word(text)


def _secret(text: str) -> str:
    if not text.strip() or not text.strip().isprintable():  # the message must not repeat the text
        raise ValueError("is empty or has several lines; write the secret, or remove the key for a public client")
    return text.strip()


def _scope(text: str) -> str:
    if not _SCOPE.fullmatch(text):
        raise ValueError(f"{shown(text)} is not one scope; write a list, such as [openid, email, groups]")
    return text


def _email(text: str) -> str:
    name, _, domain = text.partition("@")
    if "*" in text or not name:
        raise ValueError(f"{shown(text)} is not one address; list whole domains in `domains`; {EVERYBODY}")
    if not _DOMAIN.fullmatch(domain) or " " in name:
        raise ValueError(f"{shown(text)} is not an email address; write a list, such as [alice@example.com]")
    return text.encode().lower().decode()  # only ASCII, as for the claim


def _domain(text: str) -> str:
    domain = text.removeprefix("@")
    if "*" in text or text.startswith("."):
        raise ValueError(f"{shown(text)} means several domains; list each of them; {EVERYBODY}")
    if not _DOMAIN.fullmatch(domain):
        raise ValueError(f"{shown(text)} is not a domain; write a list, such as [example.com], or use `emails`")
    return domain.encode().lower().decode()


def _path(text: str) -> str:
    if not _PATH.fullmatch(text):
        raise ValueError(f"{shown(text)} is not a plain path; write one without host and query, such as /sso/back")
    return text


def _after_logout(text: str) -> str:
    if not _TARGET.fullmatch(text) or "{" in text:
        raise ValueError(f"{shown(text)} is not a fixed path or URL; write one such as https://example.com/bye")
    return text


Word = Annotated[str, of("text", _word)]
Url = Annotated[str, of("URL", _word)]
Claim = Annotated[str, of("name of a claim", _claim)]
OwnPath = Annotated[str, of("URL path", _path)]


class TokenLogin(Base):
    """What `jwt` and `oidc` share. `off` has no keys, so checks/tokens.py asks for the required ones."""

    short: ClassVar[str] = "issuer"

    issuer: Url | None = key(
        None,
        description="The provider, exactly as the claim `iss` of its tokens names it. Unset: only possible with off.",
        example="https://id.example.com",
    )
    pool: Reference | None = key(
        None,
        description="Pool through which the balancer reaches the provider, if that has an inner address. Unset: the "
        "balancer connects to the host of each URL.",
    )
    ca: FilePath | None = key(
        None, description="PEM file with the authorities for the provider's certificate. Unset: those of the system."
    )
    require: dict[Claim, Annotated[list[Annotated[str, of("text", _claim_value)]], OneOrMany()]] = key(
        dict,
        description='Claims that a user needs, each with one of the listed values. "*" is any value, and a.b is a '
        "nested claim. Empty: none.",
    )
    user: Claim = key("sub", description="Claim for the value {user}. sub: only this claim is unique and stable.")
    leeway: Annotated[float, duration("0s", "1h")] = key(
        "60s", description="Time by which the provider's clock may differ. 60s: as in Envoy."
    )

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        if not is_off(text):
            raise ValueError(f"a single value can only be off; write {cls.least}")
        return {}


class Jwt(TokenLogin):
    """Accept only requests with a valid JSON Web Token. The only single value is off."""

    least: ClassVar[str] = '{issuer: "https://id.example.com", audiences: [shop]}'

    audiences: Annotated[list[Word], OneOrMany()] = key(
        list,
        description='The claim `aud` must have one of these. "*" accepts all tokens of the issuer, also those for '
        "other services. Empty: only possible with off.",
    )
    keys_url: Url | None = key(
        None, description="URL of the provider's key set (JWKS). Unset: the issuer's discovery document names it."
    )
    keys_file: FilePath | None = key(
        None,
        description="File with a key set in JSON, or with public keys or certificates in PEM. A replaced file is used "
        "without a reload. Unset: the keys are fetched.",
    )
    headers: dict[HeaderName, Claim] = key(
        dict,
        description="Header fields for backends, each with its claim. Clients cannot send these fields. Empty: "
        "backends get only the token.",
    )
    from_header: HeaderName = key(
        "Authorization", description="Header field with the token. Authorization: the field of RFC 6750."
    )
    from_cookie: CookieName | None = key(
        None,
        description="Cookie with the token, for requests without that field. Unset: none, because other sites can "
        "make a browser send its cookies.",
    )


class Oidc(TokenLogin):
    """Let browsers log in at a provider of OpenID Connect. One of `emails`, `domains`, `groups` and `require` must say
    who may enter. The only single value is off.
    """

    least: ClassVar[str] = '{issuer: "https://id.example.com", client_id: wiki, domains: [example.com]}'

    client_id: Word | None = key(None, description="ID of this site at the provider. Unset: only possible with off.")
    client_secret: Annotated[str, Kind("text", _secret, {"type": "string"})] | None = key(
        None, description="Secret for this ID. Unset: `client_secret_file` has it, or the client is public."
    )
    client_secret_file: FilePath | None = key(
        None, description="File with that secret. Unset: `client_secret` has it, or the client is public."
    )
    emails: Annotated[list[Annotated[str, of("email address", _email)]], OneOrMany()] = key(
        list, description="Users who may enter, besides those of `domains` and `groups`. Empty: none."
    )
    domains: Annotated[list[Annotated[str, of("domain", _domain)]], OneOrMany()] = key(
        list, description="Domains of the email addresses that may enter, without their subdomains. Empty: none."
    )
    groups: Annotated[list[Word], OneOrMany()] = key(list, description="Groups whose members may enter. Empty: none.")
    groups_claim: Claim = key("groups", description="Claim with the groups of a user. groups: the usual name.")
    unverified_emails: Boolean = key(
        False,
        description="Also trust an address without the claim `email_verified`. false: at many providers, users can "
        "enter any address.",
    )
    scopes: Annotated[list[Annotated[str, of("scope", _scope)]], OneOrMany()] = key(
        ["openid", "email", "profile"],
        description="Scopes to ask for; openid is always added. These: they give the address and the name.",
    )
    headers: dict[HeaderName, Claim] = key(
        {"X-Forwarded-User": "sub", "X-Forwarded-Email": "email"},
        description="Header fields for backends, each with its claim. Clients cannot send these fields. "
        "These: as in oauth2-proxy.",
    )
    callback_path: OwnPath = key(
        "/oauth2/callback",
        description="Path to which the provider sends browsers back. Register it there for each host. "
        "/oauth2/callback: as in oauth2-proxy.",
    )
    logout_path: OwnPath = key(
        "/oauth2/logout", description="Path that ends the session. /oauth2/logout: beside the callback."
    )
    after_logout: Annotated[str, of("path or URL", _after_logout)] | None = key(
        None,
        description="Where browsers go after a logout. Register it at the provider. Unset: they stay on a page that "
        "confirms the logout.",
    )
    lifetime: Annotated[float, duration("1s", "8760h")] = key(
        "8h",
        description="Time after which a session ends. A user who is locked at the provider keeps access until then. "
        "8h: a working day.",
    )
    cookie_domain: CookieDomain | None = key(
        None,
        description="Domain whose hosts share a session. Unset: each host has its own, because every server in the "
        "domain would get the cookie.",
    )
    secret_file: FilePath | None = key(
        None,
        description="File with the secret that seals the cookies. Further lines are earlier secrets, which are still "
        "accepted. Unset: the balancer makes a secret and keeps it in `runtime_dir`, and a cluster shares one.",
    )


_Plain = TypeVar("_Plain", bound=model.TokenLogin)


def plain_login(login: Jwt | Oidc | None, target: type[_Plain], base: str) -> _Plain | None:
    if login is None:
        return None
    if login.issuer is None:
        return target()
    provider = same(login, model.Provider, base)
    if isinstance(login, Jwt):
        return same(login, target, base, provider=provider)
    return same(
        login,
        target,
        base,
        provider=provider,
        client_id=login.client_id or "",
        scopes=tuple(dict.fromkeys(("openid", *login.scopes))),
        cookie_domain=login.cookie_domain and login.cookie_domain.lower(),
    )
