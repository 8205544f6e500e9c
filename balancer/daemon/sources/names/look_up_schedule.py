"""Decides when each name is looked up. The callers pass the time.

Invariants: there are at most 50 lookups per second. Failing names never occupy all threads, so they cannot delay the
lookups of other names. This matters because a DNS server that does not answer occupies a thread for half a minute.
"""

import math
from collections.abc import Collection
from heapq import heappop, heappush
from typing import NamedTuple

BATCH_SIZE = 10
EVERY = 0.2
"""Seconds between two batches. Without batches, lookups would cost three times the CPU time."""
THREADS = 16
"""At most this many batches run at the same time.

This is enough for DNS servers that need 300 ms per name.
"""
FAILING_MAX = 12
"""At most this many threads look up failing names at the same time."""
AT_ONCE = 4
"""At most this many lookups of the same name run at the same time.

More than one is useful: while older lookups still wait, a new lookup may reach a DNS server that has just started.
"""
HURRY_GAP = 1.0
"""`hurry` leaves this many seconds between two lookups of a name, also if its servers come and go all the time."""

_GOLDEN = 0.6180339887498949  # the multiples of this number, modulo 1, are evenly distributed


class Batch(NamedTuple):
    """Names that one thread looks up now, one after the other."""

    names: tuple[str, ...]
    failing: bool


class _Name:
    """One name. `at` is the time of its next lookup, or None if there is none."""

    __slots__ = ("at", "began", "failing", "pause", "running")

    def __init__(self) -> None:
        self.at: float | None = None
        self.began = -math.inf  # the time of its last lookup
        self.pause: float | None = None
        self.failing = False
        self.running = 0


class LookUpSchedule:
    """The names that are looked up regularly. `keep` costs O(names), and other methods O(log names) for each name."""

    def __init__(self) -> None:
        self._names: dict[str, _Name] = {}
        # The key of these three dicts is `failing`.
        self._due: dict[bool, list[tuple[float, str]]] = {False: [], True: []}  # heaps of (time, name)
        self._running_batches = {False: 0, True: 0}
        self._next_batch_at = {False: 0.0, True: 0.0}
        self._failing_first = True  # alternates, so that neither kind starves
        self._phase = 0.0

    def forget(self, name: str) -> None:
        self._names.pop(name, None)

    def plan(self, name: str, now: float, pause: float | None, *, failing: bool) -> None:
        """Look up `name` every `pause` seconds, or never if `pause` is None.

        A new name is looked up for the first time within `pause` seconds, at a different time for each name. So the
        names of a new configuration are not all due at the same time. `failing` means that the name has no address
        that works, or that its last lookup failed.
        """
        known = self._names.get(name)
        if known is None:
            known = self._names[name] = _Name()
            self._phase = (self._phase + _GOLDEN) % 1.0
            first = self._phase
        elif (known.pause, known.failing) == (pause, failing):
            return
        else:
            first = 1.0
        known.pause, known.failing = pause, failing
        self._set(name, known, None if pause is None else now + first * pause)

    def hurry(self, name: str, now: float) -> None:
        """Make the next lookup of `name` due now, unless it is never looked up."""
        known = self._names.get(name)
        if known is not None and known.at is not None:
            at = max(now, known.began + HURRY_GAP)
            if at < known.at:
                self._set(name, known, at)

    def take(self, now: float) -> Batch | None:
        """Return the names to look up now, or None if no lookup may begin now. Call `ended` after the lookups."""
        for failing in (self._failing_first, not self._failing_first):
            if now < self._next_batch_at[failing] or not self._has_room(failing):
                continue
            names = self._take(now, failing)
            if names:
                self._failing_first = not failing
                self._next_batch_at[failing] = now + EVERY
                after_this = now + EVERY * len(names) / BATCH_SIZE
                self._next_batch_at[not failing] = max(self._next_batch_at[not failing], after_this)
                self._running_batches[failing] += 1
                return Batch(names, failing)
        return None

    def ended(self, batch: Batch, now: float, left: Collection[str] = ()) -> None:
        """Call this when the lookups of `batch` have ended. The names in `left` were skipped, so they are due now."""
        self._running_batches[batch.failing] -= 1
        for name in batch.names:
            known = self._names.get(name)
            if known is not None:
                # If a name was forgotten and added again while its lookup ran, its count is already 0.
                known.running = max(known.running - 1, 0)
                if name in left and known.pause is not None:
                    self._set(name, known, now)

    def wait(self, now: float) -> float | None:
        """Return the seconds until `take` may return names, or None if it returns none until `plan` or `ended` is
        called.
        """
        times = [
            max(due[0][0], self._next_batch_at[failing]) - now
            for failing, due in self._due.items()
            if due and self._has_room(failing)
        ]
        return min(times, default=None)

    def _has_room(self, failing: bool) -> bool:
        every = self._running_batches[True] + self._running_batches[False] < THREADS
        return every and not (failing and self._running_batches[True] >= FAILING_MAX)

    def _take(self, now: float, failing: bool) -> tuple[str, ...]:
        """Return at most BATCH_SIZE names whose lookups are due, the oldest first."""
        due = self._due[failing]
        names: list[str] = []
        while due and due[0][0] <= now:
            name = due[0][1]
            known = self._names.get(name)
            if known is None or known.at != due[0][0] or known.failing is not failing or known.pause is None:
                heappop(due)  # remove the old time: the name was forgotten, or now has another time
                continue
            if len(names) == BATCH_SIZE:
                break
            heappop(due)
            self._set(name, known, now + known.pause)
            if known.running < (AT_ONCE if failing else 1):
                names.append(name)
                known.running += 1
                known.began = now
        return tuple(names)

    def _set(self, name: str, known: _Name, at: float | None) -> None:
        known.at = at
        if at is not None:
            heappush(self._due[known.failing], (at, name))
