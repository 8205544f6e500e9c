"""Checks of the action `split`."""

from collections.abc import Collection, Iterator

from balancer.config.checks.foreign_variables import translated
from balancer.config.checks.headers import values
from balancer.config.checks.unknown_pool import no_such_pool, pool_names
from balancer.config.model.routes import SHARES_MAX
from balancer.config.model.value_names import is_known, named
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.routes import Route, Split
from balancer.config.schema.scalars import shown
from balancer.errors import Problem

_FORMS = "write either {read: replicas, write: primary} or {weights: {stable: 95, canary: 5}}"


def check_split(route: Route, place: Path, file: File, source: Source, groups: Collection[str]) -> Iterator[Problem]:
    split = route.split
    if split is None:
        return
    yield from _pool_names(split, place, source)
    by_method = [key for key in ("read", "write") if source.given((*place, key))]
    if source.given((*place, "weights")):
        if by_method:
            yield source.problem((*place, by_method[0], KEY), f"does not go together with weights; {_FORMS}")
        yield from _weights(split, (*place, "weights"), source)
        yield from _by(split, (*place, "by"), source, groups)
        yield from _cached_scripts(route, split, (*place, "weights"), file, source)
    elif len(by_method) < 2 and not source.damaged(place):
        missing = {"read": "write", "write": "read", "": "weights"}["".join(by_method)]
        yield source.problem(place, f"is missing; {_FORMS}", missing=missing)
    elif split.by is not None:
        yield source.problem((*place, "by", KEY), "has no effect without weights; remove it")


def _pool_names(split: Split, place: Path, source: Source) -> Iterator[Problem]:
    known = pool_names(source)
    spots: list[tuple[Path, str | None]] = [(("read",), split.read), (("write",), split.write)]
    spots += [(("weights", name, KEY), name) for name in split.weights]
    for spot, name in spots:
        if name is not None and known is not None and name not in known:
            yield source.problem((*place, *spot), no_such_pool(name, known))


def _weights(split: Split, place: Path, source: Source) -> Iterator[Problem]:
    if len(split.weights) > SHARES_MAX:
        yield source.problem(place, f"has {len(split.weights):,} pools; write at most {SHARES_MAX}")
    elif not any(split.weights.values()) and not source.damaged(place):
        yield source.problem(place, "no pool has a weight above 0; write it like {stable: 95, canary: 5}")


def _by(split: Split, place: Path, source: Source, groups: Collection[str]) -> Iterator[Problem]:
    if split.by is None or source.damaged(place):
        return
    yield from values(split.by, place, source, groups)
    if any(is_known(name, groups) for name in named(split.by)):
        return
    ours, _ = translated(source.written(place))
    write = ours if any(named(ours)) else 'a value of the request, such as "{client}" or "{cookie.user}"'
    yield source.problem(place, f"{shown(split.by)} is the same for all clients; write {write}")


def _cached_scripts(route: Route, split: Split, place: Path, file: File, source: Source) -> Iterator[Problem]:
    for name in split.weights if route.cache else ():
        fastcgi = file.pools[name].fastcgi if name in file.pools else None
        if fastcgi is not None and any(any(named(text)) for text in fastcgi.params.values()):
            message = f"the keys of the cache would lack the values in `fastcgi.params` of {shown(name)}"
            yield source.problem((*place, name, KEY), f"{message}; remove `cache`, or give this pool its own route")
