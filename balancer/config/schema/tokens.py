"""The schema of logins with tokens (`jwt`) and with OpenID Connect (`oidc`)."""

import re
from typing import Annotated, Any, ClassVar, Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from balancer.config import model
from balancer.config.schema.base import Base, OneOrMany, key, same
from balancer.config.schema.fields import (
    Boolean,
    FileOrSecret,
    HeaderName,
    Kind,
    Reference,
    choice,
    duration,
    of,
)
from balancer.config.schema.scalars import is_off, shown
from balancer.config.schema.sticky import CookieDomain, CookieName

_PATH: Final = re.compile(r"(?:/(?!\.\.?(?:/|$))[\w.~-]+)+/?", re.ASCII)  # needs no normalisation
_TARGET: Final = re.compile(r"https?://[!-~]+|/(?![/\\])[!-~]*")
_SCOPE: Final = re.compile(r"[!#-+\--\[\]-~]+")  # RFC 6749 section 3.3, without the comma
_DOMAIN: Final = re.compile(r"[\w-]+(?:\.[\w-]+)*")
_CALLBACK_URL: Final = re.compile(rf"https?://[A-Za-z0-9.-]+(?::[1-9]\d{{0,4}})?{_PATH.pattern}", re.ASCII)
_OWN_PARAMETERS: Final = (
    *("client_id", "client_secret", "code_challenge", "code_challenge_method", "nonce", "redirect_uri", "request"),
    *("request_uri", "response_mode", "response_type", "scope", "state"),
)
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


def _callback_url(text: str) -> str:
    if not _CALLBACK_URL.fullmatch(text):
        raise ValueError(f"{shown(text)} is not a plain URL; write one such as https://example.com/oauth2/callback")
    return text


def _logout_url(text: str) -> str:
    fixed = text.replace("{id_token}", "").replace("{after_logout}", "")
    if not re.fullmatch(r"https?://[!-z|~]+", fixed):
        raise ValueError(f"{shown(text)} is not a URL; write one with no values but {{id_token}} and {{after_logout}}")
    return text


def _parameter(text: str) -> str:
    if text in _OWN_PARAMETERS:
        raise ValueError(f"the balancer decides {text} itself; remove it, and see scopes and callback_url")
    return _word(text)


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
    discovery_url: Url | None = key(
        None,
        description="URL of the provider's discovery document, which must name `issuer`. Unset: "
        "/.well-known/openid-configuration below the issuer.",
    )
    pool: Reference | None = key(
        None,
        description="Pool through which the balancer reaches the provider, if that has an inner address. Unset: "
        "direct connections.",
    )
    ca: FileOrSecret | None = key(
        None, description="PEM file with the CAs for the provider's certificate. Unset: those of the system."
    )
    require: dict[Claim, Annotated[list[Annotated[str, of("text", _claim_value)]], OneOrMany()]] = key(
        dict,
        description='Claims that a user needs, each with one of the listed values. "*" is any value, and a.b is a '
        "nested claim. Empty: none.",
    )
    emails: Annotated[list[Annotated[str, of("email address", _email)]], OneOrMany()] = key(
        list, description="Users who may enter, besides those of `domains`. Empty: none."
    )
    domains: Annotated[list[Annotated[str, of("domain", _domain)]], OneOrMany()] = key(
        list, description="Domains of the email addresses that may enter, without their subdomains. Empty: none."
    )
    groups: Annotated[list[Word], OneOrMany()] = key(list, description="Groups whose members may enter. Empty: none.")
    admit: Annotated[str, choice("both", "either")] | None = key(
        None,
        description="Whether a user needs both an address of `emails` or `domains` and one of `groups`, or either of "
        "them. Unset: only possible without `groups`, or without the other two.",
    )
    groups_claim: Claim = key("groups", description="Claim with the groups of a user. groups: the usual name.")
    unverified_emails: Boolean = key(
        False,
        description="Trust every address, even if `email_verified` is false. false: users could enter any address.",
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
    """Accept only requests with a valid JSON Web Token. A list has several issuers. The only single value is off."""

    least: ClassVar[str] = '{issuer: "https://id.example.com", audiences: [shop]}'

    audiences: Annotated[list[Word], OneOrMany()] = key(
        list,
        description='The claim `aud` must have one of these. "*" accepts all tokens of the issuer, also those for '
        "other services. Empty: only possible with off.",
    )
    keys_url: Url | None = key(
        None, description="URL of the provider's key set (JWKS). Unset: the issuer's discovery document names it."
    )
    keys_file: FileOrSecret | None = key(
        None,
        description="File with a key set in JSON, or with public keys or certificates in PEM. A replaced file is used "
        "without a reload. Unset: the keys are fetched.",
    )
    token_file: FileOrSecret | None = key(
        None,
        description="File with a bearer token for fetching the discovery document and the keys, as Kubernetes needs. "
        "A replaced file is used without a reload. Unset: both are public.",
    )
    unmarked_emails: Boolean = key(
        True,
        description="Trust an address that comes without the claim `email_verified`. true: access tokens rarely have "
        "that claim.",
    )
    headers: dict[HeaderName, Claim] = key(
        dict,
        description="Headers for backends, each with its claim. Clients cannot send these headers. Empty: backends "
        "get only the token.",
    )
    from_header: HeaderName = key(
        "Authorization", description="Header with the token. Authorization: the header of RFC 6750."
    )
    from_cookie: CookieName | None = key(
        None,
        description="Cookie with the token, for requests without that header. Unset: none, because other sites can "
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
    client_secret_file: FileOrSecret | None = key(
        None, description="File with that secret. Unset: `client_secret` has it, or the client is public."
    )
    client_auth_method: Annotated[str, choice("auto", "client_secret_basic", "client_secret_post")] = key(
        "auto",
        description="How the secret is sent; it must match the client's setting at the provider. auto: "
        "client_secret_basic, unless the provider announces only client_secret_post.",
    )
    unmarked_emails: Boolean = key(
        False,
        description="Trust an address that comes without the claim `email_verified`. false: such a provider may let "
        "users enter any address.",
    )
    parameters: dict[Annotated[str, of("name", _parameter)], Word] = key(
        dict, description="Further parameters for the provider's login page, such as prompt or hd. Empty: none."
    )
    scopes: Annotated[list[Annotated[str, of("scope", _scope)]], OneOrMany()] = key(
        ["openid", "email", "profile"],
        description="Scopes to ask for; openid is always added. These: they give the address and the name.",
    )
    headers: dict[HeaderName, Claim] = key(
        {"X-Forwarded-User": "sub", "X-Forwarded-Email": "email"},
        description="Headers for backends, each with its claim. Clients cannot send these headers. These: as in "
        "oauth2-proxy.",
    )
    callback_path: OwnPath = key(
        "/oauth2/callback",
        description="Path to which the provider sends browsers back. Register it there for each host. "
        "/oauth2/callback: as in oauth2-proxy.",
    )
    callback_url: Annotated[str, of("URL", _callback_url)] | None = key(
        None,
        description="One callback for all hosts, in place of `callback_path`. The hosts need its scheme and port, and "
        "must be in `match.hosts` or below `cookie_domain`. Unset: each host has its own.",
    )
    logout_url: Annotated[str, of("URL", _logout_url)] | None = key(
        None,
        description="The provider's logout with its whole query, which can contain {id_token} and {after_logout}. "
        "Unset: the discovery document names it.",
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
    secret_file: FileOrSecret | None = key(
        None,
        description="File with the secret that seals the cookies. Further lines are earlier secrets, which are still "
        "accepted. Unset: the balancer makes a secret and saves it, and a cluster shares one.",
    )

    @property
    def path_of_callback(self) -> str:
        return urlsplit(self.callback_url).path if self.callback_url else self.callback_path


Issuers = Annotated[list[Jwt], OneOrMany()]


def plain_jwt(issuers: list[Jwt], base: str) -> model.Jwt | None:
    if not issuers:
        return None
    logins = [same(one, model.Jwt, base, provider=same(one, model.Provider, base)) for one in issuers if one.issuer]
    return replace(logins[0], others=tuple(logins[1:])) if logins else model.Jwt()


def plain_oidc(login: Oidc | None, base: str) -> model.Oidc | None:
    if login is None:
        return None
    if login.issuer is None:
        return model.Oidc()
    return same(
        login,
        model.Oidc,
        base,
        provider=same(login, model.Provider, base),
        client_id=login.client_id or "",
        scopes=tuple(dict.fromkeys(("openid", *login.scopes))),
        callback_path=login.path_of_callback,
        cookie_domain=login.cookie_domain and login.cookie_domain.lower(),
    )
