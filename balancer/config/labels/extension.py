"""Adds the routes and pools of containers to those of the configuration file."""

import msgspec

from balancer.config.checks.open_paths import MEANT, describe, in_list, outcome
from balancer.config.guarded_paths.leaks import find_leaks, with_refusals
from balancer.config.labels.definitions import LabelProblem
from balancer.config.labels.translation import Translation
from balancer.config.model import Config, Listener, Route


def extended(file: Config, made: Translation) -> Config:
    """Return `file` with the routes and pools of `made`. If both have a route or pool with the same name, the one in
    `file` is used.

    The new routes come before the route that `containers.before` names, or at the end.
    """
    own = {route.name for route in file.routes}
    placed = [one for one in made.routes if one.route.name not in own]
    before = None if file.containers is None else file.containers.before
    place = next((index for index, route in enumerate(file.routes) if route.name == before), len(file.routes))
    routes = (*file.routes[:place], *(one.route for one in placed), *file.routes[place:])
    served: dict[str, set[str]] = {}
    for one in placed:
        for listener in one.listeners:
            served.setdefault(listener, set()).add(one.route.name)
    pools = {pool.name for pool in file.pools}
    return msgspec.structs.replace(
        file,
        listeners=tuple(_listener(one, served.get(one.name, set()), routes, made) for one in file.listeners),
        routes=routes,
        pools=(*file.pools, *(pool for pool in made.pools if pool.name not in pools)),
    )


def without_leaks(config: Config, made: Translation) -> tuple[Config, set[LabelProblem]]:
    """Close the guarded paths that are open because of the routes of `made`, which `config` has. Labels refuse no file.

    A router's entry points are the choice of its author, like `routes` of a listener.
    """
    containers = {one.route.name: one.container for one in made.routes}
    leaks = find_leaks(config, lambda _, route: route.name in containers) if containers else []
    leaks = [leak for leak in leaks if leak.route.name in containers or leak.guard.name in containers]
    problems = {
        LabelProblem(
            containers.get(leak.route.name, "") or containers.get(leak.guard.name, ""),
            "",
            f"{describe(leak)}; {outcome(leak)}; "
            f"{MEANT}[{in_list(leak.guard.name)}] in listener `{leak.listener.name}`",
        )
        for leak in leaks
        if not leak.is_refused
    }
    return with_refusals(config, leaks), problems


def _listener(listener: Listener, more: set[str], routes: tuple[Route, ...], made: Translation) -> Listener:
    if not more and not made.maps:
        return listener
    wanted = more.union(listener.routes)
    names = tuple(route.name for route in routes if route.name in wanted)
    return msgspec.structs.replace(listener, routes=names, maps={**made.maps, **listener.maps})
