"""The time in which a whole pool, or the backend of a session, accepts no connections, as one worker sees it.

At its beginning, an outage may be only a restart, so requests that were never sent wait. When it is LONG, they fail at
once. Only one waiting request at a time tries the backends, because thousands may wait.
"""

import math
from typing import Final

POLL: Final = 0.125  # seconds between two looks of a waiting request
PROBE: Final = 0.5  # seconds between two tries of all waiting requests together
WAITERS_MAX: Final = 1000  # as in the queue of a pool; the backend that returns gets all of them at once
LONG: Final = 10.0  # seconds; HAProxy's checks end its retries after about 6


class Outage:
    __slots__ = ("_began", "_probe_at", "_seen_at", "_waiters")

    def __init__(self) -> None:
        self._began = 0.0
        self._probe_at = 0.0
        self._waiters = 0
        self._seen_at = -math.inf

    def note(self, now: float, *, was_down: bool = False) -> float:
        """No backend is available. Return for how long. `was_down`: health checks know that none has returned."""
        may_have_ended = now >= self._seen_at + LONG and not was_down
        if not self.is_on() or may_have_ended:
            self._began = now
            self._probe_at = now + PROBE
        self._seen_at = now
        return now - self._began

    def is_on(self) -> bool:
        return self._seen_at > -math.inf

    def end(self) -> None:
        self._seen_at = -math.inf

    def join(self, *, again: bool) -> bool:
        """Return whether one more request may wait. If so, it must call `leave`. One that waits `again` may."""
        if self._waiters >= WAITERS_MAX and not again:
            return False
        self._waiters += 1
        return True

    def leave(self) -> None:
        self._waiters -= 1

    def take_probe(self, now: float) -> bool:
        """Whether a waiting request should try the backends now."""
        if not self.is_on():
            return True
        if now < self._probe_at:
            return False
        self._probe_at = now + PROBE
        return True
