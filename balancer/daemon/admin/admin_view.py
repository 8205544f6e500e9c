"""Admin view: collects what the admin API shows, such as readiness, metrics and the state of the pools."""

import asyncio
import platform
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

import msgspec

from balancer import __version__
from balancer.admin import buffering_reasons
from balancer.admin.cache import CacheStatus
from balancer.admin.changes import ReloadResult, UnknownBackendError
from balancer.admin.coalescing import Coalesced
from balancer.admin.containers import ContainerList
from balancer.admin.coordination import CoordinationStatus
from balancer.admin.floating import FloatingStatus
from balancer.admin.http3_listeners import Http3Listeners
from balancer.admin.kept_requests import KeptRequests
from balancer.admin.listener_status import Http3Status, UdpStatus
from balancer.admin.overrides import Override
from balancer.admin.pool_statuses import (
    MEDIAN_OF,
    PoolFacts,
    address_of,
    needed_only_by_splits,
    pool_statuses,
)
from balancer.admin.pool_summary import Excerpt, PoolSummary, summary_of
from balancer.admin.problems import kinds as problem_kinds
from balancer.admin.problems.event_problems import event_problems
from balancer.admin.problems.failing_requests import FailingRequests
from balancer.admin.problems.full_connections import FullConnections
from balancer.admin.problems.kinds import Problem
from balancer.admin.problems.lost_logs import LostLogs
from balancer.admin.problems.overloads import overloads, wasted_attempts
from balancer.admin.problems.refused_clients import RefusedClients
from balancer.admin.problems.rejected_requests import rejected_requests
from balancer.admin.problems.silent_backends import SilentBackends
from balancer.admin.problems.worker_load import Reading, WorkerLoad
from balancer.admin.refusal_status import RefusalStatus
from balancer.admin.status import (
    TABLES_MAX,
    UNCHECKED,
    UP,
    BackendStatus,
    CertificateStatus,
    Lately,
    PoolStatus,
    needed_pools,
    time_text,
)
from balancer.admin.traffic import Tallies, Tally, Traffic, no_tallies, total
from balancer.admin.udp_listeners import UdpListeners
from balancer.clock import cpu_time, monotonic, wall
from balancer.config.checks.role_advice import ADVICE, pools_of_tcp, pools_without_role
from balancer.config.model import Config, Pool, ResolvedBackend
from balancer.config.model.pool_table import by_pool
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.admin.alert_series import AlertSeries, resting_pools
from balancer.daemon.admin.cache_view import CacheView
from balancer.daemon.admin.fingerprint_view import FingerprintView
from balancer.daemon.admin.operator import Operator
from balancer.daemon.admin.problem_view import ProblemView
from balancer.daemon.admin.suspects import Suspects
from balancer.daemon.health.standings import Standings
from balancer.daemon.part import Finder, Precondition
from balancer.daemon.sources.all_sources import AllSources
from balancer.daemon.workers.shared_memory import Area, SharedMemory
from balancer.daemon.workers.worker_slots import Workers
from balancer.protocols.http2 import session as http2
from balancer.proxy.upstream.backend_kinds import KindCell
from balancer.telemetry import metrics, standard_streams
from balancer.telemetry.aggregate import SUPERVISOR, Aggregate
from balancer.telemetry.process_usage import ProcessUsage
from balancer.telemetry.recent_events import RECENT
from balancer.telemetry.registry import Sample
from balancer.transport.scheduling.containment import (
    contained,
)
from balancer.transport.scheduling.turns import in_turns

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.parts import ClusterParts

PROBED = 60.0  # seconds for which `is_probed` stays true after a readiness check; load balancers check more often
NAMES_SHOWN = 5  # the readiness probe lists at most this number of backends without an address
RELOAD_RESULTS = ("ok", "refused")
PROBLEMS_MAX = 5  # the status shows at most this many problems of a refused file; `balancer check` shows all of them
GAUGES_PER_TURN = 500  # after this many gauges (about 2 ms), other tasks can run
SUMMARIES_PER_TURN = 100


class AdminView:
    """Implements the `SupervisorView` of `admin.api`.

    `counted` has the metrics of all workers. `further_problems` and `preconditions` are those of `Parts`.
    """

    def __init__(
        self,
        config: Config,
        counted: Aggregate,
        memory: SharedMemory,
        workers: Workers,
        standings: Standings,
        *,
        operator: Operator,
        further_problems: Sequence[Finder],
        preconditions: Sequence[Precondition],
        automatic: AutomaticCertificates,
        sources: AllSources,
        parts: ClusterParts | None,
        member_pid: Callable[[], int | None],
        floating: Callable[[], FloatingStatus | None] = lambda: None,
    ) -> None:
        self.floating_address = floating
        self.counted = counted
        self.ready = False
        self.draining = False
        self._has_successor = False
        self._preconditions = preconditions
        self._probed_at = -PROBED
        self._workers = workers
        self._memory = memory
        self.config = config
        self._generation = 0
        self._without_role: list[str] = []  # the pools whose health check has no `role`, but may need one
        self._needed: set[str | None] = set()
        self._in_split: set[str | None] = set()
        self._of_tcp: set[str | None] = set()
        self._unresolved: dict[str, list[str]] = {}  # the backends without an address, by pool
        self._addresses: dict[tuple[str, ...], str] = {}  # by pool and name
        self._examined: Config | None = None
        # Becomes True when any backend has an address, or when a configuration has no backends. It never becomes False
        # again.
        self._reaches = False
        self._by_pool: dict[str, list[ResolvedBackend]] = {}
        self._slots: dict[tuple[str, str], list[int]] = {}  # the slots of a backend's addresses, by pool and name
        # The pool and name of each backend. The key is the slot of the backend's first address.
        self._first_slots: dict[int, tuple[str, str]] = {}
        self._standings = standings
        self._operator = operator
        self._sources = sources
        now = monotonic()
        self.traffic = Traffic(self.counted, now)
        self._failing = FailingRequests(self.counted, now, self.traffic.requests)
        self._lost_logs = LostLogs(self.counted, now)
        self._full = FullConnections(self.counted, now)
        self.kept = KeptRequests()
        self._refusals = RefusedClients(self.counted, now, self.traffic.requests, self.kept)
        self._udp = UdpListeners(self.counted, now, self._refusals.ended)
        self._silent = SilentBackends(self.counted, now, self.traffic.attempts)
        self._http3 = Http3Listeners(self.counted, now)
        finders = (self._failing, self._full, self._refusals, self._lost_logs, self._udp, self._silent, self._http3)
        self._recent = (*self.traffic.counts, *(each for one in finders for each in one.counts))
        self.cache = CacheView(workers.cache, counted, parts.purges if parts else None)
        self._recent += (self.cache.recent,)
        self._load = WorkerLoad()
        self._worker_usage = ProcessUsage(counted, metrics.WORKER_CPU, metrics.WORKER_RESIDENT)
        self._member_usage = ProcessUsage(counted, metrics.MEMBER_CPU, metrics.MEMBER_RESIDENT)
        self._member_pid = member_pid
        self.problem_view = ProblemView(counted, self.kept, None if parts is None else parts.problems.of_others)
        self.fingerprint = FingerprintView(counted)
        self._alert_series = AlertSeries(counted)
        self._started = wall()
        self._parts = parts
        self._refused: Problem | None = None
        self._further_problems = further_problems
        self._automatic = automatic
        self._drained = None if parts is None else parts.drained_work
        self._aggregated = Coalesced(self._aggregate)
        self._set_initial_metrics()

    def _set_initial_metrics(self) -> None:
        for result in RELOAD_RESULTS:
            self.counted.set(metrics.CONFIG_RELOADS, (result,), 0)
        self.counted.set(metrics.CONFIG_LAST_RELOAD_SUCCESS, (), 1)
        self.counted.set(metrics.BUILD_INFO, (__version__, platform.python_version()), 1)

    def end_period(self, now: float) -> Iterator[None]:
        """Begin the next period for all counts of the last minute. Yields often, so that the event loop can run."""
        self._load.look(self._readings(), now)
        self._count_lost_events()
        return chain.from_iterable(each.turn(now) for each in self._recent)

    def _readings(self) -> Iterator[Reading]:
        for child in self._workers.ready():
            with suppress(OSError):  # the worker has just ended
                yield Reading(child.slot, child.pid, cpu_time(child.pid), child.last_pong.loop_lag)

    def counted_earlier(self, samples: list[Sample]) -> None:
        """Add the totals of an earlier process. These totals do not count as traffic of the last minute."""
        for each in self._recent:
            each.count_from(samples)

    def serve_generation(self, generation: int, config: Config, backends: Sequence[ResolvedBackend]) -> None:
        """From now on, show this generation and the addresses of its backends. O(backends)."""
        self._needed = needed_pools(config)
        self._in_split = needed_only_by_splits(config)
        self._of_tcp = pools_of_tcp(config.listeners)
        self.problem_view.configure(config)
        self._failing.functions = {route.name: route.python.label for route in config.routes if route.python}
        self._failing.without_http = {listener.name for listener in config.listeners if not listener.is_http}
        self._by_pool, self._unresolved, self._slots, self._first_slots, self._addresses = {}, {}, {}, {}, {}
        self.traffic.use_addresses(self._addresses)
        self.update_pools(generation, config, config.pools, backends)
        self._examine_pools()

    def update_pools(
        self, generation: int, config: Config, pools: Sequence[Pool], backends: Sequence[ResolvedBackend]
    ) -> None:
        """Like `serve_generation`, if only `pools` have changed. They have `backends`."""
        self._generation, self.config = generation, config
        for pool in pools:
            resolved = {one.name for one in self._by_pool.get(pool.name, ())}
            for name in resolved:
                self._first_slots.pop(self._slots.pop((pool.name, name))[0], None)
            for name in (*resolved, *self._unresolved.pop(pool.name, ())):
                self._addresses.pop((pool.name, name), None)
        self._by_pool |= by_pool(pools, backends)
        for backend in backends:
            slots = self._slots.setdefault((backend.pool, backend.name), [])
            slots.append(backend.slot)
            self._first_slots[slots[0]] = backend.pool, backend.name
        for pool in pools:
            self._addresses.update(((pool.name, one.name), address_of(one)) for one in pool.backends)
            if unresolved := [one.name for one in pool.backends if (pool.name, one.name) not in self._slots]:
                self._unresolved[pool.name] = unresolved
        self._reaches = self._reaches or bool(backends) or not self._unresolved

    @contained("problems")
    def _examine_pools(self) -> None:
        """Update what the search for problems knows about the backends of all pools. O(pools) after a change."""
        if self._examined is not self.config:
            config = self._examined = self.config
            self._without_role = pools_without_role(config)
            self._udp.configure(config)
            self._silent.configure(config)
            self._failing.adaptive_pools = {pool.name for pool in config.pools if pool.limits_itself}

    def backends(self) -> list[ResolvedBackend]:
        return [backend for pool in self._by_pool.values() for backend in pool]

    def overrides(self) -> list[Override]:
        return self._operator.overrides()

    @property
    def waits_for_cluster(self) -> bool:
        return self._parts is not None and bool(self._parts.membership.obstacle)

    def reload_ended(self, result: ReloadResult) -> None:
        """Count a reload. If the file was refused, keep the reason, which the status shows."""
        labels = (RELOAD_RESULTS[0 if result.ok else 1],)
        self.counted.set(metrics.CONFIG_RELOADS, labels, self.counted.values(metrics.CONFIG_RELOADS, labels)[0] + 1)
        self.counted.set(metrics.CONFIG_LAST_RELOAD_SUCCESS, (), float(result.ok))
        self._refused = None if result.ok else _refusal(result.problems)

    def show_phase(self, *, ready: bool, draining: bool, has_successor: bool) -> None:
        self.ready, self.draining, self._has_successor = ready, draining, has_successor

    def readiness(self) -> str | None:
        self._probed_at = monotonic()
        return self.why_not_ready()

    def why_not_ready(self) -> str | None:
        """Like `readiness`, but the call does not count as a probe."""
        if self._has_successor:
            return None  # the probe asks about the listeners, and the successor serves them
        if self.draining:
            return "draining"
        if not self.ready:
            return "starting"
        for precondition in self._preconditions:
            if reason := precondition():
                return reason
        if not self._reaches:
            return f"no backend has an address yet; {self._names_unresolved()}"
        if self._workers.all_frozen():
            return "no worker answers"
        return None if self._workers.ready() or not self.config.workers else "no worker"

    def is_probed(self) -> bool:
        """Return whether a program has read `/readyz` in the last minute."""
        return monotonic() - self._probed_at < PROBED

    def remark(self) -> str:
        full: list[str] = []
        with contained("problems"):
            full = [problem.text for problem in self._full.problems()]
        return "\n".join(filter(None, (self._member_remark(), self._names_unresolved(), *full)))

    def _names_unresolved(self) -> str:
        if not self._unresolved:
            return ""
        unresolved = [(pool, name) for pool in self._by_pool for name in self._unresolved.get(pool, ())]
        named = ", ".join(f"{backend} of pool {pool}" for pool, backend in unresolved[:NAMES_SHOWN])
        more = len(unresolved) - NAMES_SHOWN
        return f"without an address: {named}" + (f" and {more:,} more" if more > 0 else "")

    def _member_remark(self) -> str:
        if self.counted.values(metrics.CLUSTER_REMOVED, ())[0]:
            return "the member was removed from the cluster and stays down: its log says how to bring it back"
        suspect = self.counted.values(metrics.CLUSTER_SUSPECT, ())[0]
        return (
            "the member of the cluster stays down: its data cannot be trusted, and its log says why" if suspect else ""
        )

    def removed_backends(self) -> dict[str, list[BackendStatus]]:
        return self._operator.removed.statuses()

    async def listed_problems(self, own: Sequence[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
        if resting := self._resting_pools():
            own = [problem for problem in own if problem.pool not in resting]
            pools = [pool for pool in pools if pool.name not in resting]
        listed = await self.problem_view.listed(own, pools)
        with contained("problems"):
            return [self._sources.kubernetes.reworded(problem) for problem in self._udp.reworded(listed)]
        return listed

    async def survey(self) -> list[Problem]:
        """Return the problems as the status lists them, from the counts that the workers have reported so far."""
        own = await self.problems()
        suspects = Suspects(self._standings, own)
        await in_turns(suspects.read_traffic(self.traffic))
        pools = suspects.among(self.config.pools, self._unresolved)
        return await self.listed_problems(own, await self._statuses(pools, no_tallies()))

    async def problems(self) -> list[Problem]:
        self._examine_pools()
        self._count_lost_events()
        found: list[Problem] = []
        for find in self._finders():
            with contained("problems"):
                result = find()
                found += await result if isinstance(result, Awaitable) else result
        return found

    def _finders(self) -> Sequence[Finder]:
        return (
            self._full.problems,
            self._failing.problems,
            lambda: self._load.problems,
            self._udp.problems,
            self._silent.problems,
            self._full.stream_problems,
            *self._further_problems,
            lambda: self._refusals.problems(RECENT, wall()),
            lambda: rejected_requests(self.traffic.requests, self.kept, wall()),
            lambda: event_problems(RECENT, self._started, wall(), self._longest_answer),
            lambda: overloads(RECENT, self._started, wall()),
            lambda: wasted_attempts(RECENT, self.config.pools, self._started, wall()),
            lambda: self._lost_logs.problems(standard_streams.stalled_for()),
            lambda: self._http3.problems(self.config),
            self._daemon_problems,
            self._cluster_problems,
        )

    def _daemon_problems(self) -> list[Problem]:
        found = [problem_kinds.STOPPING.problem("it is stopping")] if self.draining else []
        found += [] if self._refused is None else [self._refused]
        if http2.MISSING and any(listener.http2 is not None for listener in self.config.listeners):
            found.append(problem_kinds.HTTP2_MISSING.problem(f"clients can only use HTTP/1.1, because {http2.MISSING}"))
        found += [
            problem_kinds.ROLE_MISSING.problem(f"its health check {ADVICE}", pool=name) for name in self._without_role
        ]
        return found

    def _cluster_problems(self) -> list[Problem]:
        if member := self._member_remark():
            return [problem_kinds.MEMBER_DOWN.problem(member)]
        return [] if self._parts is None or self.draining else self._parts.membership.problems()

    def _longest_answer(self, pool: str) -> float:
        return max((self._standings.longest_answer(one.slot) for one in self._by_pool.get(pool, ())), default=0.0)

    def _count_lost_events(self) -> None:
        lost = standard_streams.take_losses()
        self.counted.add(SUPERVISOR, [Sample(metrics.EVENT_LOG_LOST, (reason,), [lost[reason]]) for reason in lost])

    def certificates(self) -> list[CertificateStatus]:
        return self._automatic.statuses()

    def cache_status(self) -> CacheStatus | None:
        return self.cache.status()

    def refusals(self) -> list[RefusalStatus]:
        return self._refusals.statuses(wall())

    def http3_listeners(self) -> list[Http3Status]:
        return self._http3.statuses(self.config)

    def udp_listeners(self) -> list[UdpStatus]:
        return self._udp.statuses()

    def containers(self) -> ContainerList:
        return self._sources.containers.shown()

    async def coordination(self) -> CoordinationStatus | None:
        return None if self._parts is None else await self._parts.survey.status()

    async def running_outside_cluster(self) -> list[str]:
        return [] if self._parts is None else await self._parts.survey.listening_without_balancer()

    def is_cluster_wide(self, pool: str, name: str) -> bool:
        return self._parts is not None and self._operator.is_backend_cluster_wide(pool, name)

    def generation(self) -> int:
        return self._generation

    async def aggregate(self) -> Aggregate:
        """Wait at most 250 ms for new counts from the workers. Simultaneous callers get the same result."""
        return await self._aggregated()

    async def _aggregate(self) -> Aggregate:
        await self._workers.pull_counters()
        counted = self.counted
        for slot in self._workers.slots:
            counted.set(metrics.WORKER_UP, (str(slot),), float(self._workers.is_up(slot)))
        for child in self._workers.ready():
            counted.set(metrics.LOOP_LAG, (str(child.slot),), child.last_pong.loop_lag)
        counted.set(metrics.WORKER_RESTARTS, (), float(self._workers.restarts_total))
        counted.set(metrics.CONFIG_GENERATION, (), float(self._generation))
        with contained("statistics"):
            self._set_usage()
        with contained("statistics"):
            await self._set_backends()
        with contained("statistics"):
            await in_turns(self._alert_series.update(self.config, self._resting_pools()))
        with contained("problems"):
            await self.problem_view.set_metrics(await self.survey())
        with contained("statistics"):
            await self.fingerprint.of(self.config)
        with contained("cache"):
            self.cache.set_metrics()
        self._count_lost_events()
        return counted

    def _set_usage(self) -> None:
        self._worker_usage.update({(str(child.slot),): child.pid for child in self._workers.ready()})
        member = self._member_pid()
        self._member_usage.update({} if member is None else {(): member})

    async def last_minute(self) -> Lately:
        tallies = no_tallies()
        await in_turns(self.traffic.of_clients(tallies))
        return total(tallies["listener"].values()).lately(self._seconds())

    def _seconds(self) -> float:
        return round(self.traffic.attempts.seconds(monotonic()), 1)

    async def pools(self, tallies: Tallies | None = None) -> list[PoolStatus]:
        """Return the state of every pool. This also adds the traffic of the last minute to `tallies`."""
        await self._workers.pull_counters()
        traffic = tallies or no_tallies()
        await in_turns(self.traffic.last_minute(traffic))
        return await self._statuses(self.config.pools, traffic)

    async def excerpt(self, names: Collection[str] | None = None) -> Excerpt | None:
        if len(self.config.pools) <= TABLES_MAX:
            return None
        await self._workers.pull_counters()
        traffic = no_tallies()
        await in_turns(self.traffic.client_counts(traffic))
        problems = await self.survey()
        if names is not None:
            named = tuple(pool for pool in self.config.pools if pool.name in names)
            return Excerpt(problems=problems, pools=await self._statuses(named, traffic))
        clients = total(traffic["listener"].values()).lately(self._seconds(), has_bytes=False)
        return Excerpt(problems=problems, summaries=await self._summaries(traffic), last_minute=clients)

    async def _summaries(self, traffic: Tallies) -> list[PoolSummary]:
        """Only unusual pools need the whole status of each backend."""
        failing = {labels[0] for labels, cells in self.traffic.failed_attempts.each() if cells}
        seconds = self._seconds()
        deployment_of = self._operator.values.deployment
        busy = self._busy_slots()
        summaries = []
        for place, pool in enumerate(self.config.pools, start=1):
            if pool.name not in failing and self._is_plain(pool):
                clients = traffic["pool"][pool.name]
                summaries.append(self._plain_summary(pool, clients, seconds, deployment_of(pool.name), busy))
            else:
                summaries += map(summary_of, await self._statuses((pool,), traffic))
                await asyncio.sleep(0)
            if place % SUMMARIES_PER_TURN == 0:
                await asyncio.sleep(0)
        return summaries

    def _is_plain(self, pool: Pool) -> bool:
        """Whether each backend has one address, which is up."""
        if pool.name in self._unresolved or len(self._by_pool.get(pool.name, ())) != len(pool.backends):
            return False
        return self._standings.is_each_up(pool.name)

    def _plain_summary(
        self, pool: Pool, clients: Tally, seconds: float, deployment: str, busy: set[int]
    ) -> PoolSummary:
        slots = [backend.slot for backend in self._by_pool.get(pool.name, ())]
        words = [self._standings.health(slot) for slot in slots]
        return PoolSummary(
            name=pool.name,
            deployment=deployment,
            backends=len(slots),
            up=words.count(UP),
            unchecked=words.count(UNCHECKED),
            in_flight=sum(map(self._in_flight, busy.intersection(slots))),
            requests=round(clients.requests),
            per_second=round(clients.requests / seconds, 2),
            errors=round(clients.errors),
            client_errors=round(clients.client_errors),
        )

    async def backends_of(self, name: str) -> list[BackendStatus]:
        """Return the state of one pool's backends, with fresh counts."""
        await self._workers.pull_counters()
        pools = tuple(pool for pool in self.config.pools if pool.name == name)
        return [backend for pool in await self._statuses(pools, no_tallies()) for backend in pool.backends]

    async def _statuses(self, pools: tuple[Pool, ...], traffic: Tallies) -> list[PoolStatus]:
        operator, seconds = self._operator, self._seconds()
        facts = PoolFacts(
            aggregate=self.counted,
            in_flight=self._in_flight,
            conditions=lambda pool, name: operator.conditions(pool, name, self._in_flight),
            operator=operator.values,
            recent=self.traffic.attempts.of,
            idle=Lately(seconds=seconds),
            why_unresolved=lambda backend: self._sources.names.why_unresolved(backend.looked_up),
            elsewhere=lambda pool, name: {} if self._drained is None else self._drained.elsewhere(pool, name),
            faults=self._standings.faults,
            health=self._standings.health,
            last_check=self._standings.last_check,
            failed=self.traffic.failed_attempts.of,
            bytes=self.traffic.backend_bytes.of,
            clients=lambda pool: traffic["pool"][pool].lately(seconds),
            newest=partial(self.traffic.attempts.newest, MEDIAN_OF),
            needed=self._needed,
            in_split=self._in_split,
            buffering=self._buffering,
        )
        backends = [backend for pool in pools for backend in self._resolved(pool)]
        return await pool_statuses(msgspec.structs.replace(self.config, pools=pools), backends, facts)

    def _resolved(self, pool: Pool) -> list[ResolvedBackend]:
        """The survey passes pools with only some of their backends."""
        names = {backend.name for backend in pool.backends}
        return [backend for backend in self._by_pool.get(pool.name, ()) if backend.name in names]

    def _buffering(self, pool: Pool) -> tuple[str, str]:
        if pool.name in self._of_tcp:  # its health checks may still find gunicorn
            return "", ""
        cells = self._memory.kinds()
        backends = self._resolved(pool)
        return buffering_reasons.describe(pool, [KindCell(cells, each.slot, each.address).kind for each in backends])

    def forget_worker(self, slot: int) -> None:
        """Remove the gauges of a worker that has ended and will not be replaced."""
        self.counted.remove(metrics.WORKER_UP, (str(slot),))
        self.counted.remove(metrics.LOOP_LAG, (str(slot),))
        self.counted.remove(metrics.WORKER_CPU, (str(slot),))

    async def _set_backends(self) -> None:
        """Set the gauges of all pools. Other tasks can run in between."""
        by_pool = self._by_pool
        for place, _ in enumerate(self._gauges(by_pool), start=1):
            if place % GAUGES_PER_TURN:
                continue
            await asyncio.sleep(0)
            # If there is a new generation, begin again, so that no gauge of a removed backend is set.
            if self._by_pool is not by_pool:
                await self._set_backends()
                return

    def _gauges(self, by_pool: Mapping[str, Sequence[ResolvedBackend]]) -> Iterator[None]:
        """Set the gauges of all backends. Yields after each gauge."""
        at_former_addresses = self._operator.removed.work()
        busy = self._busy_slots()
        for pool, backends in by_pool.items():
            in_flight: dict[str, int] = {}  # the key is the name of the backend, which may have several addresses
            for backend in backends:
                count = self._memory.total(Area.IN_FLIGHT, backend.slot) if backend.slot in busy else 0
                in_flight[backend.name] = in_flight.get(backend.name, 0) + count
                self.counted.set(metrics.BACKEND_WEIGHT, (pool, backend.name), float(self._weight(backend)))
                yield
            for name, count in in_flight.items():
                labels = (pool, name)
                self.counted.set(metrics.BACKEND_IN_FLIGHT, labels, float(count + at_former_addresses.get(labels, 0)))
                yield

    def _resting_pools(self) -> Collection[str | None]:
        ends = self._workers.restrictions.routes
        return resting_pools(self.config, {route for route, end in ends.items() if end > monotonic()})

    def _weight(self, backend: ResolvedBackend) -> int:
        """Return the weight in use, or the configured weight if the backend is not in the standings yet."""
        try:  # `suppress` would take as long as the lookup, for each backend in each scrape
            return self._standings.weight(backend.pool, backend.name)
        except UnknownBackendError:
            return backend.weight

    def work_at(self, pool: str, name: str) -> int:
        """Return the number of requests and tunnels at a backend.

        The result is higher by 1 if the backend is drained but still keeps its sticky sessions.
        """
        slots = self._slots.get((pool, name), ())
        kept = self._operator.conditions(pool, name, self._in_flight).values() if slots else ()
        return sum(map(self._in_flight, slots)) + any(each.keeps_sessions for each in kept)

    def _busy_slots(self) -> set[int]:
        """Return the slots of backends for which `_in_flight` may be above 0."""
        end = max(chain.from_iterable(self._slots.values()), default=-1) + 1
        busy = self._memory.used_columns(Area.IN_FLIGHT, end)
        for series in self.counted.all_series(metrics.BACKEND_IN_FLIGHT):
            if series.values[0]:
                pool, name = series.labels
                busy.update(self._slots.get((pool, name), ()))
        return busy

    def _in_flight(self, slot: int) -> int:
        """Return the number of requests in flight to the address with this slot.

        After an upgrade, the old workers may still have requests in flight. They report one count per backend, not one
        per address. That count is added to the first address of the backend.
        """
        labels = self._first_slots.get(slot)
        before = 0 if labels is None else int(self.counted.of_workers(metrics.BACKEND_IN_FLIGHT, labels))
        return self._memory.total(Area.IN_FLIGHT, slot) + before


def _refusal(mistakes: list[str]) -> Problem:
    details = mistakes[:PROBLEMS_MAX]
    if len(mistakes) > PROBLEMS_MAX:
        details.append(f"and {len(mistakes) - PROBLEMS_MAX:,} more")
    return problem_kinds.FILE_REFUSED.problem(
        "the file was refused, and the configuration before it is in use", since=time_text(wall()), details=(*details,)
    )
