"""Defines what counts as a failure in metrics, tables and plots.

- A request has failed if its client got a 5xx status, or if a backend or the balancer broke it off. It counts once,
  however many attempts it took. A client that gives up is no failure, and neither is `balancer maintenance`.
- An attempt has failed if the backend answered with 5xx, or if the backend broke it off. It counts even if a retry, a
  hedged request, a fallback or the cache hides it from the client.

Not every failed attempt leads to an ejection: `health.retry.failure_reason` decides that.
"""

from balancer import errors
from balancer.errors import Outcome, Phase, Source
from balancer.health.retry import NOT_A_FAULT
from balancer.telemetry.metrics import ERROR_RESPONSE

BREAKING = frozenset(
    outcome.reason
    for outcome in errors.OUTCOMES.values()
    if outcome.source is Source.UPSTREAM
    or (outcome.source is Source.INTERNAL and outcome.status >= 500 and outcome is not errors.MAINTENANCE)
    or outcome in (errors.ENCODING_FAILED, errors.CACHE_BODY_LOST, errors.BUFFER_LOST)
)
"""The reasons with which a backend or the balancer breaks off a request."""
REFUSALS = frozenset(
    outcome.reason
    for outcome in errors.OUTCOMES.values()
    if outcome.phase in (Phase.CONNECTION, Phase.REQUEST_HEAD)
    and outcome not in (errors.NO_REQUEST, errors.TLS_CLIENT_GONE, errors.MISDIRECTED, errors.BACKEND_HEAD_LIMIT)
)
"""The reasons with which the balancer refuses a head or a connection. Any scanner can cause many of them."""


def request_failed(outcome: Outcome, status: int) -> bool:
    """`status` is what the client got, or 0."""
    return (status >= 500 and outcome is not errors.MAINTENANCE) or outcome.reason in BREAKING


def error_reason(outcome: Outcome, status: int, *, attempted: bool) -> str:
    """Return the reason of a failed request for REQUEST_ERRORS. Return "" if nothing is broken: the 5xx status is the
    fixed response of a route, or refuses the client.
    """
    if outcome.reason in BREAKING:
        return outcome.reason
    return ERROR_RESPONSE if attempted and status >= 500 else ""


def attempt_failure(outcome: Outcome, status: int, *, excused: bool) -> str:
    """Return the reason why an attempt has failed, or "". `status` is what the backend sent, or 0. `excused` means that
    the backend may have closed the connection because the client was slow, or the connection was idle.
    """
    is_harmless = excused and outcome is not errors.BODY_IDLE_TIMEOUT
    if outcome.source is Source.UPSTREAM and not is_harmless:
        return outcome.reason
    if status >= 500:
        return f"status_{status}" if status < 600 else "status_5xx"
    return ""


def shows_trouble(outcome: Outcome, status: int, *, excused: bool) -> bool:
    """Whether a failed attempt suggests that the backend does not work. A maintenance page, a 501, a stale connection
    or a TLS name that the client chose do not.
    """
    if outcome.counts_against_backend or outcome is errors.RESET_BY_BACKEND:
        return True
    return status >= 500 and status not in NOT_A_FAULT and not excused
