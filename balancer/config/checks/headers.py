"""Checks of the header fields in a configuration."""

from collections.abc import Collection, Iterator

from balancer.config import model
from balancer.config.checks.foreign_variables import hint
from balancer.config.model.value_names import FAMILIES, VALUES, is_known, named
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.headers import HeaderEdits, RouteHeaders
from balancer.config.schema.suggestions import did_you_mean
from balancer.errors import Problem


def own_field(name: str, place: Path, source: Source) -> Iterator[Problem]:
    if name.lower() in model.UNEDITABLE_FIELDS:
        yield source.problem(
            place, f"{name} frames messages or belongs to one connection, so the balancer alone sets it; remove it"
        )


def same_name(names: list[str], place: Path, source: Source) -> Iterator[Problem]:
    """Refuse names that differ only in upper and lower case, because they mean the same field."""
    seen: dict[str, str] = {}
    for name in names:
        first = seen.setdefault(name.lower(), name)
        if first != name:
            yield source.problem((*place, name, KEY), f"is the same field as {first}; keep one of the two")


def values(text: str, place: Path, source: Source, captures: Collection[str] = ()) -> Iterator[Problem]:
    """Check the placeholders in `text`. `captures` are the groups of the route's `path_regex`."""
    unknown = [name for name in named(text) if not is_known(name, captures)]
    foreign = hint(source.written(place), groups=bool(captures))
    if foreign:
        yield source.problem(place, foreign, warning=not unknown, may_be_stored=bool(unknown))
        return
    for name in unknown:
        message = (
            f"{{{name}}} is no value of the request; {nearest(name, captures)}; if it is text, write {{{{{name}}}}}"
        )
        yield source.problem(place, message, may_be_stored=True)


def nearest(name: str, captures: Collection[str] = ()) -> str:
    """Return advice for the unknown placeholder `name`: the most similar placeholder, or else a list of all."""
    names = [*VALUES, *captures, *(f"{family}.NAME" for family in FAMILIES)]
    return did_you_mean(f"{{{name}}}", [f"{{{each}}}" for each in names])


def edits(headers: RouteHeaders, place: Path, source: Source, captures: Collection[str] = ()) -> Iterator[Problem]:
    for part, changes in (("request", headers.request), ("response", headers.response)):
        yield from message_edits(changes, (*place, part), source, captures)


def message_edits(edits: HeaderEdits, place: Path, source: Source, captures: Collection[str]) -> Iterator[Problem]:
    """Check the changes of one message. `captures` are the groups of the route's `path_regex`."""
    for key, fields in (("set", edits.set), ("add", edits.add), ("default", edits.default)):
        for name, value in fields.items():
            yield from own_field(name, (*place, key, name, KEY), source)
            yield from values(value, (*place, key, name), source, captures)
        yield from same_name(list(fields), (*place, key), source)
    for index, name in enumerate(edits.remove):
        yield from own_field(name, (*place, "remove", index), source)
    single = [((*place, "add", name, KEY), name) for name in edits.add]
    single += [((*place, "default", name, KEY), name) for name in edits.default]
    single += [((*place, "remove", index), name) for index, name in enumerate(edits.remove)]
    for spot, name in single:
        if name.lower() in model.SET_ONLY_FIELDS:
            yield source.problem(spot, f"a request has exactly one {name}; use set, or the pool's host")


def hosts(file: File, source: Source) -> Iterator[Problem]:
    """Check the section `hosts`, which has settings for single hosts. O(hosts + routes)."""
    for name, host in file.hosts.items():
        yield from edits(host.headers, ("hosts", name, "headers"), source)
    if (
        not file.routes
        or file.containers is not None
        or source.damaged(("routes",))
        or any(not route.match.hosts for route in file.routes)
    ):
        return  # a route without hosts serves all hosts, and containers may add further hosts
    served = {host for route in file.routes for host in route.match.hosts}
    # A wildcard in `hosts` has an effect even if a route serves only some of the names that the wildcard matches.
    used = set(entries_for(served, file))
    ordered = sorted(served)
    for name in file.hosts:
        if name not in used:
            yield source.problem(
                ("hosts", name, KEY), f"no route serves this host; {did_you_mean(name, ordered)}", warning=True
            )


def entries_for(hosts: Collection[str], file: File) -> list[str]:
    """Return the names in the section `hosts` that apply to some requests for `hosts`."""
    parents = {wildcard for host in hosts for wildcard in _wildcards(host)}
    return [
        name
        for name in file.hosts
        if name in hosts or name in parents or any(wildcard in hosts for wildcard in _wildcards(name))
    ]


def _wildcards(host: str) -> Iterator[str]:
    """Yield all wildcards that match `host`, the longest first. If `host` is a wildcard itself, it is included."""
    labels = host.removeprefix("*.").split(".")
    for start in range(0 if host.startswith("*.") else 1, len(labels)):
        yield "*." + ".".join(labels[start:])
