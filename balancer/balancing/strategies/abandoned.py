"""Counts abandoned requests as load, for `least_connections`. No I/O.

A request leaves a hung backend when its client gives up, so that backend would look idle and get the next one. So the
request goes on counting if the backend has answered nothing since it began. It counts for a multiple of the time that
it has waited, and each further one doubles that time.

Invariant: the count ends when this worker hears the backend, and otherwise after HOLD_MAX at the latest.
"""

from collections.abc import Collection, MutableSequence
from dataclasses import dataclass

from balancer.balancing.backend import BackendState

HOLD_RATIO = 4  # to the wait, so a request that is cancelled at once hardly counts
FIRST_HOLD_MAX = 10.0  # seconds, as a first ejection; a longer wait may have been a long poll
HOLD_MAX = 30.0  # seconds for which a quiet site may leave a recovered backend unused


@dataclass(slots=True)
class _Hang:
    heard: int  # `BackendState.heard` at its beginning
    requests: int = 0
    hold: float = 0.0
    until: float = 0.0


class AbandonedRequests:
    """Those of one pool in one worker. `row` is this worker's row of `LoadTable.abandoned`."""

    __slots__ = ("_counting", "_hangs", "_row")

    def __init__(self, row: MutableSequence[int]) -> None:
        self._row = row
        self._hangs: dict[BackendState, _Hang] = {}
        self._counting: set[BackendState] = set()

    @property
    def is_idle(self) -> bool:
        return not self._counting

    def keep(self, backends: Collection[BackendState]) -> None:
        """Set the backends of the pool. A slot may still have the count of its former owner."""
        self._hangs = {each: self._hangs[each] for each in backends if each in self._hangs}
        self._counting &= self._hangs.keys()
        for backend in backends:
            if backend not in self._counting:
                self._row[backend.slot] = 0

    def add(self, backend: BackendState, waited: float, now: float) -> None:
        hang = self._hangs.get(backend)
        if hang is None or hang.heard != backend.heard:
            hang = self._hangs[backend] = _Hang(backend.heard)
        hang.requests += 1
        if now >= hang.until:  # requests that end together, as when a tab closes, double the time only once
            first_hold = min(HOLD_RATIO * waited, FIRST_HOLD_MAX)
            hang.hold = min(max(2 * hang.hold, first_hold), HOLD_MAX)
            hang.until = now + hang.hold
        self._row[backend.slot] = hang.requests
        self._counting.add(backend)

    def expire(self, now: float, *, overloaded: bool) -> None:
        """`overloaded`: the other backends have no room for the traffic of a hung one."""
        for backend in list(self._counting):
            hang = self._hangs[backend]
            if overloaded or hang.heard != backend.heard or now >= hang.until:
                self._row[backend.slot] = 0
                self._counting.remove(backend)
