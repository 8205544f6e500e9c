"""Asks the servers of the deployed pools whose addresses a new file changes. `Deployed.reviewed` then decides."""

import asyncio
from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from balancer.config.model import Config, HealthCheck, Pool, ResolvedBackend
from balancer.config.renames import Address, address_of
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.saved_state.applied_live_changes import Review
from balancer.daemon.saved_state.deployed import regular
from balancer.daemon.saved_state.live_changes import LiveChanges
from balancer.daemon.sources.names.backend_names import BackendNames

_TIMEOUT = 2.0  # seconds; enough for one lost SYN
_CONNECTS = HealthCheck(type="tcp", tls=None, timeout=_TIMEOUT)


async def review_of(live: LiveChanges, file: Config, names: BackendNames, health: HealthChecks) -> Review:
    """`live` is already carried to `file`."""
    answering: dict[str, Collection[Address]] = dict.fromkeys(live.deployed, ())
    answering |= await _ask_contested(live, file, names, health)
    return partial(LiveChanges.reviewed, answering=answering)


async def end_of_guards(live: LiveChanges, part: Config, names: BackendNames, health: HealthChecks) -> Review | None:
    """Ask again for pools whose deployment holds back the file. Returns None if all guards stay.

    If no server answers at all, the deployed ones may just restart, and the file has nothing better.
    """
    answers = await _ask_contested(live, part, names, health)
    answering = {pool: addresses for pool, addresses in answers.items() if addresses}
    after = live.reviewed(part, answering)
    if all(after.deployed[pool].in_use for pool in answering):
        return None
    # After a reload or a deployment in between, the answers would be about other servers.
    return lambda now, file: now.reviewed(file, answering) if now is live else now


async def _ask_contested(
    live: LiveChanges, file: Config, names: BackendNames, health: HealthChecks
) -> dict[str, set[Address]]:
    contested = [
        replace(pool, backends=regular(pool.backends) + record.backends)
        for pool in file.pools
        if (record := live.deployed.get(pool.name)) and record.is_contested(pool)
    ]
    answers = await asyncio.gather(*(_answering(pool, file, names, health) for pool in contested))
    return {pool.name: each for pool, each in zip(contested, answers, strict=True)}


async def _answering(pool: Pool, file: Config, names: BackendNames, health: HealthChecks) -> set[Address]:
    entries = {address_of(entry): replace(entry, name=str(number)) for number, entry in enumerate(pool.backends)}
    is_udp = any(each.udp is not None and each.udp.pool == pool.name for each in file.listeners)
    check = pool.health_check if is_udp else _CONNECTS
    if check is None:  # nothing shows whether a UDP server runs
        return set(entries)
    pool = replace(pool, backends=tuple(entries.values()), health_check=replace(check, tls=None))
    resolution = await names.resolve(replace(file, pools=(pool,)), keep=False, timeout=_TIMEOUT)
    targets = [
        (written, ResolvedBackend(pool=pool.name, name=entry.name, host=entry.host, address=address, slot=0))
        for written, entry in entries.items()
        for address in resolution.addresses[pool.name, entry.name]
    ]
    results = await asyncio.gather(*(health.probe_once(pool, backend, {}) for _, backend in targets))
    return {written for (written, _), result in zip(targets, results, strict=True) if result.passed}
