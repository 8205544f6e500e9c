"""Describes what the cache of a route does with a request. Only a running worker knows whether it is a hit."""

from collections.abc import Iterator
from typing import Final

from balancer.cache.rules.keys import ANONYMOUS, LOGGED_IN, Keys, audience_of, sticky_cookies
from balancer.cache.rules.urls import ANY_QUERY, SAFE_METHODS, url_of
from balancer.config import model
from balancer.config.checks.resilience import written
from balancer.routing.values import RequestValues

_AUDIENCES: Final = {
    ANONYMOUS: "Its response is stored if it has a time in Cache-Control or Expires",
    LOGGED_IN: "The request has a login or a cookie, so its response is stored only with public or s-maxage",
}


def cache_notes(
    config: model.Config, listener: model.Listener, route: model.Route, pool: model.Pool, request: RequestValues
) -> Iterator[str]:
    if route.cache is None:
        return
    if request.method not in SAFE_METHODS:
        yield "If the backend answers without an error, the cache drops its responses for this URL."
        return
    keys = Keys(listener, route, pool, sticky_cookies(config))
    key = keys.key(request.head, request.view, request)
    if not key:
        yield "The route has a cache, but this request bypasses it."
        return
    url = url_of(key).removesuffix(ANY_QUERY).decode("latin-1")
    values = "".join(f", {{{name}}}" for name in keys.value_names)
    yield f"The cache can answer instead of a backend. Its key: {url}{values}."
    audience = audience_of(key)
    statuses: dict[float, list[str]] = {}
    for status, time in route.cache.times.items() if audience == ANONYMOUS else ():
        statuses.setdefault(time, []).append(str(status))
    times = "; ".join(f"{written(time)} for {', '.join(each)}" for time, each in statuses.items())
    yield f"{_AUDIENCES[audience]}{f'. Otherwise the times of the route apply: {times}' if times else ''}."
