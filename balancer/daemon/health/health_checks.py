"""Probes the backends of the configuration in use, and calls `Standings.tick` at regular intervals."""

import asyncio
import ssl
from collections.abc import Mapping, MutableSequence, Sequence
from random import Random

import msgspec

from balancer.clock import monotonic
from balancer.config.model import Config, Pool, ResolvedBackend
from balancer.daemon.health.health_schedule import Check, HealthSchedule
from balancer.daemon.health.leaving_checks import LeavingChecks
from balancer.daemon.health.standings import Standings
from balancer.daemon.part import Part, Stage, task
from balancer.proxy.upstream.backend_kinds import KindCell
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.probes.probe import ProbeResult, Target, Tls, probe
from balancer.transport.scheduling.containment import keep_all_running
from balancer.transport.tls.contexts import ClientKey, Digests, client_context, client_key, requested_name

log = get_logger()

TICK = 0.1  # seconds between two calls of `Standings.tick`, which ends ejections, time windows and slow starts


class HealthChecks(Part):
    def __init__(self, states: Standings, rng: Random, kinds: MutableSequence[int] | None = None) -> None:
        """`kinds` has the cells of `KindCell`."""
        self._kinds = kinds
        self._states = states
        self._rng = rng
        self._leaving = LeavingChecks(states)
        self._schedule = self._new_schedule()
        self._checks: dict[int, Check] = {}
        self._keys: dict[str, dict[str, ClientKey]] = {}  # by pool and protocol
        self._contexts: dict[ClientKey, ssl.SSLContext] = {}
        self._unable_logged = False

    def _new_schedule(self) -> HealthSchedule:
        return HealthSchedule(
            result=self._checked,
            unable=self._unable,
            rng=self._rng,
            ends=self._leaving.end_if_idle,
            found_gunicorn=self._found_gunicorn,
        )

    def _found_gunicorn(self, check: Check) -> None:
        _, port, socket_path = check.target.address
        is_own_port = bool(socket_path) or check.health_check.port in (None, port)
        if self._kinds is not None and is_own_port and check.slot in self._checks:
            KindCell(self._kinds, check.slot, check.target.address).note_gunicorn()

    def _checked(self, slot: int, passed: bool, evidence: str, unanswered: bool, seconds: float) -> None:
        if slot in self._leaving.checks:
            self._leaving.checked(slot, passed, unanswered=unanswered)
        else:
            self._states.checked(slot, passed, evidence, unanswered, seconds)

    async def make_ready(self, config: Config, files: Mapping[str, bytes]) -> None:
        """Create the TLS contexts that `configure` needs for `config`. Creating a context takes 100 ms. So a thread
        does this, and the contexts are kept for later configurations.

        If a TLS file cannot be used, this raises ValueError with the name of the file.
        """
        digests = Digests(files)
        for pool in config.pools:
            for key in _context_keys(pool, digests).values():
                if key not in self._contexts:
                    self._contexts[key] = await asyncio.to_thread(client_context, key[0], files)

    def configure(self, config: Config, backends: Sequence[ResolvedBackend], files: Mapping[str, bytes]) -> None:
        """Probe these backends from now on. Call `make_ready` and `Standings.configure` first."""
        digests = Digests(files)
        keys = self._keys = {pool.name: _context_keys(pool, digests) for pool in config.pools if pool.health_check}
        self._contexts = {key: self._contexts[key] for of_pool in keys.values() for key in of_pool.values()}
        self._leaving.update(self._checks.values(), {backend.slot for backend in backends})
        self._checks = self._checks_of(config, backends)
        self._schedule.configure(self._checks | self._leaving.checks)

    def update_pools(
        self, part: Config, backends: Sequence[ResolvedBackend], before: Sequence[ResolvedBackend]
    ) -> None:
        """Like `configure`, for pools that have `backends` in place of `before`."""
        checks = self._checks_of(part, backends)
        slots = {backend.slot for backend in backends}
        replaced = [self._checks.pop(backend.slot) for backend in before if backend.slot in self._checks]
        self._leaving.update(replaced, slots)
        self._checks |= checks
        self._schedule.update(checks, slots)

    def _checks_of(self, config: Config, backends: Sequence[ResolvedBackend]) -> dict[int, Check]:
        trackers = self._states.checks()
        pools = {pool.name: pool for pool in config.pools if pool.health_check is not None}
        ports = {
            (name, backend.name): backend.check_port
            for name, pool in pools.items()
            for backend in pool.backends
            if backend.check_port is not None
        }
        checks: dict[int, Check] = {}
        for backend in backends:
            pool = pools.get(backend.pool)
            if pool is None or pool.health_check is None or backend.slot not in trackers:
                continue
            check = pool.health_check
            if (pool.name, backend.name) in ports:
                check = msgspec.structs.replace(check, port=ports[pool.name, backend.name])
            _, port, socket_path = backend.address
            protocol = pool.check_protocol(own_port=bool(socket_path) or check.port in (None, port))
            if protocol == "http2":
                check = msgspec.structs.replace(check, protocol=protocol)
            key = self._keys[pool.name].get(protocol)
            tls: Tls | None = None if key is None else (self._contexts[key], _server_name(pool, backend.host))
            # A separate port for health checks may belong to another server, which expects no PROXY header.
            other_port = check.port is not None
            target = Target(backend.address, backend.host, "off" if other_port else pool.proxy_protocol)
            checks[backend.slot] = Check(backend.slot, target, check, tls, trackers[backend.slot])
        return checks

    def check_of(self, slot: int) -> Check | None:
        return self._checks.get(slot)

    def check_now(self, slots: Sequence[int]) -> None:
        self._schedule.probe_now(slots)

    async def probe_once(self, pool: Pool, backend: ResolvedBackend, files: Mapping[str, bytes]) -> ProbeResult:
        """Make the check of `pool` at the backend's own port. The result changes no standing."""
        assert pool.health_check is not None
        await self.make_ready(Config(listeners=(), routes=(), pools=(pool,)), files)
        key = _context_keys(pool, Digests(files)).get(pool.check_protocol(own_port=True))
        tls = None if key is None else (self._contexts[key], _server_name(pool, backend.host))
        return await probe(Target(backend.address, backend.host, pool.proxy_protocol), pool.health_check, tls)

    @task(Stage.IN_CHARGE, "health checks")
    async def run(self) -> None:
        """Probe until cancelled."""
        await keep_all_running({"health checks": self._schedule.run, "ejections": self._tick})

    async def until_all_checked(self, within: float) -> None:
        """Wait for the first result of each backend, but at most `within` seconds."""
        deadline = monotonic() + within
        while monotonic() < deadline and not all(each.tracker.in_a_row for each in self._checks.values()):
            await asyncio.sleep(TICK)

    @task(Stage.RETIRED, "health checks")
    async def run_for_roles(self) -> None:
        """Probe only the pools with a role or `close_on_failback`.

        After an upgrade, the old daemon may still have connections for hours. A connection must end when its backend
        loses its role. Pools whose backends change later are probed too, or their new backends would get no work.
        """
        checks = self._checks | self._leaving.checks
        for_roles = {
            slot: check
            for slot, check in checks.items()
            if check.health_check.role is not None or self._states.ends_connections(slot)
        }
        self._schedule = self._new_schedule()  # the old schedule may still be ending its probes
        self._schedule.configure(for_roles)
        await self.run()

    async def _tick(self) -> None:
        while True:
            ticked_at = monotonic()
            await self._states.until_ticks_are_needed()
            await asyncio.sleep(TICK - (monotonic() - ticked_at) % TICK)  # a pause delays no tick
            self._states.tick()

    def _unable(self, slot: int, evidence: str) -> None:
        # Log this only once, because every probe fails until an operator has removed the cause.
        if not self._unable_logged:
            self._unable_logged = True
            log.error(events.LIBRARY_LOGGED, logger="health_check", message=f"no probe can be made: {evidence}")


def _context_keys(pool: Pool, digests: Digests) -> dict[str, ClientKey]:
    """Return the TLS context for each protocol that the checks of `pool` can speak. ALPN announces only that one."""
    tls = pool.check_tls
    if tls is None:
        return {}
    protocols = {pool.check_protocol(own_port=True), pool.check_protocol(own_port=False)}
    return {each: client_key(msgspec.structs.replace(tls, http2=each == "http2"), digests) for each in protocols}


def _server_name(pool: Pool, host: str) -> str:
    """Return the TLS server name for health checks.

    If requests use their Host as server name, the checks do the same.
    """
    tls, check = pool.check_tls, pool.health_check
    assert tls is not None
    assert check is not None
    name = tls.name_for(host)
    return requested_name(check.host.encode("ascii"), name) if check.host and tls.follows_host(host) else name
