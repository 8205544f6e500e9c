"""Judges a backend by the result of an attempt, and reports failures. Hot path. The simulator calls it as well.

An attempt is ignored if it was excused, or if its backend was ejected during the attempt.
"""

from collections.abc import Iterable
from math import log
from typing import Final, Protocol

from balancer import errors
from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.errors import Outcome, Phase
from balancer.health.latency_outliers import INSTANT
from balancer.health.page_faults import page_of
from balancer.health.recent_failures import ANY_URL, url_id
from balancer.health.retry import TIMEOUTS, failure_reason
from balancer.proxy.upstream.backend_counters import UNTIMED, BackendCounters

COMPLETED: Final = errors.COMPLETED  # compiled code would look up an imported constant at each use


class Reports(Protocol):
    """The way from a worker to the supervisor."""

    def failed(self, backend: BackendState, reason: str) -> None:
        """Report a failed attempt that counts against `backend`."""

    def failing(self, backend: BackendState, url: int) -> None:
        """Let the other workers know at once that `backend` has failed a request."""

    def answered(self, backend: BackendState) -> None:
        """Report at once that an ejected backend has answered a request successfully."""

    def succeeded(self, backends: Iterable[BackendState]) -> None:
        """Report the successes at these backends since the last report."""


def judge(
    reports: Reports,
    state: PoolState,
    backend: BackendState,
    outcome: Outcome,
    status: int,
    *,
    method: bytes,
    target: bytes,
    first_byte: float,
    excused: bool,
    trial: bool,
    now: float,
) -> None:
    """Judge the backend of an attempt that has just ended. `status` is 0 if the backend sent no response."""
    counters: BackendCounters = backend.counters
    # An ejected backend may serve its sessions, or the overflow of an overloaded pool. These requests test it as well.
    tests = trial or (not backend.eligible and (backend.is_in_grace() or state.is_in_use(backend)))
    if excused or not (backend.eligible or backend.reserve or backend.keeps_sessions or tests):
        if 100 <= status < 500:
            counters.spoiled += 1
    elif status >= 500 or (outcome is not COMPLETED and outcome.counts_against_backend):
        reason = failure_reason(outcome, status)
        if reason:
            if 100 <= status < 500:
                counters.spoiled += 1  # the status of this attempt was already counted as a success
            url = ANY_URL if outcome.phase is Phase.CONNECT else url_id(target)
            _blame(reports, state, backend, reason, now, page=page_of(method, target), url=url, trial=tests)
    elif status:
        backend.answered_target = target
        if status < 300 and first_byte == UNTIMED:
            counters.count_untimed()
        elif status < 300:  # redirects and errors may be fast because the backend did less work
            counters.first_byte += first_byte
            counters.last_first_byte = first_byte
            if state.is_pair:  # the logarithm takes 0.4 % of the instructions of a request
                counters.first_byte_logs += log(max(first_byte, INSTANT))
        if state.failed_pages:
            failures = state.page_faults.answered(page_of(method, target), backend, now, url=url_id(target))
            _report(reports, state, failures, backend if tests else None)
    if tests and outcome is COMPLETED and status < 500 and not backend.eligible:
        reports.answered(backend)
    if trial:
        reports.succeeded((backend,))


def _blame(
    reports: Reports,
    state: PoolState,
    backend: BackendState,
    reason: str,
    now: float,
    *,
    page: bytes,
    url: int,
    trial: bool,
) -> None:
    state.recent_failures.add(backend, now, url, timed_out=reason in TIMEOUTS)
    reports.failing(backend, url)
    failures: Iterable[tuple[BackendState, str]] = ((backend, reason),)
    # The page may be broken at all backends, so the report waits for the results of other backends. But if all backends
    # fail for several URLs, the supervisor must know it, to end the ejections.
    is_shared = state.recent_failures.are_broken(state.eligible, now, ANY_URL)
    if url != ANY_URL and not is_shared and state.has_other_than(backend):
        failures = state.page_faults.failed(page, backend, reason, now, url=url, trial=trial)
    _report(reports, state, failures, backend if trial else None)


def note_listed_status(reports: Reports, state: PoolState, backend: BackendState, target: bytes, now: float) -> None:
    """Note a status below 500 that `retry.when` lists. `judge` will count it as a success."""
    state.recent_failures.add(backend, now, url_id(target), counted=True)
    reports.failing(backend, url_id(target))


def _report(
    reports: Reports, state: PoolState, failures: Iterable[tuple[BackendState, str]], trial: BackendState | None
) -> None:
    """Report failures, except those of backends that were ejected or removed in the meantime. A failure from before an
    ejection does not show how the backend works now, and the slot of a removed backend may have a new owner.
    """
    for backend, reason in failures:
        in_use = backend.eligible or backend.reserve or backend.keeps_sessions or backend is trial
        if in_use and backend in state.backends:
            reports.failed(backend, reason)
