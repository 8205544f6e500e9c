"""Finds out when the sessions at drained backends have ended, after `balancer drain --keep-sessions`.

The balancer has no table of sessions. But workers count the responses to clients that have a session cookie for the
backend. The sessions of a backend have ended when two conditions are met: this count has not changed for
`sticky.ends_after` seconds, and no requests are in flight.
"""

from collections.abc import Iterable

from balancer.config.model import Config

EVERY = 1.0  # seconds between two calls of `ended`; workers report their counts once per second

type Place = tuple[str, str]  # the names of a pool and of a backend


class KeptSessions:
    """Remembers when the sessions at each drained backend were last active. This class does no I/O."""

    def __init__(self) -> None:
        self._ends_after: dict[str, float] = {}
        # For each backend: the number of responses at the last call of `ended`, and the time when its sessions were
        # last active.
        self._last: dict[Place, tuple[float, float]] = {}
        self.due = 0.0
        """The time of the next call of `ended`."""

    def configure(self, config: Config) -> None:
        self._ends_after = {pool.name: pool.sticky.ends_after for pool in config.pools if pool.sticky is not None}

    def ended(self, backends: Iterable[tuple[Place, float, bool]], now: float) -> list[Place]:
        """Return the backends whose sessions have all ended.

        `backends` are all drained backends that keep sessions. Each has two values: the total number of responses to
        clients with a session, and whether requests are in flight.
        """
        self.due = now + EVERY
        last, self._last = self._last, {}
        ended = []
        for place, count, busy in backends:
            before, since = last.get(place, (-1.0, now))
            if busy or count != before:
                since = now
            if before >= 0 and now - since >= self._ends_after.get(place[0], 0.0):
                ended.append(place)
            else:
                self._last[place] = count, since
        return ended
