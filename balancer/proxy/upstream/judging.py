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
from balancer.health.pages import page_of
from balancer.health.recent_failures import ANY_URL, url_id
from balancer.health.retry import failure_reason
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
            if url == ANY_URL or _is_fault_of_backend(state, backend, target, now):
                _blame(reports, state, backend, reason, now, url=url)
    elif status:
        backend.answered_target = target
        if status < 300 and first_byte == UNTIMED:
            counters.count_untimed()
        elif status < 300:  # redirects and errors may be fast because the backend did less work
            counters.first_byte += first_byte
            counters.last_first_byte = first_byte
            if state.is_pair:  # the logarithm takes 0.4 % of the instructions of a request
                counters.first_byte_logs += log(max(first_byte, INSTANT))
        if state.broken_urls:
            state.recent_failures.url_answered(url_id(target), now)
    if tests and outcome is COMPLETED and status < 500 and not backend.eligible:
        reports.answered(backend)
    if trial:
        reports.succeeded((backend,))


def _is_fault_of_backend(state: PoolState, backend: BackendState, target: bytes, now: float) -> bool:
    """Whether a failed request counts against its backend, and does not just repeat a fault of its URL or page."""
    is_new_url = state.recent_failures.url_failed(url_id(target), backend.slot, now)
    serves_alone = state.serves_alone(backend)
    if not state.is_sticky and not serves_alone:
        return is_new_url
    # No other backend shows whether the page works elsewhere. So tell one broken page from a broken backend here.
    page = page_of(b"", target)
    previous = state.recent_failures.page_failed(backend, page)
    if previous is None and not serves_alone:
        return is_new_url
    if previous is not None and page != previous:
        return True
    if serves_alone and state.recent_failures.has_lost_main_page(backend, page):
        return True
    if state.is_ordered and state.recent_failures.gets_only_one_page(backend):
        return not backend.answers() or _was_served_last(state, page)  # it may have been broken from the start
    return is_new_url and _was_served_last(state, page)


def _was_served_last(state: PoolState, page: bytes) -> bool:
    return any(page == page_of(b"", each.answered_target) for each in state.backends)


def _blame(reports: Reports, state: PoolState, backend: BackendState, reason: str, now: float, *, url: int) -> None:
    if backend in state.backends:  # the slot of a removed backend may have a new owner
        state.recent_failures.add(backend, now)
        reports.failing(backend, url)
        reports.failed(backend, reason)


def note_listed_status(reports: Reports, state: PoolState, backend: BackendState, target: bytes, now: float) -> None:
    """Note a status below 500 that `retry.when` lists. `judge` will count it as a success."""
    state.recent_failures.add(backend, now, counted=True)
    reports.failing(backend, url_id(target))
