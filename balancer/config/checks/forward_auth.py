"""Checks of logins by another service."""

import re
from collections.abc import Iterator

from balancer.config import model
from balancer.config.checks.headers import message_edits, own_field, values
from balancer.config.checks.unknown_pool import no_such_pool
from balancer.config.model.value_names import named
from balancer.config.reading.source import Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.forward_auth import ForwardAuth
from balancer.config.schema.headers import HeaderEdits
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import is_off, shown
from balancer.errors import Problem

OF_REQUEST = (*model.SET_ONLY_FIELDS, "via", "cdn-loop")
_PATH_OF_URL = re.compile(r"(?:[a-z]+://[^/]*)?(/[!-~]*)")
_FOR_SIGN_IN = ("url", "location")  # only `sign_in` can contain these values


def check_forward_auth(file: File, source: Source) -> Iterator[Problem]:
    places: list[tuple[Path, list[ForwardAuth]]] = [
        (("listeners", name, "forward_auth"), listener.forward_auth) for name, listener in file.listeners.items()
    ]
    places += [(("routes", index, "forward_auth"), route.forward_auth) for index, route in enumerate(file.routes)]
    for place, services in places:
        if source.given(place):
            yield from _services(services, place, file, source)
    for index, route in enumerate(file.routes):
        logins = _logins_of(route, file)
        yield from _service_itself(route, logins, ("routes", index), source)
        yield from _forged(route.headers.request, logins, ("routes", index, "headers", "request"), source)


def _services(services: list[ForwardAuth], place: Path, file: File, source: Source) -> Iterator[Problem]:
    if not services and not source.damaged(place):
        yield source.problem(place, "the list has no service; add one, or write off if clients need no login")
    is_list = source.given((*place, 0))
    for index, login in enumerate(services):
        spot = (*place, index) if is_list else place
        earlier = services[:index]
        is_empty = login.pool is None and not source.names(spot) and not source.damaged(spot)
        lifts = place[0] == "routes" and index == 0 and is_off(source.written(spot))
        if is_empty and len(services) > 1 and not lifts:
            yield source.problem(spot, "names no service, but all services of a list must agree; remove this item")
        if login.user is not None and any(other.user is not None for other in earlier):
            yield source.problem((*spot, "user"), "an earlier service already names the user; remove one of the two")
        yield from _pool(login, spot, file, source)
        yield from _fields(login, spot, source)
        yield from _sign_in(login, spot, source)
        yield from _forged(login.headers, earlier, (*spot, "headers"), source)


def _pool(login: ForwardAuth, place: Path, file: File, source: Source) -> Iterator[Problem]:
    pools = source.names(("pools",))
    if login.pool is None:
        if source.names(place) and not source.damaged((*place, "pool")):
            yield source.problem(place, "has no pool for the service; write pool: NAME", missing="pool")
    elif login.pool not in pools:
        path = _PATH_OF_URL.fullmatch(login.pool)
        more = "" if path is None else f"; the path is a key of its own: {{pool: NAME, path: {path[1]}}}"
        yield source.problem((*place, "pool"), f"{no_such_pool(login.pool, pools)}{more}")
    elif login.pool in file.pools and file.pools[login.pool].fastcgi is not None:
        yield source.problem(
            (*place, "pool"), f"{shown(login.pool)} speaks FastCGI; the login service must answer HTTP requests"
        )


def _fields(login: ForwardAuth, place: Path, source: Source) -> Iterator[Problem]:
    seen: set[str] = set()
    for index, text in enumerate(login.copy_headers):
        spot = (*place, "copy_headers", index)
        name = text.rpartition(">")[2]
        yield from own_field(name, spot, source)
        if name.lower() in OF_REQUEST:
            yield source.problem(spot, f"{name} belongs to the request itself; remove it")
        if name.lower() in seen:
            yield source.problem(spot, f"{name} occurs twice; remove one of the two")
        seen.add(name.lower())
    yield from message_edits(login.headers, (*place, "headers"), source, ())


def _sign_in(login: ForwardAuth, place: Path, source: Source) -> Iterator[Problem]:
    text = login.sign_in
    if text is None:
        return
    spot = (*place, "sign_in")
    yield from values(text, spot, source, _FOR_SIGN_IN)
    if "url" in named(text.partition("?")[0]):
        yield source.problem(spot, "{url} can only be used after a question mark, as in /sign_in?rd={url}")
    if "location" in named(text) and text != "{location}":
        yield source.problem(spot, "{location} is a whole URL; write it alone, or use {url} for the requested URL")


def _logins_of(route: Route, file: File) -> list[ForwardAuth]:
    """Return the login services for `route`. Each listener can set a different service."""
    listeners = () if "forward_auth" in route.lifted else file.listeners.values()
    inherited = [login for one in listeners if one.serves(route.name) for login in one.forward_auth]
    found = [*inherited, *route.forward_auth]
    return [login for login in found if login.pool is not None]


def _service_itself(route: Route, logins: list[ForwardAuth], place: Path, source: Source) -> Iterator[Problem]:
    """Warn if the route to the login service itself needs a login. Clients could then never log in."""
    if route.pool is not None and any(login.pool == route.pool for login in logins):
        yield source.problem(
            (*place, "pool"),
            f"{shown(route.pool)} decides about logins, and this route needs one, so no client can reach the page for "
            "it; add forward_auth: off to this route",
            warning=True,
        )


def _forged(request: HeaderEdits, logins: list[ForwardAuth], place: Path, source: Source) -> Iterator[Problem]:
    """Warn about `{header.NAME}` in a request field if `copy_headers` has the same NAME. The user probably wants the
    value from the login service, but this placeholder is the value that the client sent.
    """
    copied = {name.lower() for login in logins for text in login.copy_headers for name in text.split(">")}
    for key, fields in (("set", request.set), ("add", request.add), ("default", request.default)):
        for name, text in fields.items():
            family_and_member = [value.partition(".") for value in named(text)]
            found = [member for family, _, member in family_and_member if family == "header"]
            for member in found:
                if member.lower() in copied:
                    yield source.problem(
                        (*place, key, name),
                        f"{{header.{member}}} is what the client sent, and not the answer of the login service; write "
                        f"copy_headers: [{member}>{name}] in forward_auth",
                        warning=True,
                    )
