"""The time in which no backend of a pool accepts connections, as one worker sees it.

At its beginning, an outage may be only a restart, so requests that were never sent wait. Later they fail at once. Only
one waiting request at a time tries the backends, because thousands may wait.
"""

import math

POLL = 0.125  # seconds between two looks of a waiting request
PROBE = 0.5  # seconds between two tries of all waiting requests together
WAITERS_MAX = 1000  # as in the queue of a pool; the backend that returns gets all of them at once
# Seconds without a refusal, in which the backends may have returned and left again unseen. If they have not, an error
# only comes later.
FORGOTTEN = 5.0


class Outage:
    __slots__ = ("_began", "_probe_at", "_seen_at", "_waiters")

    def __init__(self) -> None:
        self._began = 0.0
        self._probe_at = 0.0
        self._waiters = 0  # of this outage, including those that have left
        self._seen_at = -math.inf

    def note(self, now: float, *, was_down: bool = False) -> float:
        """No backend is available. Return since when. `was_down`: health checks know that none has returned."""
        if self._seen_at == -math.inf or (now >= self._seen_at + FORGOTTEN and not was_down):
            self._began = now
            self._waiters = 0
        self._seen_at = now
        self._probe_at = now + PROBE
        return self._began

    def confirm(self, now: float) -> None:
        """Another worker could not connect, so a known outage may still last."""
        if now < self._seen_at + FORGOTTEN:
            self._seen_at = now

    def admit(self) -> bool:
        """Whether one more request may wait."""
        self._waiters += 1
        return self._waiters <= WAITERS_MAX

    def end(self) -> None:
        self._seen_at = -math.inf

    def take_probe(self, now: float) -> bool:
        """Whether a waiting request should try the backends now."""
        if self._seen_at == -math.inf:
            return True
        if now < self._probe_at:
            return False
        self._probe_at = now + PROBE
        return True
