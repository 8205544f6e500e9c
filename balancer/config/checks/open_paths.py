"""Refuses a file in which an open route delivers a guarded path to its pool. It reads the converted configuration.

Invariant: a leak that does not refuse the file is closed, unless `bypasses` names its guard. See also
`Leak.spares_other_hosts`.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from balancer.config import model
from balancer.config.guarded_paths.leaks import Leak, find_leaks
from balancer.config.guarded_paths.probes import UNNAMED, hosts_of
from balancer.config.model.config import SCHEME
from balancer.config.reading.source import Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import did_you_mean
from balancer.errors import Problem

CLOSE: Final = "guarded_paths: refuse"
MEANT: Final = "if this is meant, write bypasses: "


def check_open_paths(
    config: model.Config, file: File, source: Source, places: Mapping[str, Path]
) -> tuple[list[Problem], list[Leak]]:
    """Return the problems, and the leaks to close. `places` has the place of each route."""
    named = {name: frozenset(listener.routes or ()) for name, listener in file.listeners.items()}
    leaks = find_leaks(config, lambda listener, route: route.name in named[listener.name])
    by_place: dict[Path, list[Leak]] = {}
    for leak in leaks:
        if not leak.is_refused:
            by_place.setdefault(_place_of_remedy(leak, source, places), []).append(leak)
    problems = [each for place, own in by_place.items() for each in _problems(place, own, source, places)]
    return [*problems, *_unknown_names(config, source, places)], leaks


def _place_of_remedy(leak: Leak, source: Source, places: Mapping[str, Path]) -> Path:
    place = places[leak.route.name]
    is_of_listener = source.is_listener_pool(place) or leak.guard.route is leak.route
    return ("listeners", leak.listener.name) if is_of_listener else place


def _problems(place: Path, leaks: list[Leak], source: Source, places: Mapping[str, Path]) -> Iterator[Problem]:
    """If shared configurations take part, each gets the problem. So a push of any of them is refused."""
    parts: list[Path] = [place]
    for leak in leaks:
        parts += [places[leak.route.name], places[leak.guard.name], ("listeners", leak.guarded_at.name)]
    parts = list(dict.fromkeys(parts))
    for part in parts:
        source.note_mentioned(part)
    shared = {source.file(part): part for part in reversed(parts) if source.file(part).startswith(SCHEME)}
    first = leaks[0]
    owner = f"listener {shown(first.listener.name)}" if place[0] == "listeners" else f"route {shown(first.route.name)}"
    written = (first.listener if place[0] == "listeners" else first.route).bypasses
    names = ", ".join(map(in_list, dict.fromkeys((*written, *(leak.guard.name for leak in leaks)))))
    closing = f"to answer such requests with 403, write {CLOSE} in {owner}"
    if any(leak.is_of_all_paths for leak in leaks):
        closing += ", which closes all paths"
    if any(leak.spares_other_hosts for leak in leaks):
        closing += "; to serve other sites, name them in match.hosts"
    advice = f"{closing}; {MEANT}[{names}]"
    for part in shared.values() or (place,):
        closed = f"; as long as this text is stored, {outcome(first)}" if shared else ""
        yield source.problem(part, f"{describe(first)}{closed}; {advice}", may_be_stored=True)


def outcome(leak: Leak) -> str:
    """Return what happens to the requests of a leak that refuses no file."""
    if leak.spares_other_hosts:
        return "other hosts stay open, because they may be other sites"
    return "the balancer answers 403"


def in_list(name: str) -> str:
    """Return the name of a route as an item of a list in YAML."""
    return f'"{name}"' if "[" in name or "]" in name or name.endswith(":") else name


def describe(leak: Leak) -> str:
    guard, route = f"route {shown(leak.guard.name)}", f"route {shown(leak.route.name)}"
    if leak.guarded_at is not leak.listener:
        guard += f" at listener {shown(leak.guarded_at.name)}"
        route += f" at listener {shown(leak.listener.name)}"
    keys = " and ".join(f"`{key}`" for key in leak.missing)
    if leak.example is None:
        return f"{route} may deliver pages of {guard} without its {keys}; the routes have too many pairs to compare"
    host, path = leak.example.host.replace(UNNAMED, "*"), leak.example.path.replace(UNNAMED, "...")
    request = shown(path) if host == "*" else shown(host + path)
    if host == "*" and hosts_of(leak.guard.match):
        request += " of any other host"
    return f"{route} passes {request} to {leak.target} without the {keys} with which {guard} protects that page"


def _unknown_names(config: model.Config, source: Source, places: Mapping[str, Path]) -> Iterator[Problem]:
    if config.containers is not None or source.awaits_shared:  # these bring further routes
        return
    parts = [(("listeners", each.name), each.bypasses) for each in config.listeners if each.bypasses]
    for place, names in (*parts, *((places[each.name], each.bypasses) for each in config.routes if each.bypasses)):
        for name in names:
            if name not in places:
                message = f"there is no route {shown(name)}; {did_you_mean(name, sorted(places))}"
                yield source.problem((*place, "bypasses"), message, warning=True)
