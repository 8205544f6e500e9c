"""Checks of Python functions: their pools, and `{python.NAME}` in places where it is always empty."""

from collections.abc import Iterator

from balancer.config.checks.claims import uses_of
from balancer.config.checks.headers import values
from balancer.config.checks.match import captures
from balancer.config.checks.unknown_pool import no_such_pool
from balancer.config.reading.source import Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.errors import Problem


def check_functions(file: File, source: Source) -> Iterator[Problem]:
    for index, route in enumerate(file.routes):
        yield from _pools(route, ("routes", index, "python", "pools"), file, source)
        if route.python is not None:
            groups = captures(route.match, file.conditions)
            for name, text in route.python.values.items():
                yield from values(text, ("routes", index, "python", "values", name), source, groups)
    if not source.damaged(("routes",)):
        yield from _values(file, source)


def _pools(route: Route, place: Path, file: File, source: Source) -> Iterator[Problem]:
    if not route.function_pools:
        return
    if route.files or route.redirect or route.respond:
        yield source.problem(place, "needs the action pool or split; for other answers, return a Reply")
    known = source.names(("pools",))
    for index, name in enumerate(route.function_pools):
        if name not in known:
            yield source.problem((*place, index), no_such_pool(name, known))
        elif route.cache and name != route.pool and name in file.pools and file.pools[name].fastcgi:
            message = f"{shown(name)} speaks FastCGI, and the keys of the cache would lack its parameters"
            yield source.problem((*place, index), f"{message}; remove `cache`, or give this pool its own route")


def _values(file: File, source: Source) -> Iterator[Problem]:
    _, places = uses_of("python", source)
    with_function = {index for index, route in enumerate(file.routes) if route.python is not None}
    for path in places:
        has_function = path[1] in with_function if path[0] == "routes" else bool(with_function)
        if path[0] in ("rate_limits", "conditions") or path[2:3] in (("match",), ("forward_auth",)):
            message = "uses a value of a function, which runs only after conditions, logins and rate limits"
            yield source.problem(path, f"{message}; decide in the function instead")
        elif path[0] == "routes" and path[2:3] == ("python",):
            yield source.problem(path, "uses a result of the function as its input; remove it")
        elif not has_function and path[0] != "maps" and path[2:3] != ("rewrite",):
            message = "uses a value of a function, which is always empty without `python`; add that key to the route"
            yield source.problem(path, message, warning=True)
