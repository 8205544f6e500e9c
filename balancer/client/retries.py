"""The retries of work that outlasts outages: a place in a queue, a leader's function, a registration."""

import logging
import random

from balancer.client.errors import Code, CoordinationError, LeaseLostError, NotReachedError, OutcomeUnknownError

log = logging.getLogger("balancer.client")

_PAUSE = 1.0  # seconds, at most


def is_transient(error: CoordinationError) -> bool:
    """Whether the same work may succeed later."""
    outage = isinstance(error, LeaseLostError | NotReachedError | OutcomeUnknownError)
    return outage or error.code is Code.RESOURCE_EXHAUSTED


class Retries:
    """The failures of `subject`. A series of failures of one kind gives one warning."""

    def __init__(self, subject: str) -> None:
        self._subject = subject
        self._reported: Code | None = None

    def succeeded(self) -> None:
        self._reported = None

    def failed(self, error: CoordinationError) -> float:
        """Return the seconds to wait before the next attempt."""
        if error.code is not self._reported:
            log.warning("%s tries again: %s", self._subject, error)
        self._reported = error.code
        return random.uniform(0.5, 1) * _PAUSE
