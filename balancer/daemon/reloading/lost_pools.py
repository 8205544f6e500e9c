"""Finds the routed pools that have lost their last usable backend by a reload.

The regular health checks would need many seconds to notice that. So the backends are probed at once, with the new
settings. If all fail, the old settings are probed too: a pool that is down anyway must not block a push.
"""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from balancer.admin.status import needed_pools
from balancer.config.model import Config, HealthCheck, Listener, Pool, Route
from balancer.config.model.config import is_secret
from balancer.config.model.pool_table import by_pool
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.health.standings import Standings
from balancer.daemon.messages.worker import Prepare
from balancer.transport.probes.probe import Target, Tls, probe
from balancer.transport.scheduling.races import started

_BACKENDS_MAX: Final = 32  # of one pool; those that are not known to fail come first
_POOLS_AT_ONCE: Final = 8
_AGAIN_AFTER: Final = 0.5  # seconds; one failed probe may be an accident, or a stall of this process
_CONNECTS: Final = HealthCheck(type="tcp", tls=None)


class _Probe(NamedTuple):
    target: Target
    check: HealthCheck | None  # None for a UDP server without a health check, which cannot be asked
    tls: Tls | None = None


class _Routed(NamedTuple):
    pool: Pool
    probes: list[_Probe]
    tls_secrets: list[bytes]

    def is_like(self, other: _Routed | None) -> bool:
        return other is not None and (self.pool, self.tls_secrets) == (other.pool, other.tls_secrets)


class Baseline(NamedTuple):
    """The routed pools of a generation. It can still be probed after a reload."""

    config: Config
    pools: dict[str, _Routed]


class LostPools:
    def __init__(self, health: HealthChecks, standings: Standings) -> None:
        self._health = health
        self._standings = standings

    def baseline(self, generation: Prepare) -> Baseline:
        config = generation.config
        routed = _routed(config, config.routes, config.listeners)
        of_udp = {listener.udp.pool for listener in config.listeners if listener.udp is not None}
        backends = by_pool(config.pools, generation.backends)
        pools = {}
        for pool in (each for each in config.pools if each.name in routed):
            serving = [backend for backend in backends[pool.name] if self._standings.serves(backend.slot)]
            serving.sort(key=lambda backend: self._standings.health(backend.slot) == "failing")
            probes = []
            for backend in serving[:_BACKENDS_MAX]:
                if check := self._health.check_of(backend.slot):
                    probes.append(_Probe(check.target, check.health_check, check.tls))
                else:
                    target = Target(backend.address, backend.host, pool.proxy_protocol)
                    probes.append(_Probe(target, None if pool.name in of_udp else _CONNECTS))
            paths = (path for tls in pool.tls_sections.values() for path in (tls.ca, tls.cert, tls.key))
            secrets = [generation.files[path] for path in paths if path is not None and is_secret(path)]
            pools[pool.name] = _Routed(pool, probes, secrets)
        return Baseline(config, pools)

    async def since(self, before: Baseline, generation: Prepare) -> tuple[list[str], list[str]]:
        """Describe the changed pools without a usable backend: the first that the reload has harmed, and others."""
        after = self.baseline(generation)
        changed = [name for name, routed in after.pools.items() if not routed.is_like(before.pools.get(name))]
        unusable: list[str] = []
        for start in range(0, len(changed), _POOLS_AT_ONCE):
            names = changed[start : start + _POOLS_AT_ONCE]
            failures = await asyncio.gather(*(_lasting_failure(after.pools[name].probes) for name in names))
            failed = {name: failure for name, failure in zip(names, failures, strict=True) if failure}
            earlier = (_lasting_failure(_former_probes(name, before, after.config)) for name in failed)
            for name, was_down in zip(failed, await asyncio.gather(*earlier), strict=True):
                text = f"pool {name} has no usable backend: {failed[name]}"
                if not was_down:
                    return [text], unusable  # requests fail, so the rollback must not wait for more probes
                unusable.append(text)
        return [], unusable


def _former_probes(name: str, before: Baseline, config: Config) -> list[_Probe]:
    """Return the probes of what has served the pool's traffic before. A renamed pool is found by its routes."""
    if name in before.pools:
        return before.pools[name].probes
    routes = {each.name for each in config.routes if name in _routed(config, routes=(each,))}
    listeners = {each.name for each in config.listeners if name in _routed(config, listeners=(each,))}
    former = _routed(
        before.config,
        routes=tuple(each for each in before.config.routes if each.name in routes),
        listeners=tuple(each for each in before.config.listeners if each.name in listeners),
    )
    probes = [each for pool, routed in before.pools.items() if pool in former for each in routed.probes]
    return probes[:_BACKENDS_MAX]


def _routed(config: Config, routes: tuple[Route, ...] = (), listeners: tuple[Listener, ...] = ()) -> set[str | None]:
    return needed_pools(replace(config, routes=routes, listeners=listeners), despite_fallback=True)


async def _lasting_failure(probes: Sequence[_Probe]) -> str:
    failure = await _failure(probes)
    if not failure or not probes:
        return failure
    await asyncio.sleep(_AGAIN_AFTER)
    return await _failure(probes)


async def _failure(probes: Sequence[_Probe]) -> str:
    """Return "" as soon as one backend passes. Otherwise, return the evidence of one."""
    evidence = "none has an address and a weight"
    with started(map(_evidence, probes)) as running:
        for answer in asyncio.as_completed(running):
            evidence = await answer
            if not evidence:
                break
    return evidence


async def _evidence(one: _Probe) -> str:
    if one.check is None:
        return ""
    result = await probe(one.target, one.check, one.tls)
    host, port, path = one.target.address
    return "" if result.passed else f"{path or f'{host}:{port}'}: {result.evidence}"
