"""Decides which backends are in use, and sends the resulting standings (`health.standing`) to every worker. The
decisions depend on the results of traffic and health checks, and on operators' changes.

Invariant: a worker that has read all its messages has exactly the standings that this module has decided. A new worker
first gets all standings from `welcome`, and then every change.

If traffic shows that a backend fails, the workers are informed immediately. Results of health checks may wait for the
next tick, so that ten thousand results do not cause ten thousand messages. A change of role never waits, or writes
would go to a former primary meanwhile. One worker at a time gets the trial of an ejected backend.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from itertools import islice
from random import Random
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from balancer.admin.changes import UnknownBackendError
from balancer.admin.fault_records import FaultRecords
from balancer.admin.status import Faults, LastCheck, address_text
from balancer.clock import wall
from balancer.config.model import Config, Pool, ResolvedBackend
from balancer.config.model.pool_table import by_pool
from balancer.config.renames import Inventory, find_renames
from balancer.daemon.messages.takeover import KnownBackend
from balancer.daemon.messages.worker import BackendStates, Outcomes, Results
from balancer.health.checks import HealthTracker
from balancer.health.kept_sessions import KeptSessions
from balancer.health.known_backend import Address, BackendFacts, EventKind, HealthEvent, History, State
from balancer.health.pool_standings import PoolStandings
from balancer.health.recent_failures import ANY_URL
from balancer.health.standing import Standing
from balancer.health.trials import Trials
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Sample

log = get_logger()

POOLS_PER_TICK = 500  # the number of pools that each `tick` checks; this takes a few milliseconds
# The number of backends that are processed before other tasks can run; this takes about 10 ms.
BACKENDS_PER_SLICE = 1000
# After a new configuration, each `tick` sets this many gauges, which takes one or two milliseconds.
GAUGES_PER_TICK = 1000

_RULINGS = frozenset({EventKind.PANIC_BEGAN, EventKind.PANIC_ENDED, EventKind.WENT_DOWN, EventKind.CAME_BACK})
_WITHOUT_FAILURE = slice(metrics.CODES.index("1xx"), metrics.CODES.index("5xx"))
_FAILURES = frozenset({EventKind.BECAME_UNHEALTHY, EventKind.EJECTED, EventKind.SPARED})


class _Place(NamedTuple):
    pool: PoolStandings
    name: str
    address: Address

    def continues(self, before: _Place | None) -> bool:
        return before is not None and (before.pool, before.address) == (self.pool, self.address)


class Standings:
    """The standings of all pools, and what each worker knows about these standings.

    `send(worker, message)` sends a message without waiting. `workers()` returns the numbers of the workers that serve.
    `counted` receives the metrics. `unreachable(slot)` is called for failed connections and checks, and
    `reached(slot, time)` for successes. `check_now(slots)` brings health checks forward. Use this object from one
    thread only.
    """

    def __init__(
        self,
        *,
        send: Callable[[int, BackendStates], None],
        workers: Callable[[], Sequence[int]],
        counted: Aggregate,
        rng: Random,
        now: Callable[[], float],
        in_flight: Callable[[int], int] = lambda slot: 0,
        unreachable: Callable[[int], None] = lambda slot: None,
        reached: Callable[[int, float], None] = lambda slot, time: None,
        check_now: Callable[[Sequence[int]], None] = lambda slots: None,
        is_restoring: Callable[[], bool] = lambda: False,
    ) -> None:
        self._send_to = send
        self._workers = workers
        self._counted = counted
        self._rng = rng
        self._now = now
        self._in_flight = in_flight
        self._unreachable = unreachable
        self._reached = reached
        self._check_now = check_now
        self._pools: dict[str, PoolStandings] = {}
        self._configured: dict[PoolStandings, tuple[Pool, list[ResolvedBackend]]] = {}  # what each pool last got
        self._checksums: dict[str, int] = {}  # of the health checks, by pool
        self._places: dict[int, _Place] = {}
        self._checks: dict[int, HealthTracker] = {}
        self._checked_elsewhere: set[int] = set()  # the slots whose health checks use another port than requests
        self._awake: dict[str, PoolStandings] = {}  # pools that the next ticks must check
        self._troubled: set[str] = set()  # at least the result of `troubled_pools`
        self._stirred = asyncio.Event()
        self._unsent: dict[str, PoolStandings] = {}  # pools that may have changes to send
        # The names of the pools without a usable backend, in the order in which they went down.
        self._down: dict[str, None] = {}
        self._down_sent: tuple[str, ...] = ()
        self._with_sessions: dict[tuple[str, str], None] = {}  # drained backends that may keep their sessions
        self._kept_sessions = KeptSessions()
        self._records = FaultRecords()
        self._trials = Trials(workers, rng)
        self._welcomed: set[int] = set()
        self._epoch = 0
        self._sent_since_tick = False
        self._gauges: deque[tuple[PoolStandings, str]] = deque()  # backends whose gauge must still be set
        self._lost: Callable[[str], None] = lambda pool: None
        self._is_restoring = is_restoring  # saved drains and weights are no new events

    def on_loss(self, lost: Callable[[str], None]) -> None:
        """Set the callback that gets the name of a pool in which a backend fails, or is taken out of use."""
        self._lost = lost

    # ---- the configuration

    def configure(self, config: Config, backends: Iterable[ResolvedBackend], *, starting: bool = False) -> None:
        """Use the configuration `config`, whose backends have the addresses in `backends`. A backend that keeps its
        slot keeps its state, also if it or its pool has a new name. O(backends).

        Call this method before workers use the configuration, so that the workers get the standings of new backends
        first. `starting` is True for the first configuration of this process.
        """
        for _ in self.configure_in_slices(config, backends, starting=starting):
            pass

    def configure_in_slices(
        self, config: Config, backends: Iterable[ResolvedBackend], *, starting: bool = False
    ) -> Iterator[None]:
        """Do the work of `configure` in steps.

        Each step handles whole pools. Other methods may run between the steps.
        """
        now, grouped = self._now(), by_pool(config.pools, backends)
        places_before, checked_before = self._places.copy(), set(self._checks)
        without_gauges = {standings for standings, _ in self._gauges}
        self._forget(config, grouped)
        self._checksums = {pool.name: _checksum(pool) for pool in config.pools}
        self._kept_sessions.configure(config)
        yield
        taken = 0
        for pool in config.pools:
            if self._configure_pool(pool, grouped[pool.name], now, starting=starting):
                without_gauges.add(self._pools[pool.name])
            taken += len(pool.backends)
            if taken >= BACKENDS_PER_SLICE:
                taken = 0
                self._send()
                yield
        same = {slot for slot, place in self._places.items() if place.continues(places_before.get(slot))}
        self._records.keep(same.__contains__)
        for slot in (checked_before & same) - self._checks.keys():
            self._records.results(slot).stop_checks()
        self._with_sessions = {
            (pool, name): None for pool, name in self.changed_live() if self._pools[pool].wanted(name).has_sessions
        }
        # Bring the pools into the order of the file.
        self._pools = {pool.name: self._pools[pool.name] for pool in config.pools}
        self._gauges = deque(
            (pool, name) for pool in self._pools.values() if pool in without_gauges for name in pool.names
        )
        self._stirred.set()
        self._set_gauges()
        for slot in self._trials.slots | {slot for standings in self._pools.values() for slot in standings.trials}:
            self._settle_trial(slot)
        self._send()

    def update_pools(self, pools: Sequence[Pool], backends: Iterable[ResolvedBackend]) -> Iterator[None]:
        """Like `configure_in_slices`, for pools in which only the backends change. O(their backends)."""
        grouped, taken = by_pool(pools, backends), 0
        for pool in pools:
            if taken >= BACKENDS_PER_SLICE:
                taken = 0
                self._send()
                yield
            taken += len(pool.backends)
            standings = self._pools[pool.name]
            names, slots, trials = set(standings.names), set(standings.slots), set(standings.trials)
            self._configure_pool(pool, grouped[pool.name], self._now(), starting=False)
            for name in names.difference(standings.names):
                self._counted.remove(metrics.BACKEND_UP, (pool.name, name))  # `RetiringSlots` removes the counters
            for name in standings.names:
                self._set_up(standings, name)
            for slot in slots.symmetric_difference(standings.slots):
                self._records.forget(slot)
            for slot in trials.union(standings.trials):
                self._settle_trial(slot)
        self._send()

    def _forget(self, config: Config, grouped: Mapping[str, Sequence[ResolvedBackend]]) -> None:
        """Forget the removed pools, and give the renamed pools their new names."""
        self._gauges.clear()  # `configure_in_slices` adds the gauges again when it has configured all pools
        self._forget_metrics(config)
        places = self._places
        names = {places[one.slot].pool: name for name, each in grouped.items() for one in each if one.slot in places}
        free = grouped.keys() - names.values()
        for name, standings in self._pools.items():
            if standings not in names and name in free:  # all its backends are new
                names[standings] = name
            elif standings not in names:
                self._forget_slots(standings)
        self._down = {names[pool]: None for pool in map(self._pools.__getitem__, self._down) if pool in names}
        self._awake = {names[pool]: pool for pool in self._awake.values() if pool in names}
        self._unsent = {names[pool]: pool for pool in self._unsent.values() if pool in names}
        self._configured = {pool: given for pool, given in self._configured.items() if pool in names}
        self._pools = {name: standings for standings, name in names.items()}
        for name, standings in self._pools.items():
            standings.name = name

    def _configure_pool(self, pool: Pool, backends: list[ResolvedBackend], now: float, *, starting: bool) -> bool:
        """Return whether anything has changed."""
        standings = self._pools.get(pool.name) or PoolStandings(pool.name, self._rng)
        self._pools[pool.name] = standings
        is_unchanged = self._configured.get(standings) == (pool, backends)
        self._configured[standings] = pool, backends  # also if they are equal, so that the old ones are freed
        if is_unchanged:
            return False
        self._forget_slots(standings)
        health_events = standings.configure(pool, backends, now, starting=starting)
        for backend in backends:
            self._places[backend.slot] = _Place(standings, backend.name, backend.address)
        self._checks.update(standings.trackers())
        if pool.health_check is not None:
            for backend in backends:
                port = standings.wanted(backend.name).entry.check_port or pool.health_check.port
                if port not in (None, backend.address[1]):
                    self._checked_elsewhere.add(backend.slot)
        self._happened(standings, health_events)
        self._counted.set(metrics.PANIC, (pool.name,), float(standings.panic))
        self._counted.set(metrics.POOL_HAS_ROLE, (pool.name,), float(standings.role is not None))
        return True

    def _forget_slots(self, standings: PoolStandings) -> None:
        for slot in standings.slots:
            del self._places[slot]
            self._checks.pop(slot, None)
            self._checked_elsewhere.discard(slot)

    def checks(self) -> Mapping[int, HealthTracker]:
        """Return the health trackers by slot. The returned mapping shows later changes, too."""
        return self._checks

    # ---- results

    def outcomes(self, worker: int, message: Outcomes) -> None:
        """Process a worker's report about its attempts. If standings change, all workers are informed at once."""
        now = self._now()
        for good in message.successes:
            place = self._places.get(good.slot)
            if place is not None:
                times = good.times
                self._records.succeeded(good.slot, times, now)
                self._happened(place.pool, place.pool.succeeded(good.slot, good.count, times, now))
        for bad in message.failures:
            place = self._places.get(bad.slot)
            if place is not None:
                self._happened(place.pool, place.pool.failed(bad.slot, bad.reason, bad.succeeded, now))
                self._settle_trial(bad.slot)  # the reason of the failure decides about early trials
                if urgent := place.pool.take_urgent_checks(bad.slot, now):
                    self._check_now(urgent)
        for slot in message.answered:
            place = self._places.get(slot)
            if place is not None:
                self._happened(place.pool, place.pool.answered(slot, now))
        self._send()
        for slot, url in message.failing:
            if url == ANY_URL:
                self._unreachable(slot)
        if message.failing:
            news = BackendStates(self._epoch, (), self._down_sent, message.failing)
            for other in self._workers():
                if other != worker:
                    self._send_to(other, news)

    def results(self, results: Iterable[Results]) -> None:
        """Record the latest results of a worker. They change no standing."""
        epoch = wall() - self._now()
        for each in results:
            if each.slot in self._places:
                self._records.results(each.slot).add(each.succeeded_at, each.failures, epoch)
                self._troubled.add(self._places[each.slot].pool.name)
                self._reached(each.slot, each.succeeded_at)

    def checked(self, slot: int, passed: bool, evidence: str, unanswered: bool = False, seconds: float = 0.0) -> None:
        """Process the result of a health check. The arguments are as in `ProbeResult`."""
        place = self._places.get(slot)
        if place is None or slot not in self._checks:
            return
        self._count(metrics.HEALTH_CHECKS, place, "passed" if passed else "failed")
        now, same_port = self._now(), slot not in self._checked_elsewhere
        self._records.results(slot).checked(passed, evidence, seconds, now, wall() - now, same_port=same_port)
        is_idle = unanswered and not self.has_work(slot)
        health_events = place.pool.checked(slot, passed, evidence, now, unanswered=unanswered, is_idle=is_idle)
        if place.pool.has_changes:
            self._unsent[place.pool.name] = place.pool
            self._stirred.set()
        if passed:
            self._reached(slot, now)
        else:
            self._unreachable(slot)
        if health_events:
            self._happened(place.pool, health_events)
            is_urgent = place.pool.ends_connections or any(event.kind in _RULINGS for event in health_events)
            if is_urgent or not self._sent_since_tick:
                self._send()

    def ends_connections(self, slot: int) -> bool:
        place = self._places.get(slot)
        return place is not None and place.pool.ends_connections

    def set_live(
        self,
        pool: str,
        name: str,
        *,
        weight: int | None = None,
        drained: bool | None = None,
        keeps_sessions: bool = False,
    ) -> None:
        """Apply an operator's change of a backend. If `weight` or `drained` is None, its present value stays. Raises
        UnknownBackendError, which lists existing names. If `keeps_sessions` is true, sticky sessions stay at the
        drained backend until they end.
        """
        standings = self._pool_with(pool, name)
        now = self._now()
        wanted = standings.wanted(name)
        was_in_use = wanted.in_use
        if weight is not None and weight != wanted.weight:
            if not self._is_restoring():
                log.info(events.BACKEND_WEIGHT_SET, pool=pool, backend=name, weight=weight, before=wanted.weight)
            self._happened(standings, standings.set_weight(name, weight, now))
        if drained is not None and (drained, keeps_sessions) != (wanted.drained, wanted.keeps_sessions):
            if drained and not wanted.drained and not self._is_restoring():
                log.info(events.BACKEND_DRAIN_BEGAN, pool=pool, backend=name)
            elif not drained:
                log.info(events.BACKEND_DRAIN_ENDED, pool=pool, backend=name)
            self._happened(standings, standings.set_drained(name, drained, now, keeps_sessions=keeps_sessions))
            self._with_sessions.pop((pool, name), None)
            if wanted.has_sessions:
                self._with_sessions[pool, name] = None
        for facts in standings.facts(name):
            self._settle_trial(facts.slot)
            if wanted.in_use and not was_in_use:  # backends are drained in order to be stopped or replaced
                self._records.results(facts.slot).valid_from = now
        if was_in_use and not wanted.in_use:
            self._lost(pool)
        self._send()

    def set_drained_addresses(self, pool: str, name: str, addresses: frozenset[Address]) -> None:
        """Drain only these addresses of a backend. Raises UnknownBackendError."""
        standings = self._pool_with(pool, name)
        before = standings.wanted(name).drained_addresses
        if addresses == before:
            return
        now = self._now()
        for address in () if self._is_restoring() else sorted(addresses - before):
            log.info(events.BACKEND_DRAIN_BEGAN, pool=pool, backend=address_text(*address))
        for address in sorted(before - addresses):
            log.info(events.BACKEND_DRAIN_ENDED, pool=pool, backend=address_text(*address))
        self._happened(standings, standings.set_drained_addresses(name, addresses, now))
        for facts in standings.facts(name):
            self._settle_trial(facts.slot)
            if facts.address in before - addresses:
                self._records.results(facts.slot).valid_from = now
        if addresses - before:
            self._lost(pool)
        self._send()

    def _end_sessions(self, now: float) -> None:
        """Find the drained backends whose sessions have all ended. Log each of them, and send it no more requests."""
        kept = []
        for place in list(self._with_sessions):
            pool = self._pools.get(place[0])
            if pool is None or place[1] not in pool.names or not pool.wanted(place[1]).has_sessions:
                del self._with_sessions[place]
                continue
            count = self._counted.values(metrics.SESSION_REQUESTS, (*place, "kept"))[0]
            # After an upgrade, the workers of the old daemon may still have requests in flight. Their reports are
            # counted here.
            busy = self._counted.of_workers(metrics.BACKEND_IN_FLIGHT, place)
            kept.append((place, count, bool(busy) or any(map(self._in_flight, pool.wanted(place[1]).slots))))
        for pool_name, name in self._kept_sessions.ended(kept, now):
            log.info(events.BACKEND_SESSIONS_ENDED, pool=pool_name, backend=name)
            standings = self._pools[pool_name]
            self._happened(standings, standings.end_sessions(name, now))

    async def until_ticks_are_needed(self) -> None:
        has_pools = self._awake or self._unsent
        if not (has_pools or self._trials.slots or self._with_sessions or self._gauges):
            self._stirred.clear()
            await self._stirred.wait()

    def tick(self) -> None:
        """Make all decisions that are due now, such as the end of an ejection. Call this method every 100 ms. It checks
        only pools in which a decision may become due. If there are thousands of such pools, each call checks at least a
        tenth of them.
        """
        now = self._now()
        for name in list(islice(self._awake, max(POOLS_PER_TICK, len(self._awake) // 10))):
            pool = self._awake.pop(name)
            self._happened(pool, pool.tick(now))  # `_happened` adds the pool to the end of `_awake` again
            if not pool.awake(now):
                del self._awake[name]
        self._trials.tick(now)
        if self._with_sessions and now >= self._kept_sessions.due:
            self._end_sessions(now)
        self._set_gauges()
        self._send()
        self._sent_since_tick = False

    # ---- handing over to the next supervisor

    def known_backends(self) -> list[KnownBackend]:
        """Return what the next supervisor must know about all backends. O(backends)."""
        results = {(one.pool, one.name, one.address): self._records.results(slot) for slot, one in self._places.items()}
        return [
            KnownBackend(
                pool=pool.name,
                name=one.name,
                address=one.address,
                healthy=one.healthy,
                evidence=one.evidence,
                since=one.since,
                ejected_until=one.ejected_until,
                ejections=one.ejections,
                check=self._checksums.get(pool.name, 0),
                succeeded_at=latest.succeeded_at if latest.succeeded_at > latest.valid_from else 0.0,
                failures=latest.streak,
                in_grace=one.in_grace,
            )
            for pool in self._pools.values()
            for one in pool.histories()
            for latest in [results[pool, one.name, one.address]]
        ]

    def remember(self, backends: Sequence[KnownBackend]) -> None:
        """Restore the state of the backends. `backends` is the result of `known_backends` in the previous supervisor.
        Backends that are no longer configured are ignored. O(backends).
        """
        now = self._now()
        slots = {(place.pool.name, place.name, place.address): slot for slot, place in self._places.items()}
        before = {(one.pool, one.name, one.address): one for one in backends}
        checksums = {one.pool: one.check for one in backends}
        renames = find_renames(Inventory([*before], checksums), Inventory([*slots], self._checksums))
        for server, one in before.items():
            slot = slots.get(renames.servers.get(server, server))
            if slot is not None:
                pool = self._places[slot].pool
                history = History(
                    one.name,
                    one.address,
                    one.healthy,
                    one.evidence,
                    one.since,
                    one.ejected_until,
                    one.ejections,
                    one.in_grace,
                )
                self._happened(pool, pool.resume(slot, history, now))
                self._records.results(slot).add(one.succeeded_at, one.failures, wall() - now)
        self._send()

    def servers_without_backlog(self, abandoned: Callable[[str, str], int]) -> set[Address]:
        """Return the servers of sticky pools whose silence after a restart counts as a freeze. O(backends).

        `abandoned(pool, name)` counts the requests that a backend may still work on, although nobody waits for them.
        """
        without: set[Address] = set()
        doubtful: set[Address] = set()  # several pools may list a server
        for slot, place in self._places.items():
            unanswered = self._in_flight(slot) + abandoned(place.pool.name, place.name)
            may_have = place.pool.may_have_backlog(slot, unanswered)
            if may_have is not None:
                (doubtful if may_have else without).add(place.address)
        return without - doubtful

    def rule_out_backlogs(self, servers: Set[Address]) -> None:
        """`servers` is the result of `servers_without_backlog` in the last process. O(backends)."""
        for slot, place in self._places.items():
            if place.address in servers:
                place.pool.rule_out_backlog(slot)

    def counted_by_predecessor(self, samples: Iterable[Sample]) -> None:
        """A busy backend answers the old workers first. Only their metrics show that it is not frozen."""
        for sample in samples:
            if sample.family == metrics.BACKEND_REQUESTS and any(sample.values[_WITHOUT_FAILURE]):
                pool, name = sample.labels[:2]
                if self.has(pool, name):
                    self._pools[pool].answered_predecessor(name, self._now())

    # ---- workers

    def welcome(self, worker: int) -> BackendStates:
        """Return all standings for a worker that is starting. From now on, the worker also gets every change."""
        self._welcomed.add(worker)
        self._trials.welcome(worker, self._now())
        standings = [one for pool in self._pools.values() for one in pool.standings()]
        return BackendStates(self._epoch, self._for_worker(worker, standings), tuple(self._down))

    def worker_gone(self, worker: int) -> None:
        """Forget a worker that ended, and give its trials to other workers."""
        self._welcomed.discard(worker)
        self._trials.worker_gone(worker, self._now())
        self._send()

    # ---- questions

    def facts(self, pool: str, name: str, in_flight: Callable[[int], int] | None = None) -> tuple[BackendFacts, ...]:
        """Return what is known about each address of a backend. Raises UnknownBackendError.

        `in_flight(slot)` returns the number of requests under way. This number shows whether a drain is finished.
        """
        return self._pool_with(pool, name).facts(name, in_flight)

    def standing(self, slot: int) -> Standing | None:
        """Return the decision about the backend in `slot`, or None if no backend has this slot."""
        place = self._places.get(slot)
        return None if place is None else place.pool.standing(slot)

    def is_each_up(self, pool: str) -> bool:
        return pool in self._pools and self._pools[pool].is_each_up()

    def has(self, pool: str, name: str) -> bool:
        return pool in self._pools and name in self._pools[pool].names

    def has_work(self, slot: int) -> bool:
        return self._in_flight(slot) > 0

    def serves(self, slot: int) -> bool:
        """Whether `slot` has a backend that is not drained and has a weight above 0."""
        place = self._places.get(slot)
        if place is None:
            return False
        wanted = place.pool.wanted(place.name)
        return wanted.in_use > 0 and place.address not in wanted.drained_addresses

    def unusable(self, pool: str) -> set[str]:
        """Return the backends whose addresses all fail, or are drained singly. O(backends of the pool)."""
        standings = self._pools.get(pool)
        if standings is None:
            return set()
        return {name for name in standings.names if not self._may_work(standings, name)}

    def _may_work(self, pool: PoolStandings, name: str) -> bool:
        drained = pool.wanted(name).drained_addresses
        for facts in pool.facts(name):
            spared_until, _ = facts.kept
            fails = facts.state in (State.UNHEALTHY, State.EJECTED, State.HALF_OPEN) or self._now() < spared_until
            if not fails and facts.address not in drained:
                return True
        return False

    def troubled_pools(self) -> set[str]:
        """Return the pools whose state may be a problem. O(their backends + those of pools with news)."""
        now, pools = self._now(), self._pools
        self._troubled = {name for name in self._troubled if name in pools and self._is_troubled(pools[name], now)}
        return self._troubled.copy()

    def _is_troubled(self, pool: PoolStandings, now: float) -> bool:
        if pool.role is not None or not pool.is_untroubled():
            return True
        return any(self._records.has_faults(slot, now) for slot in pool.slots)

    def untroubled_backends(self, pool: str) -> set[str]:
        """Return the backends whose state is no problem, and no part of one. O(backends of the pool)."""
        standings, now = self._pools.get(pool), self._now()
        if standings is None or standings.role is not None or standings.panic:  # these problems count all backends
            return set()
        return standings.untroubled(lambda slot: self._records.has_faults(slot, now))

    def has_slow_backend(self, pool: str) -> bool:
        """Whether a backend is much slower than it was. O(backends of the pool)."""
        now = self._now()
        return pool in self._pools and any(self._records.is_slow(slot, now) for slot in self._pools[pool].slots)

    def faults(self, slot: int) -> Faults:
        """Return what went wrong lately at the address with this slot."""
        return self._records.faults(slot, self._now())

    def health(self, slot: int) -> str:
        """Return what the evidence says about the address with this slot: "up", "unchecked" or "failing"."""
        return self._records.results(slot).health(has_checks=slot in self._checks)

    def last_check(self, slot: int) -> LastCheck | None:
        return self._records.results(slot).last_check()

    def longest_answer(self, slot: int) -> float:
        """Return the longest recent time to the first byte of a successful answer from this slot, in seconds."""
        return self._records.longest_answer(slot, self._now())

    def weight(self, pool: str, name: str) -> int:
        """Return the weight in use, which is 0 during a drain. Raises UnknownBackendError."""
        return self._pool_with(pool, name).wanted(name).in_use

    def changed_live(self, pools: Iterable[str] | None = None) -> list[tuple[str, str]]:
        """Return pool and name of each backend that is drained or has a live weight, in `pools` or in all."""
        return [
            (pool.name, name)
            for pool in (self._pools.values() if pools is None else [self._pools[name] for name in pools])
            for name in pool.names
            if (wanted := pool.wanted(name)).drained or wanted.drained_addresses or wanted.weight != wanted.entry.weight
        ]

    def _pool_with(self, pool: str, name: str) -> PoolStandings:
        standings = self._pools.get(pool)
        if standings is None:
            raise UnknownBackendError(pool, None, self._pools)
        if name not in standings.names:
            raise UnknownBackendError(pool, name, standings.names)
        return standings

    # ---- trials

    def _settle_trial(self, slot: int) -> None:
        """Begin or end the trial of `slot`, depending on whether its pool requires a trial now."""
        place = self._places.get(slot)
        self._trials.require(slot, None if place is None else place.pool.trial_kind(slot), self._now())

    # ---- messages to workers

    def _send(self) -> None:
        """Send each worker the changes of standings and trials that it does not know yet."""
        changes = [change for pool in self._unsent.values() for change in pool.take_changes()]
        self._unsent = {}
        news = self._trials.take_news()
        down = tuple(self._down)
        if not changes and not news and down == self._down_sent:
            return
        to_all = bool(changes) or down != self._down_sent
        self._down_sent = down
        self._epoch += 1
        self._sent_since_tick = True
        self._stirred.set()
        for worker in sorted(self._welcomed.union(self._workers())):
            of_trials = self._standings_of(news.get(worker, set()) - {change.slot for change in changes})
            if to_all or of_trials:
                self._send_to(
                    worker, BackendStates(self._epoch, self._for_worker(worker, [*changes, *of_trials]), down)
                )

    def send_for_removed(self, standing: Standing) -> None:
        """Tell the workers about a removed backend that still has work."""
        if standing.slot not in self._places:
            for worker in self._workers():
                self._send_to(worker, BackendStates(self._epoch, (standing,), self._down_sent))

    def _standings_of(self, slots: Iterable[int]) -> list[Standing]:
        return [self._places[slot].pool.standing(slot) for slot in sorted(slots) if slot in self._places]

    def _for_worker(self, worker: int, standings: Sequence[Standing]) -> tuple[Standing, ...]:
        """Return `standings` as `worker` must see them: `trial` is set only where this worker may send the trial
        request.
        """
        own = self._trials.slots_of(worker)
        if not own:
            return tuple(standings)
        return tuple(msgspec.structs.replace(one, trial=True) if one.slot in own else one for one in standings)

    # ---- metrics and logs

    def _happened(self, pool: PoolStandings, health_events: Sequence[HealthEvent]) -> None:
        """Log and count what happened in a pool, and check the pool in the next ticks. `health_events` is empty if a
        result had no consequence.
        """
        self._awake[pool.name] = pool
        self._troubled.add(pool.name)
        self._stirred.set()
        self._unsent[pool.name] = pool
        for event in health_events:
            if event.slot is None:
                self._pool_happened(pool, event)
            else:
                place = self._places[event.slot]
                self._settle_trial(event.slot)
                self._count_event(place, event)
                other_role = pool.role is not None and event.kind is EventKind.BECAME_UNHEALTHY
                wanted = pool.wanted(place.name)
                expected = other_role or not self.serves(event.slot) or wanted.entry.terminating
                self._records.happened(event.slot, event, self._now(), expected=expected)
                _log_backend(place, event)
                if event.kind in _FAILURES:
                    self._lost(pool.name)

    def _pool_happened(self, pool: PoolStandings, event: HealthEvent) -> None:
        match event.kind:
            case EventKind.WENT_DOWN:
                self._down[pool.name] = None
                _with_role(log, pool).error(events.POOL_WENT_DOWN, pool=pool.name, evidence=event.evidence)
            case EventKind.CAME_BACK:
                self._down.pop(pool.name, None)
                log.info(events.POOL_CAME_BACK, pool=pool.name, evidence=event.evidence)
            case EventKind.PANIC_BEGAN:
                self._counted.set(metrics.PANIC, (pool.name,), 1)
                log.warning(events.PANIC_BEGAN, pool=pool.name, evidence=event.evidence)
            case EventKind.PANIC_ENDED:
                self._counted.set(metrics.PANIC, (pool.name,), 0)
                log.info(events.PANIC_ENDED, pool=pool.name, evidence=event.evidence)

    def _count_event(self, place: _Place, event: HealthEvent) -> None:
        detected = event.kind in (EventKind.OBSERVED, EventKind.SPARED) and event.cause != "latency"
        if detected or event.kind is EventKind.EJECTED:
            self._count(metrics.EJECTIONS_DETECTED, place)
        if event.kind is EventKind.EJECTED:
            self._count(metrics.BACKEND_EJECTIONS, place)
        self._set_up(place.pool, place.name)

    def _count(self, family: str, place: _Place, *further: str) -> None:
        self._counted.increment(family, (place.pool.name, place.name, *further))

    def _set_up(self, pool: PoolStandings, name: str) -> None:
        self._counted.set(metrics.BACKEND_UP, (pool.name, name), float(pool.is_up(name)))

    def _set_gauges(self) -> None:
        """Set some of the gauges that are still missing after a new configuration."""
        for _ in range(min(len(self._gauges), GAUGES_PER_TICK)):
            pool, name = self._gauges.popleft()
            if name in pool.names:
                self._set_up(pool, name)

    def _forget_metrics(self, config: Config) -> None:
        """Remove the metrics of pools and backends that are not in `config`."""
        kept = {pool.name: {backend.name for backend in pool.backends} for pool in config.pools}
        for pool, standings in self._pools.items():
            if pool not in kept:
                self._counted.remove(metrics.PANIC, (pool,))
                self._counted.remove(metrics.POOL_HAS_ROLE, (pool,))
            for name in standings.names:
                if name not in kept.get(pool, ()):
                    self._forget_backend_metrics(pool, name)

    def _forget_backend_metrics(self, pool: str, name: str) -> None:
        for family in (metrics.BACKEND_UP, metrics.BACKEND_EJECTIONS, metrics.EJECTIONS_DETECTED):
            self._counted.remove(family, (pool, name))
        for result in ("passed", "failed"):
            self._counted.remove(metrics.HEALTH_CHECKS, (pool, name, result))


def _checksum(pool: Pool) -> int:
    check = pool.health_check
    return 0 if check is None else crc32(ascii((check.role, check.question)).encode())


def _with_role(logger: Any, pool: PoolStandings) -> Any:
    """Return `logger` with the field `role` if the pool requires a role. Otherwise, return it unchanged."""
    return logger if pool.role is None else logger.bind(role=pool.role)


def _log_backend(place: _Place, event: HealthEvent) -> None:
    evidence, cause = event.evidence, event.cause
    host, port, path = place.address
    address = path or (f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
    about = get_logger().bind(pool=place.pool.name, backend=place.name, address=address)
    match event.kind:
        case EventKind.BECAME_HEALTHY:
            _with_role(about, place.pool).info(events.BACKEND_HEALTHY, evidence=evidence)
        case EventKind.BECAME_UNHEALTHY:
            _with_role(about, place.pool).warning(events.BACKEND_UNHEALTHY, evidence=evidence)
        case EventKind.EJECTED:
            duration_ms = round(event.seconds * 1000)
            about.warning(events.BACKEND_EJECTED, cause=cause, evidence=evidence, duration_ms=duration_ms)
        case EventKind.OBSERVED:
            about.warning(events.EJECTION_DETECTED, cause=cause, evidence=evidence, kept_by="observe")
        case EventKind.SPARED:
            about.warning(events.EJECTION_DETECTED, cause=cause, evidence=evidence, kept_by="max_ejected")
        case EventKind.HALF_OPEN:
            about.info(events.BACKEND_HALF_OPEN, evidence=evidence)
        case EventKind.RETURNED:
            about.info(events.BACKEND_RETURNED, cause=cause, evidence=evidence)
        case EventKind.SLOWED:
            about.warning(events.BACKEND_SLOWED, evidence=evidence)
        case EventKind.SPED_UP:
            about.info(events.BACKEND_SPED_UP, evidence=evidence)
        case EventKind.RETESTED:
            pass  # nothing new is known about the backend
