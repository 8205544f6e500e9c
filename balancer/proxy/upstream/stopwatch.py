"""Reports to the strategy how long a backend needs for a response head.

The measurement begins when the whole request was sent, and ends when the response head arrives. So a slow upload, a
long download and a WebSocket do not make a backend look slow.
"""

from balancer.balancing.backend import BackendState
from balancer.balancing.strategies.response_times import Question, ResponseTimes
from balancer.errors import COMPLETED, Outcome
from balancer.health.retry import TOO_MANY_REQUESTS, failure_reason


class Stopwatch:
    """Measures the response time of one attempt."""

    __slots__ = ("_backend", "_is_stream", "_question", "_route", "_times")

    def __init__(self, times: ResponseTimes, backend: BackendState, route: str, is_stream: bool) -> None:
        self._times = times
        self._backend = backend
        self._route = route
        self._is_stream = is_stream
        self._question: Question | None = None

    def start(self, now: float) -> None:
        """Called when the whole request is on its way."""
        if self._question is None:
            self._question = self._ask(now)

    def _ask(self, now: float) -> Question:
        return self._times.asked(self._backend, self._route, now, self._is_stream)

    def stop(self, outcome: Outcome, status: int, now: float) -> None:
        """Called once: when the head has arrived, or when the attempt has ended without a head."""
        question = self._question
        if status == TOO_MANY_REQUESTS or failure_reason(outcome, status):
            self._times.failed(question or self._ask(now), now)
        elif status >= 400:
            self._times.rejected(question or self._ask(now))
        elif question is None:
            return  # the upload had not ended, so the time depends on the client
        elif outcome is COMPLETED:
            self._times.answered(question, now)
        else:
            self._times.withdrawn(question, now)
