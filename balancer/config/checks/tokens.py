"""Checks of `jwt` and `oidc`: each login by itself, and then together with its routes and the other logins."""

import re
from collections.abc import Iterator
from itertools import product
from typing import Final
from urllib.parse import urlsplit

from balancer.config import model
from balancer.config.checks.forward_auth import OF_REQUEST
from balancer.config.checks.headers import own_field
from balancer.config.checks.unknown_pool import no_such_pool
from balancer.config.model.tokens import covers_host, is_loopback, token_logins
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.fields import located
from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.config.schema.tokens import EVERYBODY, Jwt, Oidc, plain_jwt, plain_oidc
from balancer.errors import Problem

_DISCOVERY: Final = "/.well-known/openid-configuration"
_RULES: Final = ("emails", "domains", "groups", "require")
_RESERVED: Final = (
    *OF_REQUEST,
    *("authorization", "cookie", "content-type", "expect", "forwarded", "x-request-id"),
    *("x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-proto"),
)


def check_tokens(file: File, source: Source, base: str) -> Iterator[Problem]:
    parts: list[tuple[Path, Listener | Route]] = [(("listeners", name), one) for name, one in file.listeners.items()]
    parts += [(("routes", index), route) for index, route in enumerate(file.routes)]
    logins: dict[Path, Jwt | Oidc] = {}
    for place, part in parts:
        issuers = _issuers_by_place(part, place, source)
        yield from _issuers(issuers, (*place, "jwt"), source)
        for spot, login in (*issuers.items(), ((*place, "oidc"), part.oidc)):
            if login is not None and not source.written(spot):  # a single value is off
                logins[spot] = login
    clients = {(login.issuer, login.client_id) for login in logins.values() if isinstance(login, Oidc)}
    for place, part in parts:
        yield from _wide_audiences(part, place, clients, source)
    for place, login in logins.items():
        yield from _provider(login, place, source)
        yield from _pool(login, place, file, source)
        yield from _claims(login, place, source)
        yield from _both_or_either(login, place, source)
        yield from _jwt(login, place, source) if isinstance(login, Jwt) else _oidc(login, place, source)
    yield from _secrets(logins, source, base)
    for name in file.listeners if logins else ():
        yield from _routes(name, file, source)


def has_oidc(file: File) -> bool:
    """Its paths are checked against the hosts and paths of all routes."""
    parts: list[Listener | Route] = [*file.listeners.values(), *file.routes]
    return any(part.oidc is not None for part in parts)


def logins_of(part: Listener | Route, listener: Listener) -> list[Jwt | Oidc]:
    """Return the logins that apply to `part`, which is `listener` or one of its routes."""
    found = token_logins(_plain(listener), _plain(part)) or model.TokenLogins()
    issuers = (part.jwt or listener.jwt) if found.jwt else []
    oidc = (part.oidc or listener.oidc) if found.oidc else None
    return [*issuers, oidc] if oidc else [*issuers]


def _plain(part: Listener | Route) -> model.TokenLogins:
    return model.TokenLogins(jwt=plain_jwt(part.jwt, ""), oidc=plain_oidc(part.oidc, ""))


def _issuers_by_place(part: Listener | Route, place: Path, source: Source) -> dict[Path, Jwt]:
    if source.given((*place, "jwt", 0)):
        return {(*place, "jwt", index): login for index, login in enumerate(part.jwt)}
    return {(*place, "jwt"): part.jwt[0]} if part.jwt else {}


def _issuers(logins: dict[Path, Jwt], place: Path, source: Source) -> Iterator[Problem]:
    if not source.given(place) or source.damaged(place):
        return
    if not logins:
        yield source.problem(place, "the list has no issuer; add one, or write off if clients need no token")
    earlier: list[Jwt] = []
    for spot, login in logins.items():
        if source.written(spot) and len(logins) > 1:
            yield source.problem(spot, "names no issuer; remove this item")
        elif any(login.issuer == other.issuer for other in earlier):
            yield source.problem((*spot, "issuer"), "is in this list twice; write one item with all its audiences")
        elif earlier and _carriers(login) != _carriers(earlier[0]):
            yield source.problem(
                spot, "a backend could read an unchecked token; write the same from_header and from_cookie in all items"
            )
        earlier.append(login)


def _carriers(login: Jwt) -> tuple[str, str | None]:
    return login.from_header.lower(), login.from_cookie


def _wide_audiences(
    part: Listener | Route, place: Path, clients: set[tuple[str | None, str | None]], source: Source
) -> Iterator[Problem]:
    """The client of an `oidc` beside the `jwt` is harmless, because its rules apply to its tokens."""
    beside = part.oidc and (part.oidc.issuer, part.oidc.client_id)
    for spot, login in _issuers_by_place(part, place, source).items():
        if any(getattr(login, key) for key in _RULES) or source.damaged(spot):
            continue
        for audience in login.audiences:
            client = login.issuer, audience
            if audience == "*" or (client in clients and client != beside):
                whose = "each client of this issuer" if audience == "*" else f"the client {audience} of `oidc`"
                yield source.problem(
                    (*spot, "audiences"),
                    f"admits every user of {whose}, by the ID token; write an audience of this service alone, or add "
                    f"emails, domains or groups; {EVERYBODY}",
                    warning=audience == "*",  # the word says what it does
                )


def _both_or_either(login: Jwt | Oidc, place: Path, source: Source) -> Iterator[Problem]:
    """oauth2-proxy demands both. So does a stored shared configuration that does not choose."""
    addresses = " or ".join(f"`{key}`" for key in ("emails", "domains") if getattr(login, key))
    if addresses and login.groups and not source.given((*place, "admit")):
        message = (
            f"write admit: both if a user must be in {addresses} and also in `groups`, or admit: either if one of the "
            "two is enough"
        )
        yield source.problem((*place, "groups", KEY), message, may_be_stored=True)


def _required(key: str, advice: str, place: Path, source: Source) -> Iterator[Problem]:
    if not source.damaged((*place, key)) or not source.given((*place, key)):
        yield source.problem(place, f"is missing; write {advice}", missing=key)


def _provider(login: Jwt | Oidc, place: Path, source: Source) -> Iterator[Problem]:
    if login.issuer is None:
        yield from _required("issuer", "the claim `iss` of the tokens, such as https://id.example.com", place, source)
        return
    if source.given((*place, "keys_file")):
        for key in ("keys_url", "discovery_url", "token_file", "pool", "ca"):
            if source.given((*place, key)):
                yield source.problem((*place, key), "has no effect with keys_file; remove one of the two")
        return
    key, url = "issuer", login.issuer
    if isinstance(login, Jwt) and source.given((*place, "keys_url")):
        key, url = "keys_url", login.keys_url or ""
        if login.discovery_url:
            yield source.problem((*place, "discovery_url"), "has no effect with keys_url; remove one of the two")
    elif source.given((*place, "discovery_url")):
        key, url = "discovery_url", login.discovery_url or ""
    if url and (problem := _url_problem(url, has_pool=source.given((*place, "pool")))):
        yield source.problem((*place, key), problem)
    elif key == "issuer" and (plain := url.partition("?")[0].partition(_DISCOVERY)[0]) != url:
        yield source.problem((*place, key), f"must be the claim `iss` of the tokens; write {plain}")


def _host_of(url: str) -> str:
    """Return "" if the balancer cannot request `url`."""
    try:
        parts = urlsplit(url)
        is_valid = re.fullmatch(r"https?://[!-\"$-~]+", url) and parts.port != 0 and "@" not in parts.netloc
    except ValueError:
        return ""
    return parts.hostname or "" if is_valid else ""


def _url_problem(url: str, *, has_pool: bool) -> str:
    host = _host_of(url)
    if not host:
        return "is no URL from which keys can be fetched; write one such as https://id.example.com, without a password"
    if url.startswith("http:") and not has_pool and not is_loopback(host):
        return "with plain http, others on the network could forge logins; write https, or name a `pool` as the way"
    return ""


def _pool(login: Jwt | Oidc, place: Path, file: File, source: Source) -> Iterator[Problem]:
    if login.pool is None:
        return
    spot, pools, pool = (*place, "pool"), source.names(("pools",)), file.pools.get(login.pool)
    if login.pool not in pools:
        yield source.problem(spot, no_such_pool(login.pool, pools))
    elif pool is not None and pool.fastcgi is not None:
        yield source.problem(spot, f"{shown(login.pool)} speaks FastCGI; the provider must answer HTTP requests")
    elif pool is not None and pool.protocol == "http2":
        yield source.problem(
            spot,
            "the provider is asked with HTTP/1.1, which this pool may not speak; if so, name another",
            warning=True,
        )


def _claims(login: Jwt | Oidc, place: Path, source: Source) -> Iterator[Problem]:
    for name, values in login.require.items():
        if not values and not source.damaged((*place, "require", name)):
            yield source.problem((*place, "require", name), 'no user has one of no values; add one, or write "*"')
        yield from _patterns(values, (*place, "require", name), source)
    yield from _patterns(login.groups, (*place, "groups"), source)
    seen: dict[str, str] = {}
    for name in login.headers:
        spot, usual = (*place, "headers", name, KEY), name.lower().replace("_", "-")
        yield from own_field(usual, spot, source)
        if usual in _RESERVED or (isinstance(login, Jwt) and usual == login.from_header.lower()):
            yield source.problem(spot, f"{name} belongs to the request itself; write another field, such as X-User")
        if "*" in name:
            yield source.problem(spot, "means several fields; list each of them, such as X-User: sub")
        if (first := seen.setdefault(usual, name)) != name:
            yield source.problem(spot, f"is the same field as {first}; keep one of the two")


def _patterns(values: list[str], place: Path, source: Source) -> Iterator[Problem]:
    for value in values:
        if "*" in value and value != "*":
            message = f"{shown(value)} is no pattern, and matches only itself; list the values, or test another claim"
            yield source.problem(place, message, warning=True)


def _jwt(login: Jwt, place: Path, source: Source) -> Iterator[Problem]:
    if not login.audiences:
        advice = 'the claim `aud` of tokens for this service, or "*" to accept those for other services too'
        yield from _required("audiences", advice, place, source)
    field = login.from_header.lower()
    if field != "authorization" and field in (*_RESERVED, *model.UNEDITABLE_FIELDS):
        yield source.problem((*place, "from_header"), "cannot carry a token; write another field, or from_cookie: NAME")


def _oidc(login: Oidc, place: Path, source: Source) -> Iterator[Problem]:
    if login.client_id is None:
        yield from _required("client_id", "the ID that the provider has given to this site", place, source)
    if login.client_secret is not None and login.client_secret_file is not None:
        yield source.problem((*place, "client_secret_file"), "client_secret is set too; remove one of the two")
    if login.secret_file is not None and login.secret_file == login.client_secret_file:
        yield source.problem((*place, "secret_file"), "the provider knows this secret; name another file, or none")
    if not any(getattr(login, key) for key in _RULES) and not source.damaged(place):
        yield source.problem((*place, KEY), f"does not say who may enter; add emails, domains or groups; {EVERYBODY}")
    if source.given((*place, "callback_path")) and login.callback_path != login.path_of_callback:
        yield source.problem((*place, "callback_path"), "callback_url has another path; remove one of the two")
    if "{after_logout}" in (login.logout_url or "") and not source.given((*place, "after_logout")):
        yield from _required("after_logout", "the page for {after_logout} in logout_url", place, source)
    if login.after_logout in (login.logout_path, login.path_of_callback):
        yield source.problem((*place, "after_logout"), "belongs to the login itself; write the path of an open page")


def _secrets(logins: dict[Path, Jwt | Oidc], source: Source, base: str) -> Iterator[Problem]:
    """The supervisor finds a secret by issuer and client ID."""
    first: dict[tuple[str, str], tuple[Path, object]] = {}
    for place, login in logins.items():
        if isinstance(login, Oidc) and login.issuer and login.client_id and not source.damaged(place):
            secret = login.client_secret, login.client_secret_file and located(login.client_secret_file, base)
            other, known = first.setdefault((login.issuer, login.client_id), (place, secret))
            if known != secret:
                line = source.line(other, seen_from=place)
                yield source.problem((*place, "client_id"), f"has another secret in {line}; write the same in both")


def _routes(name: str, file: File, source: Source) -> Iterator[Problem]:
    listener = file.listeners[name]
    callbacks: dict[str, set[str]] = {}  # the hosts of each path
    logouts: list[tuple[Path, str, list[str]]] = []
    served = [(index, one) for index, one in enumerate(file.routes) if one.enabled and listener.serves(one.name)]
    for index, route in served:
        for login in logins_of(route, listener):
            owner: Path = ("routes", index) if login in (*route.jwt, route.oidc) else ("listeners", name)
            yield from _provider_itself(login, route, ("routes", index), source)
            if isinstance(login, Jwt):
                yield from _beside_password(login, route, listener, (*owner, "jwt", KEY), source)
                continue
            yield from _cookie_domain(login, route, (*owner, "oidc", "cookie_domain"), source)
            if login.callback_url and not route.match.hosts and not login.cookie_domain:
                message = "with callback_url, a login returns only to named hosts; add match.hosts to this route"
                yield source.problem(("routes", index), message, warning=True)
            callbacks.setdefault(login.path_of_callback, set()).update(route.match.hosts or ["*"])
            logouts.append(((*owner, "oidc", "logout_path"), login.logout_path, route.match.hosts))
    for place, path, hosts in logouts:
        if _overlap(hosts, callbacks.get(path, set())):
            yield source.problem(place, f"{path} is both logout_path and callback_path; change one of the two")
    for (index, route), path in product(served, callbacks):
        own = [each.rstrip("/") for each in (*route.match.path, *route.match.path_prefix)]
        is_meant = path in own or (path.rpartition("/")[0] or path) in own
        if is_meant and _overlap(route.match.hosts, callbacks[path]) and not logins_of(route, listener):
            message = f"`oidc` answers {path} itself; if this route needs that path, change callback_path"
            yield source.problem(("routes", index, "match"), message, warning=True)


def _overlap(hosts: list[str], others: set[str]) -> bool:
    """Whether a name can match both. Empty `hosts` match all names."""
    return any(covers_host(one, other) or covers_host(other, one) for one, other in product(hosts or ["*"], others))


def _beside_password(login: Jwt, route: Route, listener: Listener, place: Path, source: Source) -> Iterator[Problem]:
    password = route.basic_auth or listener.basic_auth
    if password is not None and (password.file or password.users) and login.from_header.lower() == "authorization":
        yield source.problem(
            place,
            f"route {shown(route.name)} also has basic_auth, and Authorization cannot carry both; switch one off "
            "there, or write from_header",
        )


def _cookie_domain(login: Oidc, route: Route, place: Path, source: Source) -> Iterator[Problem]:
    domain = (login.cookie_domain or "").lower()
    for host in route.match.hosts if domain else ():
        if not f".{host}".endswith(f".{domain}"):
            yield source.problem(
                place, f"browsers refuse this cookie from {host}; write a domain that contains it, or remove this key"
            )


def _provider_itself(login: Jwt | Oidc, route: Route, place: Path, source: Source) -> Iterator[Problem]:
    host = _host_of(login.issuer or "")
    leads_there = host in route.match.hosts and not is_loopback(host)
    if isinstance(login, Oidc):
        leads_there = leads_there or (login.pool is not None and login.pool == route.pool)
    elif login.pool or login.keys_file or login.keys_url or login.discovery_url:
        return
    if leads_there and route.match.model_fields_set <= {"hosts"}:
        key = "oidc" if isinstance(login, Oidc) else "jwt"
        message = f"leads to the provider, but needs its login, so nobody can log in; write {key}: off in this route"
        yield source.problem(place, message, warning=True)
