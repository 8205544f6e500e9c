"""Finds the backends, PHP pools and folders that an original can reach, and its import cannot.

Invariant: the destinations come from the original, and the routes from the new file. Outside of closed parts, a loss
counts only if a request certainly reaches the destination in the original, because real files have many dead lines.
"""

import re
from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct

from balancer.config import model
from balancer.config.model.tcp_routes import tcp_routes
from balancer.migration.importing import Imported
from balancer.migration.plan import Loss, Omission, Place
from balancer.migration.protections.probes import Destination, Pattern, examples, is_reached, leaves
from balancer.routing.host_edits import name_for


class Lost(Struct, frozen=True):
    """The line of a destination that no route reaches. `cause` is the line of the note that explains it."""

    place: Place
    cause: Place | None


def losses(destinations: Iterable[Destination], imported: Imported, config: model.Config) -> list[Lost]:
    reached = _reached(config)
    found: dict[Place, Lost] = {}
    for each in destinations:
        has_fixed_names = each.names and not re.search(r"[${]", "".join(each.names))
        if each.place in found or not has_fixed_names or _has_route(each, reached):
            continue
        cause = _cause(each, imported)
        is_closed = cause is not None and cause.loss is Loss.CLOSED
        if is_closed or is_reached(each.requests):
            found[each.place] = Lost(each.place, None if cause is None else cause.place)
    return list(found.values())


def _reached(config: model.Config) -> dict[str, set[str]]:
    """Map each address and folder to the hosts of the routes that lead there. "" stands for all hosts."""
    pools = {pool.name: pool for pool in config.pools}
    served = {name for listener in config.listeners for name in (*listener.routes, *listener.plain_routes)}
    routes = [route for route in config.routes if route.name in served]
    routes += [route for listener in config.listeners for route in tcp_routes(listener).values()]
    reached: dict[str, set[str]] = {}
    for route in routes:
        for name in _names(route, pools):
            reached.setdefault(name, set()).update(route.match.hosts or [""])
    return reached


def _names(route: model.Route, pools: Mapping[str, model.Pool]) -> Iterator[str]:
    if isinstance(route.action, model.FilesAction):
        yield from (folder.rstrip("/") for folder in (route.action.root, route.action.fallback_root) if folder)
    for name in route.answering_pools:
        for backend in pools[name].backends:
            host = "127.0.0.1" if backend.host == "localhost" else backend.host
            yield backend.path or backend.service or host  # the original may leave the port out
            yield f"{host}:{backend.port}"


def _has_route(destination: Destination, reached: Mapping[str, set[str]]) -> bool:
    """Sites often share a PHP pool, so a route of another site does not count."""
    tests = [each for each in leaves(destination.requests.site) if isinstance(each, Pattern) and each.subject == "host"]
    own = [host.lower() for host in examples([*tests], "host")]
    for hosts in filter(None, map(reached.get, destination.names)):
        if not own or "" in hosts or any(name_for(hosts, host) for host in own):
            return True
        if any(test.regex.search(host) for test in tests for host in hosts):
            return True
    return False


def _cause(destination: Destination, imported: Imported) -> Omission | None:
    """Return the note that explains a loss. Lines are compared, because the texts of templates differ."""
    own = destination.place.file, destination.place.line
    way = {(place.file, place.line) for place in destination.way}
    notes = sorted((note for notes in imported.notes.values() for note in notes), key=lambda note: note.loss)
    for note in notes:
        line = note.place.file, note.place.line
        if line == own or (line in way and note.loss is not Loss.DETAIL):
            return note
    # A route behind a closed part is still in the file. Any line may have closed that part.
    if notes and notes[0].loss is Loss.CLOSED and any(name in imported.text for name in destination.names):
        return notes[0]
    return None
