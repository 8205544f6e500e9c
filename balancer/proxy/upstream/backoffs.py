"""Backoff: pauses the traffic to a backend that has answered 429 or 503 with Retry-After, in pools with
`respect_retry_after`.

The worker that gets the response writes the end of the backoff into the shared memory, and wakes the other workers. A
backend in backoff counts as full, so requests go to other backends or wait in the queue.

Invariant: whenever `backoff_until` of a backend is not 0, a timer exists that will end the backoff.
"""

import re
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState
from balancer.balancing.queue.tables import QueueTables
from balancer.clock import monotonic, wall
from balancer.protocols.http1.dates import date_of, retry_after_seconds
from balancer.telemetry import events, metrics
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.timers import Deadline, Deadlines

if TYPE_CHECKING:
    from collections.abc import Mapping

    from balancer.protocols.http1.message import ResponseHead
    from balancer.proxy.upstream.pool_plan import PoolPlan
    from balancer.telemetry.registry import Registry

log: Final = get_logger()

STATUSES: Final = (429, 503)  # RFC 6585 section 4, and RFC 9110 section 15.6.4
# When a backend asks for a pause with Retry-After, other requests in flight soon get the same answer. Such an answer is
# reported as a new pause only if it extends the current pause by this many seconds.
NEW_BACKOFF: Final = 1.0
_RETRY_AFTER: Final = re.compile(rb"\r\nretry-after:([^\r]*)", re.IGNORECASE)
_DATE: Final = re.compile(rb"\r\ndate:([^\r]*)", re.IGNORECASE)


def seconds_asked(head: bytes, time: float) -> float:
    """Return the seconds in Retry-After of a response head (RFC 9110 section 10.2.3), or 0 if there are none.

    If Retry-After is a date, the seconds are counted from the Date field of the response, because the backend's clock
    may be wrong. Without a Date field, they are counted from `time`, which is the current Unix time.
    """
    values = _RETRY_AFTER.findall(head)
    if len(values) != 1:
        return 0.0
    sent = date_of([each.strip(b" \t") for each in _DATE.findall(head)])
    return retry_after_seconds(values[0], time if sent is None else sent)


class Backoffs:
    """Applies the backoffs of all backends in one worker."""

    def __init__(self, tables: QueueTables, deadlines: Deadlines) -> None:
        self._tables = tables
        self._deadlines = deadlines
        self._plans: dict[str, PoolPlan] = {}  # the pools that have `respect_retry_after`
        self._count = 0.0  # the value of `backoff_count` in the shared tables at the last read
        self._timer: Deadline | None = None

    def rebind(self, plans: Mapping[str, PoolPlan]) -> None:
        """Apply the backoffs to the pools of a new generation. Backoffs end in pools without `respect_retry_after`."""
        self._plans = {name: plan for name, plan in plans.items() if plan.backoff_max}
        for plan in plans.values():
            if not plan.backoff_max:
                _apply(plan, [0.0] * len(plan.state.backends))
        self._read()

    def update_pool(self, plan: PoolPlan) -> None:
        """Apply the backoffs of backends that have returned to a pool."""
        now, backends = monotonic(), plan.state.backends
        if not plan.backoff_max:
            _apply(plan, [0.0] * len(backends))
        elif any(each.backoff_until or self._tables.backoff_end(each) > now for each in backends):
            self._read()

    def look(self) -> None:
        """Apply the backoffs that other workers have written to shared memory. O(workers) if there are none."""
        if self._plans and self._tables.backoff_count() != self._count:
            self._read()

    def obey(self, backend: BackendState, head: ResponseHead, registry: Registry, now: float) -> bool:
        """If the response has Retry-After, pause the traffic to `backend`, and return True."""
        plan = self._plans.get(backend.pool) if head.status in STATUSES else None
        if plan is None or backend not in plan.state.backends:
            return False
        seconds = min(seconds_asked(head.raw, wall()), plan.backoff_max)
        if not seconds:
            return False
        known = self._tables.backoff_end(backend)
        if now + seconds > known:
            self._tables.note_backoff(backend, now + seconds)
            for worker in self._tables.others:
                self._tables.ring(worker)
        if known <= now or now + seconds >= known + NEW_BACKOFF:
            _report(registry, backend, head.status, seconds)
        self._read()
        return True

    def _read(self) -> None:
        """Apply all backoffs, and set a timer for the earliest end. O(backends in pools with `respect_retry_after`)."""
        self._count, now = self._tables.backoff_count(), monotonic()
        ends: list[float] = []
        for plan in self._plans.values():
            of_pool = [end if end > now else 0.0 for end in map(self._tables.backoff_end, plan.state.backends)]
            _apply(plan, of_pool)
            ends += filter(None, of_pool)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._deadlines.at(min(ends), self._read) if ends else None


def _apply(plan: PoolPlan, ends: list[float]) -> None:
    """Set `backoff_until` for each backend of a pool. The queue notices the change at its next periodic check."""
    backends = plan.state.backends
    if ends != [backend.backoff_until for backend in backends]:
        for backend, end in zip(backends, ends, strict=True):
            backend.set_backoff(end)
        plan.state.rebuild()


def _report(registry: Registry, backend: BackendState, status: int, seconds: float) -> None:
    registry.cells(metrics.BACKEND_RESTS, backend.pool, backend.name)[0] += 1
    log.warning(
        events.BACKEND_RESTS,
        pool=backend.pool,
        backend=backend.name,
        address=str(backend.address),
        status=status,
        duration_ms=round(seconds * 1000),
    )
