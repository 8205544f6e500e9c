"""Decides whether another attempt may follow a failed attempt (RFC 9110 section 9.2.2)."""

from balancer.config import model
from balancer.errors import COMPLETED, Outcome, Retryable

IDEMPOTENT = frozenset((b"GET", b"HEAD", b"OPTIONS", b"PUT", b"DELETE"))
"""Methods that may be repeated even if the first request was processed (RFC 9110 section 9.2.2)."""

SAFE = frozenset((b"GET", b"HEAD", b"OPTIONS"))
"""Methods that change nothing (RFC 9110 section 9.2.1). Only these may go to a second backend while the first one may
still work on them. A PUT or DELETE that is carried out late could overwrite a newer change.
"""

TOO_MANY_REQUESTS = 429
GATEWAY_TIMEOUT = 504  # the backend is a proxy, and has stopped waiting for its own backend
# With these statuses, the backend works correctly but does not support the request. HAProxy does not count these
# statuses as failures either.
NOT_A_FAULT = frozenset((501, 505))

WORDS = {
    "connect_failed": "connect_failure",
    "connect_timeout": "connect_failure",
    "not_connected": "connect_failure",
    "stream_refused": "connect_failure",
    "wrong_protocol": "connect_failure",
    "tls_failed": "connect_failure",
    "tls_name_refused": "connect_failure",
    "tls_refused": "connect_failure",
    "tls_renegotiation": "reset",
    "upstream_reset": "reset",
    "role_lost_in_connect": "connect_failure",
    "role_lost": "reset",
    "bad_response": "reset",
    "bad_response_framing": "reset",
    "backend_unhealthy": "timeout",
    "first_byte_timeout": "timeout",
    "attempt_timeout": "timeout",
}
"""Maps each Outcome.reason to the word in `retry.when` that allows a retry. For other failures,
`RetryRule.after_failure` allows no retry.
"""

TIMEOUTS = frozenset(("connect_timeout", "first_byte_timeout", "attempt_timeout", "body_idle_timeout"))
UNREACHABLE = frozenset(("connect_failed", "connect_timeout"))

ATTEMPTS_MAX = 7
"""The maximum number of attempts for one request, unless the configuration allows more. Each attempt takes time and a
connection. After seven failing backends in a row, an eighth attempt hardly helps. HAProxy makes four attempts, and
nginx asks every server.
"""


def failure_reason(outcome: Outcome, status: int) -> str:
    """Return the reason if an attempt with this outcome counts against its backend, and "" otherwise."""
    if outcome.counts_against_backend:
        return outcome.reason
    if outcome is COMPLETED and status >= 500 and status not in NOT_A_FAULT:
        return f"status_{status}" if status < 600 else "status_5xx"
    return ""


def may_still_run(outcome: Outcome, status: int) -> bool:
    """Whether a backend may go on with a failed attempt. `status` is 0 without a response."""
    return status == GATEWAY_TIMEOUT or outcome.retryable is Retryable.SAFE


class RetryRule:
    """The compiled section `retry` of a pool.

    - `attempts`: the maximum number of attempts for one request. Attempts that sent nothing do not count.
    - `total`: the maximum number of attempts for one request, including attempts that sent nothing.
    - `again`: a written number of attempts is used up at the same backends, if no other one is left.
    - `drops`: no attempt follows when this many backends have dropped the request, because they may have died of it.
    - `wait`: the seconds for which a request that was never sent waits for a backend.
    """

    __slots__ = ("_reasons", "again", "attempts", "drops", "statuses", "total", "wait")

    def __init__(self, retry: model.Retry) -> None:
        self.attempts = retry.attempts or ATTEMPTS_MAX
        self.total = max(self.attempts, ATTEMPTS_MAX) if self.attempts > 1 else 1
        self.again = retry.attempts or 1
        self.drops = retry.attempts or 2
        self.statuses = frozenset(int(word) for word in retry.when if word.isdigit())
        self._reasons = frozenset(reason for reason, word in WORDS.items() if word in retry.when)
        reconnects = self.attempts > 1 and "connect_failure" in retry.when
        self.wait = retry.wait if reconnects and retry.wait is not None else 0.0

    def hides(self, reason: str) -> bool:
        """Whether a client hardly notices a failure with this reason, if its request can be repeated."""
        if self.attempts == 1 or reason in TIMEOUTS:
            return False
        return reason in self._reasons or any(reason == f"status_{status}" for status in self.statuses)

    def allows(self, outcome: Outcome, status: int, *, repeatable: bool) -> bool:
        """Apply `after_status` if a response has arrived, and `after_failure` if `status` is 0."""
        if status:
            return self.after_status(status, repeatable=repeatable)
        return self.after_failure(outcome, repeatable=repeatable)

    def after_failure(self, outcome: Outcome, *, repeatable: bool) -> bool:
        """Whether to retry after a failure before the first byte of a response.

        `repeatable` means that the request may be repeated after this failure, although it was sent. If nothing was
        sent, all methods can be retried.
        """
        if outcome.reason not in self._reasons:
            return False
        return repeatable or outcome.retryable is Retryable.ALWAYS

    def after_status(self, status: int, *, repeatable: bool) -> bool:
        """Whether a response with this status may be dropped for another attempt."""
        return repeatable and status in self.statuses
