"""Reports the outcomes of attempts to the supervisor, which judges the backends. Failures are reported immediately,
successes every second as counts.

The code that handles requests only increments counters (`BackendCounters`), and this module turns them into reports.
Failures that happen close together are sent in one report, at most every 5 ms.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from balancer.clock import monotonic
from balancer.health.latency_outliers import AnswerTimes

if TYPE_CHECKING:
    from balancer.balancing.backend import BackendState

EVERY = 0.005  # seconds between two reports of failures
ANSWERS_EVERY = 1.0  # seconds between two reports of successes
# A worker reports at most this many failures per backend and second to the others, which need only the latest.
SHARED_MAX = 3
FAILURES_MAX = 1000  # failures per report; a worker cannot have more failures than this in 5 ms

type FailureReport = tuple[int, str, int]
"""The backend's slot, the reason, and the number of the backend's successes since the last report from this worker."""
type SuccessReport = tuple[int, int, AnswerTimes]
"""The backend's slot, the number of its successes since the last report, and how long the responses took."""
type SendReports = Callable[[list[FailureReport], list[SuccessReport]], None]


class OutcomeReports:
    """The reports of one worker. Until `send` is set, reports are dropped."""

    __slots__ = ("_answered", "_due", "_failing", "_failures", "_last", "_loop", "_shared", "_shared_since", "send")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._failures: list[FailureReport] = []
        self._failing: list[tuple[int, int]] = []
        self._answered: list[int] = []
        self._shared: dict[int, int] = {}  # by slot: the failures reported to other workers since `_shared_since`
        self._shared_since = 0.0
        self._due = False
        self._last = 0.0
        self.send: SendReports | None = None

    def failed(self, backend: BackendState, reason: str) -> None:
        """Report a failed attempt that counts against `backend`."""
        if self.send is None or len(self._failures) >= FAILURES_MAX:
            return
        now = monotonic()
        self._failures.append((backend.slot, reason, backend.counters.take_successes()[0]))
        self._send_soon(now)

    def failing(self, backend: BackendState, url: int) -> None:
        """Let the other workers know at once that `backend` has failed a request."""
        if self.send is None:
            return
        now = monotonic()
        if now - self._shared_since >= 1.0:
            self._shared_since = now
            self._shared = {}
        count = self._shared.get(backend.slot, 0)
        if count < SHARED_MAX:
            self._shared[backend.slot] = count + 1
            self._failing.append((backend.slot, url))
            self._send_soon(now)

    def answered(self, backend: BackendState) -> None:
        """Let the supervisor know at once that an ejected backend has answered a request successfully."""
        self._answered.append(backend.slot)
        self._send_soon(monotonic())

    def take_news(self) -> tuple[tuple[tuple[int, int], ...], tuple[int, ...]]:
        """Return what `failing` and `answered` have collected since the last report."""
        news = tuple(self._failing), tuple(self._answered)
        self._failing, self._answered = [], []
        return news

    def _send_soon(self, now: float) -> None:
        if not self._due:
            self._due = True
            wait = self._last + EVERY - now
            if wait > 0:
                self._loop.call_later(wait, self._send_failures)
            else:
                self._loop.call_soon(self._send_failures)

    def succeeded(self, backends: Iterable[BackendState]) -> None:
        """Report the successes at these backends since the last report. O(backends)."""
        if self.send is None:
            return
        reports: list[SuccessReport] = []
        for backend in backends:
            count, times = backend.counters.take_successes()
            if count > 0:
                reports.append((backend.slot, count, times))
        if reports:
            self.send([], reports)

    def _send_failures(self) -> None:
        self._due = False
        self._last = monotonic()
        failures, self._failures = self._failures, []
        if self.send is not None and (failures or self._failing or self._answered):
            self.send(failures, [])
