"""Chooses the requests of one pool from the log of another proxy, and finds their backends in the configuration.

A backend is found by its address, or else by its name. Host names are not looked up.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import cycle
from typing import Final

from msgspec.structs import replace

from balancer.config import model
from balancer.config.schema.scalars import shown
from balancer.diagnosis.simulation.access_log import NOTHING, LogError, pool_error
from balancer.diagnosis.simulation.proxy_logs.proxy_line import UNNAMED, ProxyLine
from balancer.diagnosis.simulation.what_if import listed

ASSUMED: Final = ("assumed-1", "assumed-2")  # the smallest pool in which a strategy has a choice
_ONE_POOL: Final = "the log names no pools, so all its requests count as one pool"


def is_called(logged: str, name: str) -> bool:
    """Traefik appends the provider to a name, as in `app@docker`."""
    return name in (logged, logged.partition("@")[0])


def chosen(
    groups: Mapping[str, list[ProxyLine]], wanted: str | None, configured: Sequence[model.Pool], notes: list[str]
) -> tuple[str, list[ProxyLine]]:
    """Return the name of a pool, which is one of `configured` if there are any, and its requests. `groups` has the
    requests by the pool that the log names. Raises LogError.
    """
    known = {pool.name: _names_by_address(pool) | {one.name: one.name for one in pool.backends} for pool in configured}
    named = _logged_pools(groups, wanted, configured)
    lines = [line for name in named for line in groups[name]]
    if not configured:
        notes += [_ONE_POOL] if named == [UNNAMED] else []
        return named[0] or "log", lines
    logged = {line.backend for line in lines}
    name = _configured_pool(named, logged, wanted, known)
    names = known[name]
    if named == [UNNAMED]:
        foreign = {each for other in known.values() for each in logged & other.keys()} - names.keys()
        if foreign:
            lines = [line for line in lines if line.backend not in foreign]
            notes.append(f"skipped the requests to backends of other pools: {listed(sorted(foreign))}")
        if not lines:
            raise LogError(f"the log has no request to the pool {shown(name)}, only to backends of other pools")
        notes += [_ONE_POOL] if logged - foreign - names.keys() - {NOTHING} else []
    elif not all(is_called(each, name) for each in named):
        notes.append(f"the requests to {listed(named)} in the log count as those of the pool {shown(name)}")
    if UNNAMED not in logged and logged.isdisjoint(names):
        notes.append(
            f"no backend in the log has the name or address of a backend of the pool {shown(name)}. Host names are not "
            "looked up; give the backends in the configuration the `name` or `address` that the log has"
        )
    return name, [replace(line, backend=names.get(line.backend, line.backend)) for line in lines]


def _logged_pools(
    groups: Mapping[str, list[ProxyLine]], wanted: str | None, configured: Sequence[model.Pool]
) -> list[str]:
    called = [name for name in groups if wanted is not None and is_called(name, wanted)]
    if len(called) == 1:
        return called
    pool = next((each for each in configured if each.name == wanted), None)
    if len(groups) == 1 and (wanted is None or pool is not None):
        return list(groups)
    if list(groups) == [UNNAMED] and wanted is not None:
        raise LogError(f"the log names no pools; remove --pool, or pass --config with a pool {shown(wanted)}")
    if pool is not None and not called:
        # Several routers may lead to the same addresses. But equal names in several pools are different servers.
        addresses, names = _names_by_address(pool), {one.name for one in pool.backends}
        if found := [name for name in groups if any(line.backend in addresses for line in groups[name])]:
            return found
        if len(found := [name for name in groups if any(line.backend in names for line in groups[name])]) == 1:
            return found
    counts = Counter({name: len(lines) for name, lines in groups.items()})
    raise pool_error(counts, None if called or pool is not None else wanted)


def _configured_pool(
    named: Sequence[str], logged: Collection[str], wanted: str | None, known: Mapping[str, Mapping[str, str]]
) -> str:
    if wanted is not None and wanted in known:
        return wanted
    fitting = [name for name in known if is_called(named[0], name)]
    fitting = fitting or [name for name in known if not known[name].keys().isdisjoint(logged)] or list(known)
    if len(fitting) > 1:
        raise LogError(f"the log may belong to several pools; choose one with --pool: {listed(fitting)}")
    return fitting[0]


def _names_by_address(pool: model.Pool) -> dict[str, str]:
    names: dict[str, str] = {}
    for one in pool.backends:
        if one.path:
            names |= {f"unix:{one.path}": one.name, f"unix/{one.path}": one.name, one.path: one.name}
        for host in ("localhost", "127.0.0.1", "::1") if one.host == "localhost" else filter(None, [one.host]):
            names[f"[{host}]:{one.port}" if ":" in host else f"{host}:{one.port}"] = one.name
    return names


def spread(lines: list[ProxyLine], pool: model.Pool | None) -> tuple[list[ProxyLine], int]:
    """Give the requests to the backends of `pool` in turn. Also return the number of these backends."""
    names = [one.name for one in pool.backends if one.weight and not one.backup] if pool is not None else []
    turns = cycle(names or ASSUMED)
    return [replace(one, backend=one.backend or next(turns)) for one in lines], len(names or ASSUMED)
