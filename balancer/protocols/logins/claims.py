"""Decides from the claims of a signed token whether it is valid (RFC 7519 section 4.1), and whether its user may enter.

Invariant: each refusal names the claim, with the found and the expected value, and never contains the token.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from balancer.config.model import Jwt, Oidc, TokenLogin
from balancer.errors import BalancerError

type Claims = Mapping[str, object]
ANY: Final = "*"
ROLE_CLAIMS: Final = ("realm_access", "resource_access")  # by default, Keycloak has these only in the access token
SHOWN_MAX: Final = 160  # characters of a value in a message; a user can have hundreds of groups
_LAST_TIME: Final = 1e11  # in the year 5138; larger times are in milliseconds by mistake
_SPACE_SEPARATED: Final = ("scope", "scp")  # RFC 8693 section 4.2, and Entra's name for it


class TokenError(BalancerError):
    """The message is a clause that can follow "because"."""


class ExpiredError(TokenError):
    pass


class EarlyError(TokenError):
    pass


def claim(claims: Claims, name: str) -> object:
    """`a.b` is also the member `b` of the claim `a`. Returns None if there is no such claim."""
    if name in claims:
        return claims[name]
    for outer, members in claims.items():  # names can be URLs, which have dots of their own
        if isinstance(members, dict) and name.startswith(f"{outer}."):
            found = claim(members, name[len(outer) + 1 :])
            if found is not None:
                return found
    return None


def values_of(claims: Claims, name: str) -> list[str]:
    """Return the items of a list, or the one value of another claim."""
    found = claim(claims, name)
    if isinstance(found, str) and name in _SPACE_SEPARATED:
        return found.split()
    return [_text(each) for each in (found if isinstance(found, list) else [found]) if each not in (None, "")]


def text_of(claims: Claims, name: str) -> str:
    """Join a list by commas. A comma within an item is escaped, so that the group `a,admins` is not two groups."""
    found = claim(claims, name)
    if isinstance(found, list):
        return ",".join(each.replace(",", "%2C") for each in values_of(claims, name))
    return "" if found is None else _text(found)


def _text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value, separators=(",", ":"))


def shown(value: object) -> str:
    text = "missing" if value is None else json.dumps(value)
    return text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}..."


def _mismatch(claims: Claims, name: str, expected: Collection[str]) -> str:
    wanted = shown(next(iter(expected))) if len(expected) == 1 else f"one of {shown(list(expected))}"
    return f"the claim `{name}` is {shown(claim(claims, name))}, expected {'a value' if ANY in expected else wanted}"


def check_issuer(claims: Claims, login: TokenLogin) -> None:
    if claims.get("iss") != login.provider.issuer:
        raise TokenError(_mismatch(claims, "iss", [login.provider.issuer]))


def valid_until(claims: Claims, login: TokenLogin, audiences: Collection[str], now: float) -> float:
    """Raises TokenError unless the token is valid now."""
    check_issuer(claims, login)
    if ANY not in audiences and set(audiences).isdisjoint(values_of(claims, "aud")):
        raise TokenError(_mismatch(claims, "aud", audiences))
    expires = _time(claims, "exp")
    allowed = f"expected at most {login.leeway:g} s (`leeway`)"
    if now >= expires + login.leeway:
        raise ExpiredError(f"the token has expired: the claim `exp` is {now - expires:.0f} s in the past, {allowed}")
    for name in ("nbf", "iat"):
        if name in claims and (ahead := _time(claims, name) - now) > login.leeway:
            raise EarlyError(f"the claim `{name}` is {ahead:.0f} s in the future, {allowed}")
    return expires + login.leeway


def _time(claims: Claims, name: str) -> float:
    found = claims.get(name)
    if isinstance(found, bool) or not isinstance(found, int | float) or not 0 <= found < _LAST_TIME:
        raise TokenError(f"the claim `{name}` is {shown(found)}, expected the seconds since 1970")
    return float(found)


def user_claims(token: Claims, userinfo: Claims | None, login: Oidc, nonce: str, now: float) -> Claims:
    """Check an ID token, and add userinfo (OpenID Connect Core, sections 3.1.3.7 and 5.3.2). Raises TokenError."""
    valid_until(token, login, [login.client_id], now)
    if token.get("azp", login.client_id) != login.client_id:
        raise TokenError(_mismatch(token, "azp", [login.client_id]))
    if token.get("nonce") != nonce:
        raise TokenError("the claim `nonce` is not that of this login")
    if not values_of(token, "sub"):
        raise TokenError(_mismatch(token, "sub", [ANY]))
    if userinfo is None:
        return {**token, "email_verified": email_mark(token)}
    if userinfo.get("sub") != token["sub"]:
        raise TokenError(f"in userinfo, {_mismatch(userinfo, 'sub', values_of(token, 'sub'))}")
    merged = {**userinfo, **token}
    # One source must not vouch for the address of the other.
    flags = [email_mark(each) for each in (token, userinfo) if each.get("email") == merged.get("email")]
    return merged | {"email_verified": next((flag for flag in flags if flag is not None), None)}


def roles_in(access_token: Claims, id_token: Claims) -> Claims:
    if any(access_token.get(name) != id_token.get(name) for name in ("iss", "sub")):
        return {}
    return {name: access_token[name] for name in ROLE_CLAIMS if name in access_token}


def email_mark(claims: Claims) -> bool | None:
    """Whether the address is verified, or None if the provider does not say. Entra ID has a claim of its own."""
    for name in ("email_verified", "xms_edov"):
        if claims.get(name) is not None:
            return text_of(claims, name).lower() == "true"
    return None


def trusts_email(claims: Claims, login: TokenLogin) -> bool:
    mark = email_mark(claims)
    return login.unverified_emails or (login.unmarked_emails if mark is None else mark)


def trusted(claims: Claims, login: TokenLogin) -> Claims:
    """Leave out an unverified email address: at many providers, users can enter any."""
    if trusts_email(claims, login):
        return claims
    return {name: value for name, value in claims.items() if name != "email"}


def denial(claims: Claims, login: TokenLogin) -> str:
    """Return why the user may not enter, or ""."""
    usable = trusted(claims, login)

    def reason(name: str, expected: Collection[str]) -> str:
        if claims.get(name) and name not in usable:
            key = "unmarked_emails" if email_mark(claims) is None else "unverified_emails"
            return f"{_mismatch(claims, 'email_verified', ['true'])} (see `{key}`)"
        return _mismatch(claims, name, expected)

    for name, expected in login.require.items():
        if not _has(usable, name, expected):
            return reason(name, expected)
    addresses = [*login.emails, *(f"*@{domain}" for domain in login.domains)]
    rules = [("email", addresses, _has_email(usable, login))] if addresses else []
    if login.groups:
        rules.append((login.groups_claim, list(login.groups), _has(usable, login.groups_claim, login.groups)))
    if login.admit == "either" and any(holds for _, _, holds in rules):
        return ""
    return ", and ".join(reason(name, expected) for name, expected, holds in rules if not holds)


def client_denial(claims: Claims, login: Jwt, clients: Sequence[Oidc]) -> str:
    """Return why each `oidc` of the token's audience refuses its user, or "". Refused users get ID tokens too.

    Programs can get tokens for the same audience. These have no `nonce`, and own rules of `jwt` decide about them.
    """
    if login.has_rules and "nonce" not in claims:
        return ""
    audiences = values_of(claims, "aud")
    owners = [each for each in clients if each.provider.issuer == login.provider.issuer and each.client_id in audiences]
    reasons = [denial(claims, each) for each in owners]
    if not reasons or "" in reasons:
        return ""
    return f"the rules of `oidc` apply to tokens for its client {owners[0].client_id}, and {reasons[0]}"


def _has(claims: Claims, name: str, expected: Collection[str]) -> bool:
    content = claim(claims, name)
    if isinstance(content, dict):  # Zitadel's roles are the keys of an object
        values = [key for key, member in content.items() if member]
    else:
        values = values_of(claims, name)
    return any(value in expected or (ANY in expected and value != "false") for value in values)


def _has_email(claims: Claims, login: TokenLogin) -> bool:
    email = claims.get("email")
    if not isinstance(email, str) or email.count("@") != 1:
        return False
    email = email.encode().lower().decode()  # only ASCII: `str.lower` turns the Kelvin sign into k
    return email in login.emails or email.partition("@")[2] in login.domains


def tested_claims(login: Oidc) -> list[tuple[str, tuple[str, ...]]]:
    """Return the claims that `denial` reads, each with the values that matter."""
    email = [("email", (ANY,))] if login.emails or login.domains else []
    return [*login.require.items(), *email, *([(login.groups_claim, login.groups)] if login.groups else [])]


def reduced(claims: Claims, kept: Mapping[str, Collection[str]]) -> dict[str, object]:
    """Return only the `kept` claims, and of a list only the items that matter, because a cookie is small."""
    found = {name: claim(claims, name) for name in kept}
    for name, values in kept.items():
        if ANY not in values and isinstance(found[name], list):
            found[name] = [value for value in values_of(claims, name) if value in values]
    return found
