"""Decides when a leader sends entries to a learner. No write waits for a learner, so a busy leader sends it batches.

Each message costs the learner one credit, and each heartbeat earns it one. So a single write arrives at once, and a
stream of writes arrives with the heartbeats. A voter pays nothing, and is never held.

Invariant: an entry is held only until the next heartbeat. To the learner it is only late, as in any network.
"""

from balancer.cluster.engine.limits import Limits

CREDIT_MAX = 10
"""Enough for five writes in a row, each with its commit notice."""


class Batching:
    """The credit of one peer."""

    __slots__ = ("_awaited", "_credit")

    def __init__(self) -> None:
        self._credit = CREDIT_MAX
        self._awaited = 0  # the last entry for which a client of the learner may wait

    def holds(self, unsent: int, limits: Limits) -> bool:
        """Whether these `unsent` entries wait. A batch is so small that the learner still counts as caught up."""
        return not self._credit and unsent < limits.promote_lag_max // 2

    def charge(self, commit: int) -> None:
        """Record a message that brings a learner up to date. It is free until the awaited entry is committed."""
        if self._credit and commit >= self._awaited:
            self._credit -= 1

    def earn(self) -> bool:
        """Record a heartbeat. Return whether entries may have been held."""
        was_held = not self._credit
        self._credit = min(self._credit + 1, CREDIT_MAX)
        return was_held

    def hurry(self, index: int) -> None:
        """Hold nothing until the learner was told that the entry `index` is committed."""
        self._awaited = max(self._awaited, index)
        self._credit = max(self._credit, 1)
