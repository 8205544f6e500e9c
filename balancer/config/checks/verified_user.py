"""Finds `{user}` in request headers where it is always empty, because no authentication verifies it."""

from collections.abc import Iterator

from balancer.config.checks.access import has_login
from balancer.config.model.value_names import named
from balancer.config.reading.source import Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.config.schema.routes import Route
from balancer.errors import Problem

_EMPTY = "{user} is always empty here, because nothing verifies it; add basic_auth, forward_auth, jwt or oidc"


def check_verified_user(file: File, source: Source) -> Iterator[Problem]:
    if source.damaged(("listeners",)) or source.damaged(("routes",)):
        return
    routes = [route for route in file.routes if route.enabled]
    has_other_routes = file.containers is not None or bool(file.include)  # they may come later, with a login
    for name, listener in file.listeners.items():
        places = list(_with_user(listener, ("listeners", name)))
        if not places or has_other_routes or has_login(listener, listener):
            continue
        if not any(listener.serves(route.name) and has_login(route, listener) for route in routes):
            yield from _problems(places, source, is_proxied=bool(listener.trusted_proxies))
    for index, route in enumerate(file.routes):
        places = list(_with_user(route, ("routes", index))) if route.enabled else []
        listeners = [each for each in file.listeners.values() if places and each.serves(route.name)]
        if listeners and not any(has_login(route, listener) for listener in listeners):
            yield from _problems(places, source, is_proxied=any(each.trusted_proxies for each in listeners))


def _problems(places: list[Path], source: Source, *, is_proxied: bool) -> Iterator[Problem]:
    """Behind a proxy, the file probably relies on the proxy's authentication, and its users would lose their names."""
    for place in places:
        if is_proxied:
            advice = f'if the proxy in front authenticates and sets this header, write "{{header.{place[-1]}}}"'
            yield source.problem(place, f"{_EMPTY}; {advice}")
        else:
            yield source.problem(place, f"{_EMPTY}, or remove this header", warning=True)


def _with_user(part: Listener | Route, place: Path) -> Iterator[Path]:
    request = part.headers.request
    for key, headers in (("set", request.set), ("add", request.add), ("default", request.default)):
        for name, text in headers.items():
            if "user" in named(text):
                yield (*place, "headers", "request", key, name)
