"""Adds the routes and pools of containers to those of the configuration file."""

import msgspec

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


def _listener(listener: Listener, more: set[str], routes: tuple[Route, ...], made: Translation) -> Listener:
    if not more and not made.maps:
        return listener
    wanted = more.union(listener.routes)
    names = tuple(route.name for route in routes if route.name in wanted)
    return msgspec.structs.replace(listener, routes=names, maps={**made.maps, **listener.maps})
