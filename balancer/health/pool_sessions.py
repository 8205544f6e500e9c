"""Decides in the supervisor which backends of a sticky pool keep their sessions. No I/O.

A backend that gets no new clients keeps them during its grace (`session_grace`), while it terminates, at weight 0,
and in a drain with --keep-sessions. Workers decide about single requests (`balancing.sessions`).
"""

from collections.abc import Callable, Iterable, Set

from balancer.config import model
from balancer.health.backlogs import BACKLOG_MIN, Backlogs
from balancer.health.checks import Health
from balancer.health.eligibility import Use
from balancer.health.known_backend import KnownBackend
from balancer.health.latency_outliers import AnswerTimes
from balancer.health.retry import UNREACHABLE, RetryRule
from balancer.health.session_grace import SessionGrace


class PoolSessions:
    """`in_use()` returns the slots that operators allow to serve, and `failure_of(slot)` the reason of an ejection."""

    def __init__(self, in_use: Callable[[], Iterable[int]], failure_of: Callable[[int], str]) -> None:
        self._grace = SessionGrace(in_use)
        self._backlogs = Backlogs()
        self._failure_of = failure_of
        self._check: model.HealthCheck | None = None
        self._has_codes = False
        self._start_grace: float | None = None
        self._ejects = False

    def configure(self, pool: model.Pool, kept: Set[int], new: Iterable[KnownBackend]) -> None:
        self._check = pool.health_check
        self._has_codes = pool.sticky is not None and pool.sticky.has_codes
        self._start_grace = None if pool.sticky is None else pool.sticky.start_grace
        self._ejects = pool.outlier_detection is not None and pool.outlier_detection.mode == "enforce"
        wait = 0.0 if pool.retry is None else RetryRule(pool.retry).wait
        self._grace.configure(kept, restart_wait=wait, has_checks=self._check is not None)
        self._backlogs.keep_only(kept)
        for known in new:
            if known.added:
                self._grace.backend_added(known.slot)

    # ---- events

    def request_succeeded(self, slot: int, now: float) -> None:
        self._grace.request_succeeded(slot, now)

    def requests_took(self, slot: int, times: AnswerTimes) -> None:
        if self._check is not None and times.seconds > times.answers * self._check.timeout / 2:
            self._backlogs.answered_slowly(slot, times.answers)

    def request_failed(self, slot: int, reason: str, succeeded_before: int, now: float) -> None:
        if succeeded_before:
            self._grace.request_succeeded(slot, now)
        self._grace.request_failed(slot, reason, now)

    def checked(self, known: KnownBackend, now: float, *, passed: bool, busy: bool, unanswered: bool) -> None:
        is_healthy = known.health is Health.HEALTHY
        self._backlogs.checked(known, now, passed=passed, unanswered=unanswered)
        if passed:
            is_usable = known.use in (Use.USABLE, Use.TERMINATING)
            self._grace.check_passed(known.slot, now, is_healthy=is_healthy, is_usable=is_usable)
        else:  # a busy backend still serves its sessions, and is relieved of new ones
            works = busy or (self._has_codes and self._backlogs.is_likely_at(known, now, self._start_grace))
            self._grace.check_failed(known.slot, now, is_unhealthy=not is_healthy and not works, unanswered=unanswered)

    def resume_unhealthy(self, slot: int) -> None:
        self._grace.resume_unhealthy(slot)

    def rule_out_backlog(self, slot: int) -> None:
        self._backlogs.rule_out(slot)

    def take_changes(self, now: float) -> set[int]:
        """Return the slots for which a decision may have changed since the last call."""
        return self._grace.take_changes(now)

    # ---- decisions

    @property
    def are_pinned(self) -> bool:
        """Whether no session moves, because all backends are down, or were so just now."""
        return self._grace.in_outage

    def stay_at(self, known: KnownBackend, *, pool_is_down: bool) -> bool:
        """Whether clients with a session may use the backend even if it is not eligible."""
        if known.use is Use.TERMINATING:
            return True
        in_grace = self.is_in_grace(known) and not pool_is_down
        if known.use is not Use.BARRED:
            return in_grace
        wanted = known.wanted
        if known.address in wanted.drained_addresses or not known.may_have_sessions:
            return False
        is_allowed = wanted.has_sessions if wanted.drained else self._has_codes and wanted.weight == 0
        works = known.up and not self._grace.has_expired(known.slot)  # only a backend in use is ever ejected
        return is_allowed and (works or in_grace)

    def may_have_backlog(self, slot: int, unanswered: int) -> bool:
        """Whether the next process must expect a silence of the backend, and keep its sessions meanwhile."""
        if self._grace.has_expired(slot):
            return unanswered >= BACKLOG_MIN
        return unanswered > 0 or not self._backlogs.is_calm(slot)

    def leave_by_retries(self, known: KnownBackend) -> bool:
        """Whether the grace has expired in a pool that ejects nothing, so that only retries can move the sessions."""
        return known.up and not self._ejects and self._grace.has_expired(known.slot)

    def are_testing(self, known: KnownBackend) -> bool:
        """Whether an ejected backend gets so many requests that a single answer may be luck."""
        return known.use is Use.EJECTED and self.is_in_grace(known) and self._failure_of(known.slot) not in UNREACHABLE

    def is_in_grace(self, known: KnownBackend) -> bool:
        """Whether the backend's sessions stay, although it is not up."""
        check = self._check
        if known.up or self._grace.has_expired(known.slot):
            return False
        if check is not None and check.role is not None and known.health is not Health.HEALTHY:
            return False
        if self._has_codes:
            return True
        # An address does not show whether its client has a session, so new clients would come too.
        if known.backup or not known.proven or (check is not None and check.is_udp):
            return False
        reason = self._failure_of(known.slot)
        answers = known.use is Use.BUSY or reason.startswith("status_")
        return self.are_pinned or answers or reason == "connect_failed"
