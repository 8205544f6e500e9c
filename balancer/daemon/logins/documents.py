"""Reads what a provider sends: its metadata (OpenID Connect Discovery 1.0), key set, tokens and errors. No I/O.

Invariant: no message quotes the answer to a request with a code, token or secret, because providers may echo these.
"""

import base64
import re
from collections.abc import Iterable
from typing import Annotated, Final
from urllib.parse import urlsplit

import msgspec

from balancer.config.model import Provider
from balancer.config.model.tokens import is_loopback
from balancer.errors import BalancerError
from balancer.protocols.logins.claims import claim, email_mark, shown

# Without a user, a fragment, or a character that could end a field. Browsers accept at least this length.
_URL: Final = re.compile(r"https?://[\w.:\[\]-]{1,260}([/?][\w.~:/?@!$&'()*+,;=%\[\]-]{0,1700})?", re.ASCII)
# RFC 6749 sections 4.1.2.1 and 5.2, and OpenID Connect Core section 3.1.2.6
_ERROR_CODE: Final = re.compile(
    r"\b(invalid_(request|client|grant|scope)|unauthorized_client|unsupported_(grant|response)_type|access_denied"
    r"|server_error|temporarily_unavailable|(interaction|login|consent)_required)\b"
)
CHECK_URL: Final = "Correct `issuer`, `discovery_url` or `keys_url`. The issuer is the claim `iss` of the tokens."


class ProviderError(BalancerError):
    """The message is a clause for operators. `remedy` is empty if the usual one applies."""

    def __init__(self, text: str, remedy: str = "") -> None:
        super().__init__(text)
        self.remedy = remedy


class Metadata(msgspec.Struct, frozen=True):
    issuer: str = ""
    keys_url: str = msgspec.field(name="jwks_uri", default="")
    login_url: str | None = msgspec.field(name="authorization_endpoint", default=None)
    token_url: str | None = msgspec.field(name="token_endpoint", default=None)
    userinfo_url: str | None = msgspec.field(name="userinfo_endpoint", default=None)
    logout_url: str | None = msgspec.field(name="end_session_endpoint", default=None)
    auth_methods: tuple[str, ...] | None = msgspec.field(name="token_endpoint_auth_methods_supported", default=None)

    @property
    def wants_secret_in_body(self) -> bool:
        methods = self.auth_methods or ()
        return "client_secret_post" in methods and "client_secret_basic" not in methods


class Tokens(msgspec.Struct, frozen=True):
    id_token: str | None = None
    access_token: Annotated[str, msgspec.Meta(pattern=r"\A[ -~]*\Z")] | None = None  # goes into a header field
    error: str | None = None


class _KeySet(msgspec.Struct, frozen=True):
    keys: list[dict[str, object]]


def decoded[T](body: bytes, kind: type[T]) -> T | None:
    try:
        return msgspec.json.decode(body.removeprefix(b"\xef\xbb\xbf"), type=kind)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def discovery_url(provider: Provider) -> str:
    return provider.discovery_url or f"{provider.issuer.removesuffix('/')}/.well-known/openid-configuration"


def without_query(url: str) -> str:
    """Return a URL for messages. A query can have an API key."""
    return url.partition("?")[0]


def is_safe_url(url: str) -> bool:
    try:
        return bool(_URL.fullmatch(url) and urlsplit(url).hostname and urlsplit(url).port != 0)
    except ValueError:
        return False


def read_metadata(body: bytes, provider: Provider, *, for_oidc: bool) -> Metadata:
    """Return only checked URLs. Issuers of tokens for programs often have none for logins. Raises ProviderError."""
    found = decoded(body, Metadata)
    if found is None or not found.issuer:
        raise ProviderError(f"{without_query(discovery_url(provider))} has no OpenID configuration in JSON", CHECK_URL)
    if found.issuer != provider.issuer:
        text = f"it calls itself {shown(found.issuer)}, but `issuer` is {shown(provider.issuer)}"
        remedy = f"Write `issuer: {shown(found.issuer)}`"
        if found.issuer.rstrip("/") == provider.issuer.rstrip("/"):
            text += ", which differs in the trailing slash"
        elif provider.discovery_url is None:
            remedy += f" and `discovery_url: {shown(discovery_url(provider))}`"
        raise ProviderError(text, f"{remedy}, or correct the provider's public URL.")
    _check_url("jwks_uri", found.keys_url, provider)
    if not for_oidc:
        return Metadata(found.issuer, found.keys_url)
    _check_url("authorization_endpoint", found.login_url, provider)
    _check_url("token_endpoint", found.token_url, provider)
    for name, url in (("userinfo_endpoint", found.userinfo_url), ("end_session_endpoint", found.logout_url)):
        if url:
            _check_url(name, url, provider)
    return found


def _check_url(name: str, url: str | None, provider: Provider) -> None:
    """A remote provider must not point at the plain services of this machine."""
    if url and is_safe_url(url):
        is_local = all(is_loopback(urlsplit(each).hostname or "") for each in (url, discovery_url(provider)))
        if url.startswith("https:") or is_local or provider.pool is not None:
            return
    raise ProviderError(
        f"its `{name}` is {shown(url or None)}, expected a URL with https",
        "Correct the provider's public URL. Behind a proxy, let the provider trust X-Forwarded-Proto.",
    )


def read_keys(body: bytes, url: str) -> bytes:
    """Return the key set in a fixed order, so that only other keys count as a change. Raises ProviderError."""
    found = decoded(body, _KeySet)
    if found is None or not any("kty" in key for key in found.keys):
        raise ProviderError(
            f'{without_query(url)} has no key set, expected {{"keys": [...]}} with a key',
            "Give the provider a key for signatures, such as one for RS256, or correct `keys_url`.",
        )
    return b'{"keys":[%b]}' % b",".join(sorted(msgspec.json.encode(key, order="sorted") for key in found.keys))


def error_code(text: str) -> str:
    """Return the standard error code in `text`, or ""."""
    found = _ERROR_CODE.search(text)
    return found[0] if found else ""


def missing_claims(token: str, names: Iterable[str]) -> set[str]:
    """An unreadable token lacks nothing, because the worker refuses it anyway."""
    try:
        claims = decoded(base64.urlsafe_b64decode(token.split(".")[1] + "=="), dict[str, object])
    except IndexError, ValueError:
        return set()
    if claims is None:
        return set()
    claims["email_verified"] = email_mark(claims)
    return {name for name in names if claim(claims, name) is None}


def redirect_within_origin(url: str, location: bytes) -> str:
    """Return the URL in a Location, or "" if it is at another server, which must not get our token."""
    parts = urlsplit(url)
    origin = f"{parts.scheme}://{parts.netloc}"
    target = location.decode("latin-1").removeprefix(origin)
    is_path = target.startswith("/") and not target.startswith("//")
    return origin + target if is_path and is_safe_url(origin + target) else ""
