"""Checks of the cache."""

from collections.abc import Collection, Iterator

from balancer.config.checks.access import has_login
from balancer.config.checks.foreign_variables import hint
from balancer.config.checks.headers import nearest
from balancer.config.checks.match import captures
from balancer.config.model.value_names import is_known, named
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.errors import Problem


def check_cache(file: File, source: Source) -> Iterator[Problem]:
    for index, route in enumerate(file.routes):
        yield from _route(route, ("routes", index, "cache"), file, source)
    if source.damaged(("cache",)):
        return
    largest = file.cache.max_response
    if largest is not None and largest > file.cache.size // 2:
        yield source.problem(
            ("cache", "max_response"),
            "is more than half of `size`, so one response could push out all others; write less, or raise `size`",
        )
    is_used = source.damaged(("routes",)) or any(route.cache is not None for route in file.routes)
    if source.given(("cache",)) and not is_used:
        yield source.problem(
            ("cache", KEY), "no route uses the cache; write `cache: on` into a route, or remove this", warning=True
        )


def _route(route: Route, place: Path, file: File, source: Source) -> Iterator[Problem]:
    cache = route.cache
    if cache is None or source.damaged(place):
        return
    groups = captures(route.match, file.conditions)
    yield from _text(cache.key, (*place, "key"), source, groups, "{path}{query.page}")
    for index, text in enumerate(cache.bypass):
        yield from _text(text, (*place, "bypass", index), source, groups, "{cookie.session}")
    if "request_id" in named(cache.key):
        yield source.problem(
            (*place, "key"), "each request has another {request_id}, so none would be a hit; remove it"
        )
    listeners = [listener for listener in file.listeners.values() if listener.serves(route.name)]
    if (cache.time or cache.times) and listeners and all(has_login(route, listener) for listener in listeners):
        yield source.problem(
            place,
            "its times have no effect, because this route has a login; let the application send Cache-Control with "
            "s-maxage for pages that all users may share",
            warning=True,
        )


def _text(text: str, place: Path, source: Source, groups: Collection[str], example: str) -> Iterator[Problem]:
    """Check a text with values. A wrong name is an error, because clients could otherwise share private pages."""
    names = list(named(text))
    wrong = [name for name in names if not is_known(name, groups)]
    if foreign := hint(source.written(place)) if source.given(place) else "":
        yield source.problem(place, foreign)
    elif wrong:
        yield source.problem(place, f"{{{wrong[0]}}} is no value of the request; {nearest(wrong[0], groups)}")
    elif not names:
        yield source.problem(place, f"{shown(text)} has no value of the request; write, for example, {example}")
