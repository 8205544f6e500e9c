"""Asks the servers of the deployed pools whose addresses a new file changes. `Deployed.reviewed` then decides."""

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from balancer.config.model import Backend, Config, HealthCheck, Pool, ResolvedBackend
from balancer.config.renames import Address, address_of
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.saved_state.applied_decisions import Review
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.fleet.decisions.deployed import addresses_of, regular
from balancer.fleet.decisions.record import DecisionRecord

_TIMEOUT = 2.0  # seconds; enough for one lost SYN
_CONNECTS = HealthCheck(type="tcp", tls=None, timeout=_TIMEOUT)


@dataclass(frozen=True)
class DeployedPools:
    names: BackendNames
    health: HealthChecks
    files: Mapping[str, bytes]  # for health checks with TLS

    async def review(self, record: DecisionRecord, file: Config) -> Review:
        """`record` is already carried to `file`."""
        answering: dict[str, Collection[Address]] = dict.fromkeys(record.deployed, ())
        answering |= await self._ask_contested(record, file)
        return partial(DecisionRecord.reviewed, answering=answering)

    async def end_of_guards(self, record: DecisionRecord, part: Config) -> Review | None:
        """Ask again for pools whose deployment holds back the file. Returns None if all guards stay.

        If no server answers at all, the deployed ones may just restart, and the file has nothing better.
        """
        answers = await self._ask_contested(record, part)
        answering = {pool: addresses for pool, addresses in answers.items() if addresses}
        after = record.reviewed(part, answering)
        if all(after.deployed[pool].in_use for pool in answering):
            return None
        # After a reload or a deployment in between, the answers would be about other servers.
        return lambda now, file: now.reviewed(file, answering) if now is record else now

    async def any_runs(self, pool: Pool, entries: tuple[Backend, ...], file: Config) -> bool:
        return bool(await self._answering(replace(pool, backends=()), entries, file))

    async def _ask_contested(self, record: DecisionRecord, file: Config) -> dict[str, set[Address]]:
        records = record.deployed
        contested = [pool for pool in file.pools if pool.name in records and records[pool.name].is_contested(pool)]
        answers = await asyncio.gather(
            *(self._answering(pool, records[pool.name].backends, file) for pool in contested)
        )
        return {pool.name: each for pool, each in zip(contested, answers, strict=True)}

    async def _answering(self, pool: Pool, deployed_entries: tuple[Backend, ...], file: Config) -> set[Address]:
        servers = enumerate(regular(pool.backends) + deployed_entries)
        entries = {address_of(entry): replace(entry, name=str(number)) for number, entry in servers}
        is_udp = any(each.udp is not None and each.udp.pool == pool.name for each in file.listeners)
        if is_udp and pool.health_check is None:  # nothing shows whether a UDP server runs
            return set(entries)
        pool = replace(pool, backends=tuple(entries.values()))
        resolution = await self.names.resolve(replace(file, pools=(pool,)), keep=False, timeout=_TIMEOUT)
        deployed = addresses_of(deployed_entries)
        probes = []
        for written, entry in entries.items():
            checks = _checks(pool, entry, is_udp=is_udp, is_deployed=written in deployed)
            for address in resolution.addresses[pool.name, entry.name]:
                backend = ResolvedBackend(pool=pool.name, name=entry.name, host=entry.host, address=address, slot=0)
                probes.append((written, self._passes(pool, backend, checks)))
        results = await asyncio.gather(*(probe for _, probe in probes))
        return {written for (written, _), passed in zip(probes, results, strict=True) if passed}

    async def _passes(self, pool: Pool, backend: ResolvedBackend, checks: list[HealthCheck]) -> bool:
        for check in checks:
            try:
                result = await self.health.probe_once(_asked_by(check, pool, backend), backend, self.files)
            except ValueError:  # a TLS file is unusable, for which `apply` refuses the configuration
                return False
            if not result.passed:
                return False
        return True


def _checks(pool: Pool, entry: Backend, *, is_udp: bool, is_deployed: bool) -> list[HealthCheck]:
    """An open port does not show that a new server has loaded. A deployed one need not know the new file's check."""
    own = pool.health_check
    if own is None:
        return [_CONNECTS]
    own = replace(own, port=entry.check_port or own.port)
    if is_udp:
        return [own]
    return [_CONNECTS] if is_deployed or own.role is not None else [_CONNECTS, own]


def _asked_by(check: HealthCheck, pool: Pool, backend: ResolvedBackend) -> Pool:
    """Return the pool for `probe_once`, so that it speaks to the check's port as the regular checks do."""
    pool = replace(pool, health_check=check)
    _, port, path = backend.address
    if pool.check_protocol(own_port=bool(path) or check.port in (None, port)) == "http2":
        pool = replace(pool, health_check=replace(check, protocol="http2"))
    else:
        pool = replace(pool, protocol="http1")
    return pool if check.port is None else replace(pool, proxy_protocol="off")
