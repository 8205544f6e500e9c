"""Decides when a failing backend of a sticky pool loses its sessions. No I/O.

A session that moves loses its login, and crowds another backend for good. So a backend that is out of use keeps its
sessions until its grace has *expired*, which happens in two ways:

- It has failed every request for SESSION_GRACE, and fails another one.
- It is unhealthy, and another backend has passed a check since its own checks began to fail. A backend that may be
  restarting first gets the time for that.

Invariant: no grace expires while all backends are down, or within RECOVERY after that. A sole backend shares its fault
with none, so its sessions move as soon as a new one serves.
"""

from collections.abc import Callable, Iterable, Set
from dataclasses import dataclass
from math import inf

from balancer.health.retry import UNREACHABLE
from balancer.health.standing import SESSION_GRACE

RECOVERY = 15.0  # seconds; backends reconnect to their database, or boot, some seconds apart
_DOWN_AFTER = 2.0  # seconds of errors; workers report their successes only once per second
_FAULTS_APART = 120.0  # seconds between two separate faults; an idle backend cannot show that it worked in between


@dataclass(slots=True)
class _Failures:
    """The failed requests of a backend since its last answer."""

    first_at: float
    last_at: float
    is_unreachable: bool = False


class SessionGrace:
    """Backends are identified by their slots. `in_use()` returns those that operators allow to serve.

    `in_outage` means that all backends are down, or were so within RECOVERY.
    """

    def __init__(self, in_use: Callable[[], Iterable[int]]) -> None:
        self.in_outage = False
        self._in_use = in_use
        self._restart_wait = 0.0
        self._failures: dict[int, _Failures] = {}
        self._checks_failed_at: dict[int, float] = {}  # of the backends whose last check has failed
        self._unhealthy: set[int] = set()  # those of them whose grace is about to expire
        self._frozen: set[int] = set()  # their last failed check got neither a response nor a refusal
        self._check_passed_at = -inf  # at any usable backend
        self._all_down_at = -inf
        self._expired_by_requests: set[int] = set()
        self._expired_by_checks: set[int] = set()
        self._changed: set[int] = set()
        self._newcomers: set[int] = set()  # added to the running pool, and not yet seen to work

    def configure(self, slots: Set[int], *, restart_wait: float, has_checks: bool) -> None:
        """Forget all backends but `slots`."""
        checked = slots if has_checks else frozenset()
        self._restart_wait = restart_wait
        self._failures = {slot: each for slot, each in self._failures.items() if slot in slots}
        self._checks_failed_at = {slot: time for slot, time in self._checks_failed_at.items() if slot in checked}
        self._unhealthy &= checked
        self._frozen &= checked
        self._expired_by_checks &= checked
        self._expired_by_requests &= slots
        self._changed &= slots
        self._newcomers &= slots

    def backend_added(self, slot: int) -> None:
        self._newcomers.add(slot)

    def has_expired(self, slot: int) -> bool:
        return slot in self._expired_by_requests or slot in self._expired_by_checks

    def request_failed(self, slot: int, reason: str, now: float) -> None:
        failures = self._failures.get(slot)
        if failures is None or now > failures.last_at + _FAULTS_APART:
            failures = self._failures[slot] = _Failures(now, now)
        failures.last_at = now
        failures.is_unreachable = reason in UNREACHABLE
        self._note_outage(now)
        is_shared = now < self._all_down_at + RECOVERY or self._are_all_down(now)
        if now >= self._end_of_grace(failures) and not is_shared:
            self._expired_by_requests.add(slot)
            self._changed.add(slot)

    def request_succeeded(self, slot: int, now: float) -> None:
        if slot in self._failures:
            self._end_failures(slot, now)
        self._newcomers.discard(slot)

    def _end_failures(self, slot: int, now: float) -> None:
        self._note_end_of_outage(now)
        if self._failures.pop(slot).is_unreachable:  # it has restarted, and its next check will tell more
            self._unhealthy.discard(slot)
        self._expired_by_requests.discard(slot)
        self._changed.add(slot)

    def check_failed(self, slot: int, now: float, *, is_unhealthy: bool, unanswered: bool) -> None:
        if unanswered:
            self._frozen.add(slot)
        else:
            self._frozen.discard(slot)
        if is_unhealthy:
            self._checks_failed_at.setdefault(slot, now)
            self._unhealthy.add(slot)
        else:  # the later time leaves the other backends a moment to run into the same fault
            self._checks_failed_at[slot] = now
            self._unhealthy.discard(slot)
        self._note_outage(now)

    def check_passed(self, slot: int, now: float, *, is_healthy: bool, is_usable: bool) -> None:
        if slot in self._checks_failed_at:  # a check that has passed all along says nothing about the requests
            self._note_end_of_outage(now)
            self.request_succeeded(slot, now)
            del self._checks_failed_at[slot]
            self._unhealthy.discard(slot)
        self._newcomers.discard(slot)
        if is_healthy:
            self._expired_by_checks.discard(slot)
        if is_usable:
            self._check_passed_at = now

    def resume_unhealthy(self, slot: int) -> None:
        """An earlier process has found the backend unhealthy."""
        self._expired_by_checks.add(slot)

    def take_changes(self, now: float) -> set[int]:
        """Return the slots for which `has_expired` or `in_outage` may have changed since the last call."""
        in_outage = now < self._all_down_at + RECOVERY
        if in_outage != self.in_outage:
            self.in_outage = in_outage
            self._changed.update(self._in_use())
        if not in_outage:
            expired = {slot for slot in self._unhealthy if self._fails_checks_alone(slot, now)}
            self._unhealthy -= expired
            self._expired_by_checks |= expired
            self._changed |= expired
        changed = self._changed
        self._changed = set()
        return changed

    def _fails_checks_alone(self, slot: int, now: float) -> bool:
        return self._check_passed_at > self._checks_failed_at[slot] and not self._may_be_restarting(slot, now)

    def _may_be_restarting(self, slot: int, now: float) -> bool:
        failures = self._failures.get(slot)
        if failures is not None:
            return failures.is_unreachable and now < self._end_of_grace(failures)
        # At a quiet site, the checks notice a slow restart before any request does.
        restarts_slowly = self._restart_wait > SESSION_GRACE
        return restarts_slowly and slot not in self._frozen and now < self._checks_failed_at[slot] + self._restart_wait

    def _end_of_grace(self, failures: _Failures) -> float:
        wait = self._restart_wait if failures.is_unreachable else 0.0
        return failures.first_at + max(SESSION_GRACE, wait)

    def _note_outage(self, now: float) -> None:
        """Old evidence does not prolong an outage, because sessions ask no other backend meanwhile."""
        self._all_down_at = max(self._all_down_at, self._all_seen_down_at(now))

    def _note_end_of_outage(self, now: float) -> None:
        """Call this before a backend's failures are forgotten."""
        if self._are_all_down(now):
            self._all_down_at = now

    def _are_all_down(self, now: float) -> bool:
        return now < self._all_seen_down_at(now) + _FAULTS_APART

    def _all_seen_down_at(self, now: float) -> float:
        """Return the time of the oldest evidence that all backends are down, or -inf. O(failing backends)."""
        oldest = now
        established = 0
        for slot in self._in_use():
            established += slot not in self._newcomers
            if slot in self._checks_failed_at:
                continue
            failures = self._failures.get(slot)
            if failures is None or not (failures.is_unreachable or now >= failures.first_at + _DOWN_AFTER):
                return -inf
            oldest = min(oldest, failures.last_at)
        return oldest if established > 1 else -inf
