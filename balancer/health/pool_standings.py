"""The standings of one pool: which backends workers may pick, and with which share of the traffic. They depend on
health checks, ejections, the settings of operators, slow start and panic.

Each call that may change something returns the events for logs and metrics. `take_changes` then returns the changed
standings. A change costs O(1). All backends are checked only if the state of the whole pool changes (panic, down,
backups instead of primaries). Memory use depends only on the size of the configuration.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence, Set
from typing import TYPE_CHECKING

from msgspec.structs import replace

from balancer.config import model
from balancer.config.renames import is_other_instance
from balancer.health.checks import Health, HealthTracker
from balancer.health.ejection import OTHERS_FAIL, Decision, Verdict
from balancer.health.eligibility import (
    EMPTY,
    Ruling,
    Tally,
    Use,
    in_order_at_start,
    in_order_when_down,
    rule,
    rule_by_role,
    use_of,
    while_terminating,
)
from balancer.health.failback import Failback
from balancer.health.known_backend import (
    Address,
    BackendFacts,
    EventKind,
    HealthEvent,
    History,
    KnownBackend,
    State,
    Wanted,
)
from balancer.health.latency_outliers import AnswerTimes
from balancer.health.outliers import OutlierDetector
from balancer.health.pool_sessions import PoolSessions
from balancer.health.refusals import Refusals
from balancer.health.retry import UNREACHABLE, RetryRule
from balancer.health.slow_start import SlowStart
from balancer.health.standing import TRIAL_PATIENCE, HealthState, Standing, after_failed_checks
from balancer.health.trials import TrialKind

if TYPE_CHECKING:
    from random import Random

# After this many windows without traffic, there is no data left to judge backends.
_QUIET_WINDOWS = 2.0
_MARGIN = 1.0  # ticks continue for this many seconds after the last change is expected
# A backend is busy if it has answered a request within the timeout of a check plus these seconds. Workers report their
# successes only once per second.
_ANSWERED_WITHIN = 3.0

# One tick raises the shares of at most this many backends. So no tick takes long, and 10,000 backends in slow start
# still get their next share within four ticks.
SLOW_STARTS_PER_TICK = 2500


class PoolStandings:
    """The standings of one pool's backends. No I/O. `now` is in seconds and never decreases."""

    def __init__(self, name: str, rng: Random) -> None:
        self.name = name
        self._rng = rng
        self._threshold = 0.0
        self._panic_is_auto = True
        self._check: model.HealthCheck | None = None
        self._role: str | None = None  # the role that backends need to serve; the health checks ask for it
        self._settings: model.OutlierDetection | None = None
        self._wanted: dict[str, Wanted] = {}  # by name
        self._known: dict[int, KnownBackend] = {}  # by slot
        self._detector: OutlierDetector | None = None
        self._slow = SlowStart(None)
        self._tally = Tally()
        self._ruling = EMPTY
        self._refusals = Refusals()
        self._touched: dict[int, KnownBackend] = {}
        self._changes: dict[int, Standing] = {}
        self._watched: set[int] = set()  # ejected or slowed backends, whose state can change just because time passes
        self._trials: set[int] = set()
        self._retry: RetryRule | None = None
        self._sessions: PoolSessions | None = None  # only in sticky pools
        self._failback: Failback | None = None  # only with `close_on_failback`
        self._uses_weights = False
        self._is_ordered = False
        self._has_windows = False
        self._quiet_from = 0.0

    # ---- queries

    @property
    def panic(self) -> bool:
        return self._ruling.panic

    @property
    def down(self) -> bool:
        return self._ruling.down

    @property
    def role(self) -> str | None:
        return self._role

    @property
    def ends_connections(self) -> bool:
        """Whether the result of a health check can end open connections."""
        return self._role is not None or self._failback is not None

    @property
    def names(self) -> Set[str]:
        """The names of the backends in the order of the file. The view follows later changes."""
        return self._wanted.keys()

    @property
    def slots(self) -> Set[int]:
        """The slots of all backends. The view follows later changes."""
        return self._known.keys()

    @property
    def trials(self) -> Set[int]:
        """The slots of backends that wait for a trial request. The view follows later changes."""
        return self._trials

    def trial_kind(self, slot: int) -> TrialKind | None:
        if slot not in self._trials or self._detector is None:
            return None
        return TrialKind.FINAL if self._detector.is_half_open(slot) else TrialKind.EARLY

    def trackers(self) -> dict[int, HealthTracker]:
        return {slot: known.tracker for slot, known in self._known.items() if known.tracker is not None}

    def standings(self) -> tuple[Standing, ...]:
        """Return all standings, without `trial`: the supervisor selects one worker for each trial request."""
        return tuple(known.standing for known in self._known.values() if known.standing is not None)

    def standing(self, slot: int) -> Standing:
        """Return the standing of one backend. Raises KeyError for a slot of another pool."""
        standing = self._known[slot].standing
        assert standing is not None  # `configure` creates one for each backend
        return standing

    @property
    def has_changes(self) -> bool:
        return bool(self._changes)

    def take_changes(self) -> tuple[Standing, ...]:
        """Return the standings that have changed since the last call."""
        changes = tuple(self._changes.values())
        self._changes = {}
        return changes

    def awake(self, now: float) -> bool:
        """Whether `tick` is needed, because some state may change just as time passes."""
        are_pinned = self._sessions is not None and self._sessions.are_pinned
        return bool(self._watched) or are_pinned or not self._slow.idle or now < self._quiet_from

    def is_untroubled(self) -> bool:
        """Whether operators leave some backends in use, and all of these are up without being spared. O(backends)."""
        in_use = [known for known in self._known.values() if known.wanted.in_use]
        return bool(in_use) and not self.panic and all(each.state is State.UP and not each.kept[1] for each in in_use)

    def untroubled(self, has_faults: Callable[[int], bool]) -> set[str]:
        """Return the backends in use whose addresses are all up, without faults and not spared. O(backends)."""
        troubled = {
            slot for slot, each in self._known.items() if each.state is not State.UP or each.kept[1] or has_faults(slot)
        }
        in_use = ((name, each.slots) for name, each in self._wanted.items() if each.in_use)
        return {name for name, slots in in_use if slots and troubled.isdisjoint(slots)}

    def is_each_up(self) -> bool:
        """Unlike in `is_untroubled`, drained backends count too. O(backends)."""
        return all(known.state is State.UP for known in self._known.values())

    def wanted(self, name: str) -> Wanted:
        """Return the settings for a backend. Callers must not change them. Raises KeyError for an unknown name."""
        return self._wanted[name]

    def is_up(self, name: str) -> bool:
        """Whether at least one address of the backend is up: it is not ejected, and it passes any health checks.

        The settings of operators do not matter. Raises KeyError for an unknown name.
        """
        known = self._known
        return any(known[slot].up for slot in self._wanted[name].slots)

    def facts(self, name: str, in_flight: Callable[[int], int] | None = None) -> tuple[BackendFacts, ...]:
        """Return the data about a backend for operators, one item per address.

        `in_flight(slot)` returns the number of requests in flight. A draining backend is shown as drained when this
        number is 0. Raises KeyError for an unknown name.
        """
        return tuple(self._known[slot].facts(in_flight) for slot in self._wanted[name].slots)

    # ---- the configuration

    def configure(
        self, pool: model.Pool, backends: Sequence[model.ResolvedBackend], now: float, *, starting: bool
    ) -> list[HealthEvent]:
        """Use a configuration. `backends` has the backends of this pool. O(backends).

        A backend with the same slot and address keeps all its data, also under a new name. `starting` means that the
        process starts. Then no backend has a slow start.
        """
        self.name = pool.name
        self._threshold = pool.panic_threshold
        self._panic_is_auto = pool.panic_is_auto
        self._check = pool.health_check
        self._has_windows = pool.has_windows
        self._uses_weights = pool.uses_weights
        self._is_ordered = pool.is_ordered
        self._retry = None if pool.retry is None else RetryRule(pool.retry)
        self._role = None if pool.health_check is None else pool.health_check.role
        former = {one.name: self._known[one.slot].name for one in backends if one.slot in self._known}
        namesakes = {name: name for name in self._wanted.keys() - former.values()}
        former = namesakes | former
        self._wanted = {entry.name: self._still_wanted(entry, former.get(entry.name, "")) for entry in pool.backends}
        new = self._take_in(backends, now, added=not starting)
        kept = self._known.keys() - {known.slot for known in new}
        self._failback = Failback(pool, self._known.values()) if pool.close_on_failback else None
        self._slow.keep(kept)
        self._refusals.keep(kept)
        self._slow.reconfigure(pool.slow_start, now)
        detection = pool.outlier_detection
        if detection is not None and pool.sticky is not None and pool.sticky.by == "address":
            detection = replace(detection, latency=False)  # each change of a share would move sessions
        self._configure_detector(detection, kept)
        self._configure_checks(pool.health_check, kept)
        self._configure_sessions(pool, kept, new)
        for known in new:
            if known.added and known.tracker is None:
                self._slow.begin(known.slot, now)
                known.added = False
        self._recount(now)
        return self.tick(now)

    def _still_wanted(self, entry: model.Backend, former_name: str) -> Wanted:
        """Keep the live settings until the overrides are applied again, so that a drain has no gap."""
        wanted = self._wanted.pop(former_name, None)
        if wanted is None or is_other_instance(wanted.entry, entry):
            return Wanted(entry)
        if entry.weight != wanted.entry.weight:
            wanted.weight = entry.weight
        wanted.entry = entry
        wanted.slots.clear()
        return wanted

    def _take_in(self, backends: Sequence[model.ResolvedBackend], now: float, *, added: bool) -> list[KnownBackend]:
        before, self._known = self._known, {}
        new = []
        for backend in backends:
            wanted = self._wanted[backend.name]
            known = before.get(backend.slot)
            if known is None or known.address != backend.address:
                known = KnownBackend(backend, wanted, now, added=added)
                new.append(known)
            known.name, known.wanted = backend.name, wanted
            wanted.slots.append(backend.slot)
            self._known[backend.slot] = known
        return new

    def _configure_detector(self, settings: model.OutlierDetection | None, kept: Collection[int]) -> None:
        self._settings = settings
        if settings is None:
            self._detector = None
            return
        if self._detector is None:
            self._detector = OutlierDetector(settings, self._rng, self._is_usable, self._is_backup, self._weight_of)
        else:
            # First keep only the backends that stay. Otherwise a new backend in an old slot would inherit the history
            # of this slot.
            self._detector.keep(kept)
            self._detector.reconfigure(settings)
        self._detector.keep(self._known)

    def _configure_checks(self, check: model.HealthCheck | None, kept: Set[int]) -> None:
        for known in self._known.values():
            if check is None:
                known.tracker = None
                continue
            # If the request of the health check has changed, the old result does not show whether the backend has the
            # role. In a pool without a role, the old result is still good enough.
            before, known.question = known.question, (*check.question, known.wanted.entry.check_port)
            if known.tracker is None or (check.role is not None and known.question != before):
                # A newcomer may be a former primary at a new address, which still claims its role.
                joins = bool(kept) and known.slot not in kept
                known.tracker = HealthTracker(check, needs_confirmation=joins and check.role is not None)
            else:
                known.tracker.reconfigure(check)

    def _configure_sessions(self, pool: model.Pool, kept: Set[int], new: Iterable[KnownBackend]) -> None:
        if pool.sticky is None:
            self._sessions = None
            return
        self._sessions = self._sessions or PoolSessions(self._slots_in_use, self._failure_of)
        self._sessions.configure(pool, kept, new)

    def _recount(self, now: float) -> None:
        self._tally = Tally()
        self._changes = {slot: change for slot, change in self._changes.items() if slot in self._known}
        self._watched.clear()
        self._trials.clear()
        for known in self._known.values():
            known.use = Use.BARRED
            self._tally.add(Use.BARRED, backup=known.backup)
            self._judge(known, now)

    # ---- events

    def failed(self, slot: int, reason: str, succeeded: int, now: float) -> list[HealthEvent]:
        """Report a failed attempt after `succeeded` successful attempts. Slots of other pools are ignored."""
        known = self._known.get(slot)
        if known is None:
            return []
        if reason in UNREACHABLE:
            self._refusals.refused(slot, now)
        if self._sessions is not None:
            self._sessions.request_failed(slot, reason, succeeded, now)
        if self._detector is None:
            return self._settle(now)
        decisions = self._catch_up(self._detector, now)
        self._stir(now)
        before = self._detector.reason(slot)
        decisions += self._detector.failed(slot, reason, succeeded, now)
        if self._is_tested_by_sessions(slot):
            self._detector.session_failed(slot, now)
        if reason != before and slot in self._watched:  # the reason decides about trials
            self._judge(known, now)
        return self._apply(decisions, now) + self._settle(now)

    def take_urgent_checks(self, failed_slot: int, now: float) -> list[int]:
        """Call this after `failed`. Return the backends to check at once, because the last usable one refuses."""
        if not self._refusals.allows_checks(failed_slot, now) or not self._needs_backend():
            return []
        self._refusals.note_checks(now)
        return [slot for slot in self._slots_in_use() if self._known[slot].health is Health.UNHEALTHY]

    def succeeded(self, slot: int, count: int, times: AnswerTimes, now: float) -> list[HealthEvent]:
        if slot not in self._known:
            return []
        self._known[slot].answered_at = now
        self._refusals.accepted(slot)
        if self._sessions is not None:
            self._sessions.request_succeeded(slot, now)
            self._sessions.requests_took(slot, times)
        if self._detector is None:
            return self._settle(now)
        decisions = self._catch_up(self._detector, now)
        if self._settings is not None and self._settings.latency:  # otherwise, successes alone lead to no decision
            self._stir(now)
        if self._is_tested_by_sessions(slot):
            decisions += self._detector.sessions_answered(slot, count, now)
        return self._decided(decisions + self._detector.succeeded(slot, count, times, now), now)

    def answered(self, slot: int, now: float) -> list[HealthEvent]:
        if self._detector is None or slot not in self._known:
            return []
        may_be_luck = self._is_tested_by_sessions(slot) and not self._detector.is_half_open(slot)
        if self._sessions is not None:
            self._sessions.request_succeeded(slot, now)
        return self._decided([] if may_be_luck else self._detector.answered(slot, now), now)

    def checked(
        self, slot: int, passed: bool, evidence: str, now: float, *, unanswered: bool = False, is_idle: bool = False
    ) -> list[HealthEvent]:
        """Report the result of a health check. `unanswered` means that it got neither a response nor a refusal.
        `is_idle` means that the backend has no request. Slots without health checks are ignored.
        """
        known = self._known.get(slot)
        if known is None or known.tracker is None:
            return []
        before = known.tracker.state
        became = known.tracker.result(passed, is_needed=self._needs_backend())
        if passed and slot in self._refusals.slots and self._checks_own_port(known):
            self._refusals.accepted(slot)
        if became is Health.HEALTHY and self._failback is not None:  # also by a check of another port
            self._refusals.accepted(slot)
        stays_healthy = passed and became is None and known.tracker.in_a_row > 1
        if known.use is Use.BUSY and self._ruling.admits(Use.BUSY, backup=known.backup) and (is_idle or known.was_idle):
            known.answered_at = now  # a quiet moment must not close a slow site, which no check would open again
        known.was_idle = is_idle
        busy = unanswered and self._role is None and now < known.answered_at + known.tracker.timeout + _ANSWERED_WITHIN
        if self._sessions is not None:
            self._sessions.checked(known, now, passed=passed, busy=busy, unanswered=unanswered)
        if stays_healthy and known.up:  # nearly all checks end here
            return self._settle(now)
        if not passed:
            known.unanswered, known.busy = unanswered, busy
        self._judge(known, now)
        health_events = []
        if became is Health.HEALTHY:
            if known.added:
                self._slow.begin(slot, now)
            elif before is Health.UNHEALTHY:
                self._returned(slot, now)
            known.added = False
            health_events.append(HealthEvent(EventKind.BECAME_HEALTHY, slot, evidence=evidence))
        elif became is Health.UNHEALTHY:
            health_events.append(HealthEvent(EventKind.BECAME_UNHEALTHY, slot, evidence=evidence))
        if health_events:
            known.evidence = evidence
        if passed and self._detector is not None and known.tracker.state is Health.HEALTHY:
            failed_before = before is Health.UNHEALTHY or (before is Health.HEALTHY and known.tracker.in_a_row == 1)
            # A check that has passed all along evidently misses the fault.
            if failed_before or (self._failure_of(slot) in UNREACHABLE and self._checks_own_port(known)):
                health_events += self._apply(self._detector.checked_healthy(slot, now), now)
        return health_events + self._settle(now)

    def histories(self) -> Iterator[History]:
        for slot, known in self._known.items():
            ejection = None if self._detector is None else self._detector.ejection(slot)
            until, times = (None, 0) if ejection is None else ejection
            healthy = None if known.health in (None, Health.CHECKING) else known.health is Health.HEALTHY
            in_grace = self._sessions is not None and self._sessions.is_in_grace(known)
            yield History(known.name, known.address, healthy, known.evidence, known.since, until, times, in_grace)

    def resume(self, slot: int, history: History, now: float) -> list[HealthEvent]:
        known = self._known[slot]
        if known.tracker is not None and history.healthy is not None:
            known.tracker.resume(healthy=history.healthy)
        if self._sessions is not None and known.health is Health.UNHEALTHY and not history.in_grace:
            self._sessions.resume_unhealthy(slot)
        if self._detector is not None and history.ejected_until is not None:
            self._detector.resume(slot, history.ejected_until, history.ejections)
        self._judge(known, now)
        known.evidence, known.since = history.evidence, history.since
        return self._settle(now)

    def may_have_backlog(self, slot: int, unanswered: int) -> bool | None:
        """Return None if the pool has no sessions that a health check could move."""
        if self._sessions is None or self._check is None:
            return None
        return self._sessions.may_have_backlog(slot, unanswered)

    def rule_out_backlog(self, slot: int) -> None:
        if self._sessions is not None:
            self._sessions.rule_out_backlog(slot)

    def answered_predecessor(self, name: str, now: float) -> None:
        """Only a name is known, and that does not tell which of several addresses has answered."""
        slots = self._wanted[name].slots
        if self._sessions is not None and len(slots) == 1:
            self._known[slots[0]].answered_at = now

    def set_weight(self, name: str, weight: int, now: float) -> list[HealthEvent]:
        self._wanted[name].weight = weight
        return self._wished(name, now)

    def set_drained(self, name: str, drained: bool, now: float, *, keeps_sessions: bool = False) -> list[HealthEvent]:
        """Start or end a drain. With `keeps_sessions`, clients with a session at the backend may stay there."""
        wanted = self._wanted[name]
        wanted.drained = drained
        wanted.keeps_sessions = drained and keeps_sessions
        wanted.sessions_ended = False
        return self._wished(name, now)

    def set_drained_addresses(self, name: str, addresses: frozenset[Address], now: float) -> list[HealthEvent]:
        self._wanted[name].drained_addresses = addresses
        return self._wished(name, now)

    def end_sessions(self, name: str, now: float) -> list[HealthEvent]:
        self._wanted[name].sessions_ended = True
        return self._wished(name, now)

    def tick(self, now: float) -> list[HealthEvent]:
        """Apply the changes that depend only on time."""
        health_events = []
        if self._detector is not None:
            health_events = self._apply(self._detector.tick(now), now)
        for slot in self._slow.due(now, SLOW_STARTS_PER_TICK):
            self._touched[slot] = self._known[slot]
        return health_events + self._settle(now)

    # ---- decisions

    def _catch_up(self, detector: OutlierDetector, now: float) -> list[Decision]:
        """Move the time windows of a pool that has had no ticks, so that a new result counts for the present."""
        return [] if self.awake(now) else detector.tick(now)

    def _needs_backend(self) -> bool:
        """Whether no usable backend accepts connections. A role is never granted sooner for that."""
        refusing = self._refusals.slots
        if self._role is not None or len(refusing) < self._tally.usable:
            return False
        usable = (slot for slot, known in self._known.items() if known.use is Use.USABLE)
        return not self._tally.usable or all(slot in refusing for slot in usable)

    def _stir(self, now: float) -> None:
        if self._settings is not None:
            self._quiet_from = max(self._quiet_from, now + _QUIET_WINDOWS * self._settings.window + _MARGIN)

    def _wished(self, name: str, now: float) -> list[HealthEvent]:
        for slot in self._wanted[name].slots:
            self._judge(self._known[slot], now)
        return self._settle(now)

    def _decided(self, decisions: Sequence[Decision], now: float) -> list[HealthEvent]:
        return self._apply(decisions, now) + self._settle(now)

    def _apply(self, decisions: Iterable[Decision], now: float) -> list[HealthEvent]:
        health_events = []
        for decision in decisions:
            known = self._known.get(decision.slot)
            if known is None:
                continue
            if decision.verdict is Verdict.RETURNED and decision.cause != OTHERS_FAIL:
                self._returned(decision.slot, now)
            if known.state is not State.UNHEALTHY:  # for an unhealthy backend, the failed health check stays the reason
                known.evidence = decision.evidence
            if decision.verdict is Verdict.SPARED and self._detector is not None:
                known.kept = self._detector.spared_until(decision.slot), decision.evidence
            else:
                known.kept = 0.0, ""
            # Ticks are needed until the end of the ejection, even in the mode `observe`.
            self._quiet_from = max(self._quiet_from, now + decision.seconds + _MARGIN)
            kind = EventKind(decision.verdict.value)
            health_events.append(HealthEvent(kind, decision.slot, decision.cause, decision.evidence, decision.seconds))
            self._judge(known, now)
        return health_events

    def _returned(self, slot: int, now: float) -> None:
        """A slow start would keep sessions away from their backend, or crowd them at the others for good."""
        if self._sessions is None:
            self._slow.begin(slot, now)

    def _checks_own_port(self, known: KnownBackend) -> bool:
        assert self._check is not None
        _, own_port, _ = known.address
        port = known.wanted.entry.check_port or self._check.port
        return not port or port == own_port

    def _slots_in_use(self) -> Iterator[int]:
        return (slot for slot, known in self._known.items() if known.use is not Use.BARRED)

    def _is_tested_by_sessions(self, slot: int) -> bool:
        return self._sessions is not None and self._sessions.are_testing(self._known[slot])

    def _is_backup(self, slot: int) -> bool:
        known = self._known[slot]
        return known.backup or known.wanted.entry.terminating

    def _weight_of(self, slot: int) -> int:
        return self._known[slot].wanted.weight if self._uses_weights else 1

    def _is_usable(self, slot: int) -> bool:
        return self._known[slot].use in (Use.USABLE, Use.TERMINATING)

    def _works(self, slot: int) -> bool:
        """A half-open backend has not shown that yet."""
        is_ejected = self._detector is not None and self._detector.is_ejected(slot)
        return self._known[slot].use is Use.USABLE and not is_ejected and slot not in self._refusals.slots

    def _gets_early_trials(self, slot: int) -> bool:
        """Trials cost the clients nothing if a retry hides their failure."""
        if self._is_tested_by_sessions(slot):  # a trial would begin a new session there
            return False
        if self._is_ordered:
            return False
        return self._detector is not None and self._retry is not None and self._retry.hides(self._detector.reason(slot))

    def _trial_patience(self, slot: int) -> float | None:
        if self.trial_kind(slot) is not TrialKind.EARLY:
            return TRIAL_PATIENCE
        return 0.0 if self._failure_of(slot) in UNREACHABLE else None  # a refused request of any method can be repeated

    def _failure_of(self, slot: int) -> str:
        return "" if self._detector is None else self._detector.reason(slot)

    def _health_of(self, known: KnownBackend) -> HealthState:
        loses_sessions = self._sessions is not None and self._sessions.leave_by_retries(known)
        if self._ruling.admits(known.use, backup=known.backup):
            is_failing = known.use in (Use.EJECTED, Use.UNHEALTHY, Use.BUSY) or loses_sessions
            return HealthState.LAST_RESORT if is_failing else HealthState.UP
        if known.use is Use.TERMINATING or (known.backup and known.use is Use.USABLE):
            return HealthState.FAILING_STANDBY if loses_sessions else HealthState.STANDBY
        if known.health is Health.UNHEALTHY:
            if known.use is Use.BUSY and self._role is None and self._threshold > 0 and not known.backup:
                return HealthState.BUSY
            return after_failed_checks(needs_role=self._role is not None, unanswered=known.unanswered)
        if known.use is Use.EJECTED:
            # With `first`, its share would be all the traffic.
            takes_overflow = (
                not known.backup and not self._is_ordered and self._failure_of(known.slot) not in UNREACHABLE
            )
            return HealthState.EJECTED if takes_overflow else HealthState.FULLY_EJECTED
        if known.use is Use.BARRED:
            return HealthState.UP
        return HealthState.CHECKING

    def _standing_of(self, known: KnownBackend) -> Standing:
        ramp = self._slow.share(known.slot)
        latency_share = 1.0 if self._detector is None else self._detector.share(known.slot)
        drained = known.use is Use.BARRED
        return Standing(
            known.slot,
            self._health_of(known),
            known.wanted.weight,
            share=ramp * latency_share,
            starting=ramp < 1.0,
            backup=known.backup,
            drained=drained,
            keeps_sessions=self._sessions is not None and self._sessions.stay_at(known, pool_is_down=self.down),
            pins_sessions=self._sessions is not None and self._sessions.are_pinned and not drained,
            trial_patience=self._trial_patience(known.slot),
            check_timed_out=self._has_windows and known.check_timed_out,
            superseded=self._failback is not None and known.slot in self._failback.superseded,
        )

    def _judge(self, known: KnownBackend, now: float) -> None:
        slot, wanted, health, detector = known.slot, known.wanted, known.health, self._detector
        ejected = detector is not None and detector.is_ejected(slot)
        half_open = ejected and detector is not None and detector.is_half_open(slot)
        if half_open and self._is_ordered:  # a trial would reach a second server, so the backend returns without one
            ejected = half_open = False
        known.up = not ejected and (health is None or health is Health.HEALTHY)
        if health is None or health is Health.HEALTHY:
            known.proven = True
        if wanted.weight > 0:
            known.may_have_sessions = True
        # A reload has added the checks. The backend serves on, or the first one to pass would get all traffic.
        serves_on = health is Health.CHECKING and known.proven and self._role is None
        use = use_of(
            weight=wanted.weight,
            drained=known.drained,
            health=None if serves_on else health,
            ejected=ejected and not (self._role is not None and health is Health.CHECKING),
            half_open=half_open,
            proven=known.proven,
            added=known.added,
            busy=known.busy,
        )
        if wanted.entry.terminating:
            use = while_terminating(use, needs_role=self._role is not None)
        if use is not known.use:
            self._tally.remove(known.use, backup=known.backup)
            self._tally.add(use, backup=known.backup)
            known.use = use
        known.enter(ejected=ejected, half_open=half_open, now=now)
        self._watched.discard(slot)
        self._trials.discard(slot)
        if ejected or (detector is not None and detector.share(slot) < 1.0):
            self._watched.add(slot)
            if use is Use.EJECTED and (half_open or self._gets_early_trials(slot)):
                self._trials.add(slot)
        self._touched[slot] = known

    def _rule(self) -> Ruling:
        if self._role is None:
            ruling = rule(self._tally, self._threshold, is_auto=self._panic_is_auto)
        else:
            ruling = rule_by_role(self._tally)
        if self._is_ordered and ruling.down:
            return in_order_when_down(self._tally)
        if not self._is_ordered or not self._tally.checking:
            return ruling
        uses = ((known.use, known.backup) for known in self._known.values())
        return in_order_at_start(ruling, uses, needs_role=self._role is not None)

    def _settle(self, now: float) -> list[HealthEvent]:
        """Decide again which backends are eligible, and update the standings that change. Returns the events of the
        pool.
        """
        for slot in () if self._sessions is None else self._sessions.take_changes(now):
            self._judge(self._known[slot], now)
        for slot in () if self._failback is None else self._failback.update(self._works):
            self._touched[slot] = self._known[slot]
        if not self._touched and self._known:
            return []
        before = self._ruling
        ruling = self._ruling = self._rule()
        affected = self._touched if ruling == before else self._known
        for slot, known in affected.items():
            standing = self._standing_of(known)
            if standing != known.standing:
                known.standing = self._changes[slot] = standing
        self._touched = {}
        health_events = []
        if ruling.down != before.down:
            kind = EventKind.WENT_DOWN if ruling.down else EventKind.CAME_BACK
            health_events.append(HealthEvent(kind, evidence=_counts(self._tally)))
        if ruling.panic != before.panic:
            kind = EventKind.PANIC_BEGAN if ruling.panic else EventKind.PANIC_ENDED
            health_events.append(HealthEvent(kind, evidence=_counts(self._tally)))
        return health_events


def _counts(tally: Tally) -> str:
    """Describe the tally: "1 of 3 usable, 1 unhealthy, 1 ejected; of the backups 0 of 1 usable, 1 unhealthy"."""
    primaries = _counted(tally.primaries)
    return f"{primaries}; of the backups {_counted(tally.backups)}" if any(tally.backups) else primaries


def _counted(counts: Sequence[int]) -> str:
    troubled = Use.UNHEALTHY, Use.BUSY, Use.NEVER_HEALTHY, Use.EJECTED, Use.FAILING
    others = [
        f", {counts[use]} {use.name.lower().replace('_', ' ')}"
        for use in (*troubled, Use.CHECKING, Use.NEW, Use.TERMINATING)
        if counts[use]
    ]
    return f"{counts[Use.USABLE]} of {sum(counts) - counts[Use.BARRED]} usable{''.join(others)}"
