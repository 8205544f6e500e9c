"""Logs the backends of one pool that hang, as one worker sees them. The status builds its problem from these events.

Invariant: a hang lasts until its backend answers a request, or passes the health checks that it had failed. Its end is
logged.
"""

from collections.abc import Collection
from typing import NamedTuple

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.balancing.pool_watch import PoolWatch
from balancer.health.silence import USUAL_RATIO, Silence
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

LOG_EVERY = 10.0  # seconds between two events about the same hang
HANGS_AFTER = 5.0  # seconds of silence; shorter pauses are common
FIRST_ANSWER_WITHIN = 15.0  # seconds; the limit for a pool whose usual time is unknown, and whose clients still wait


class _Hang(NamedTuple):
    heard: int  # `BackendState.heard` at its start
    since: float
    logged_at: float


class HangReports:
    def __init__(self) -> None:
        self._hangs: dict[BackendState, _Hang] = {}

    def look(self, state: PoolState, watch: PoolWatch, now: float) -> None:
        if self._hangs:
            self.keep_only({backend for backend, hang in self._hangs.items() if backend.heard == hang.heard})
        for backend, silence in watch.suspects.items():
            if _hangs(silence, watch.usual) and state.loads.own[backend.slot]:
                self._report(backend, silence, now)

    def keep_only(self, backends: Collection[BackendState]) -> None:
        """End the hangs of all other backends."""
        for backend in [each for each in self._hangs if each not in backends]:
            del self._hangs[backend]
            log.info(events.HANG_ENDED, pool=backend.pool, backend=backend.name, address=str(backend.address))

    def _report(self, backend: BackendState, silence: Silence, now: float) -> None:
        hang = self._hangs.get(backend)
        if hang is not None and now < hang.logged_at + LOG_EVERY:
            return
        since = now - silence.evidence.seconds if hang is None else hang.since
        self._hangs[backend] = _Hang(backend.heard, since, now)
        log.warning(
            events.BACKEND_HANGS,
            pool=backend.pool,
            backend=backend.name,
            address=str(backend.address),
            waiting=silence.evidence.waiting,
            silent_ms=round((now - since) * 1000),
        )


def _hangs(silence: Silence, usual: float) -> bool:
    evidence = silence.evidence
    if silence.seconds < HANGS_AFTER or not evidence.waiting:  # without waiting requests, it may have recovered
        return False
    if silence.silent:
        return True
    if usual:
        return silence.seconds > USUAL_RATIO * usual
    return evidence.unanswered > evidence.waiting or silence.seconds > FIRST_ANSWER_WITHIN
