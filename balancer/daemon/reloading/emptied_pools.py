"""Finds the working pools that a reload or an upgrade would empty, because their new source fails. No I/O.

Invariant: only a new source counts. So an outage of a source in use never keeps an operator from reloading.
"""

from collections.abc import Collection, Iterator, Mapping

from balancer.config.model import Config, FilesAction, PoolAction, SharesAction, SplitAction
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.reloading.plan import Target
from balancer.daemon.sources.found_backends import Listing

_ADVICE = "if the source is right, keep a working backend in `backends` for this step, and remove it with a reload"


def failed_sources(target: Target, listings: Mapping[str, Listing], old: Config | None = None) -> dict[str, str]:
    """Return the cause for each pool that a source leaves with nothing but backups. O(backends).

    A host name counts as a source, unless the same pool has it in `old`.
    """
    errors, addresses = target.resolution.names, target.resolution.addresses
    former = {} if old is None else {pool.name: pool.backends for pool in old.pools}
    causes = {}
    for pool in target.config.pools:
        if any(addresses.get((pool.name, one.name)) for one in pool.backends if not one.backup):
            continue
        known = {one.looked_up for one in former.get(pool.name, ())}
        services = {one.service for one in former.get(pool.name, ()) if one.service}
        for one in pool.backends:
            if one.looked_up in known or one.service in services or addresses.get((pool.name, one.name)):
                continue
            causes[pool.name] = f"{one.looked_up}: {errors.get(one.looked_up) or 'it has no address'}"
        if pool.name in listings and listings[pool.name].problem:
            causes[pool.name] = listings[pool.name].problem
    return causes


def working_pools(old: Prepare, new: Config) -> set[str]:
    """Return the pools that have backends in `old`, and the pools to which `new` moves their routes and listeners."""
    pools = {backend.pool for backend in old.backends}
    served = {user for user, pool in pool_users(old.config) if pool in pools}
    names = {route.name for route in new.routes}
    gone = [route for route in old.config.routes if route.name not in names]
    matches = {repr(route.match) for route in gone if f"route {route.name}" in served}
    if matches:  # a renamed route has the conditions of one that is gone
        served.update(f"route {route.name}" for route in new.routes if repr(route.match) in matches)
    return pools | {pool for user, pool in pool_users(new) if user in served and pool}


def pool_users(config: Config) -> Iterator[tuple[str, str | None]]:
    for listener in config.listeners:
        if settings := listener.tcp or listener.udp:
            yield f"listener {listener.name}", settings.pool
    for route in config.routes:
        if route.python is not None:
            yield from ((f"route {route.name}", name) for name in route.python.pools)
        match route.action:
            case PoolAction(pool=pool):
                yield f"route {route.name}", pool
            case SharesAction() as shares:
                yield from ((f"route {route.name}", name) for name in shares.serving)
            case SplitAction(read=one, write=other) | FilesAction(php=one, otherwise=other):
                yield from ((f"route {route.name}", name) for name in (one, other))


def refusals(causes: Mapping[str, str], working: Collection[str]) -> list[str]:
    found = [f"pool {pool} would lose its backends: {cause}" for pool, cause in causes.items() if pool in working]
    return [*found, _ADVICE] if found else []


def warnings(listings: Mapping[str, Listing]) -> list[str]:
    return [
        f"pool {pool}: {listing.problem or 'its source has no backends now'}"
        for pool, listing in listings.items()
        if listing.problem or not listing.backends
    ]
