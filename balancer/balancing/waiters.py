"""The attempts of one worker that wait for a response at the backends of one pool. Hot path.

They are the evidence for `health.silence`: what a backend has left unanswered since it was last heard, and what the
other backends did with the requests of the same time. The list is linked, because a dict costs a request three times
as much.

Invariant: attempts are numbered in the order of their start. Each one above `_horizon` is in the list, is among the
lost ones, or has been answered.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Collection
from typing import Final, NamedTuple

from balancer.balancing.backend import BackendState
from balancer.balancing.overload.limiter import Limiter
from balancer.balancing.overload.long_pages import asks_for_events
from balancer.health.pages import page_of
from balancer.health.silence import Evidence

LOST_MAX: Final = 256  # far more than a verdict needs; each takes about 150 bytes


class Waiter:
    """An attempt. `since` is the time from which its backend owes a response, or math.inf while it owes none."""

    __slots__ = (
        "_is_long",
        "fields",
        "heard",
        "is_listed",
        "method",
        "newer",
        "number",
        "older",
        "since",
        "slot",
        "target",
    )

    def __init__(self) -> None:
        self.method = self.target = self.fields = b""
        self.slot = self.heard = self.number = 0
        self.since = math.inf
        self.is_listed = False
        self.older: Waiter | None = None
        self.newer: Waiter | None = None
        self._is_long = -1  # unknown

    def describe(self, method: bytes, target: bytes, fields: bytes, since: float) -> None:
        self.method, self.target, self.fields, self.since = method, target, fields, since
        self._is_long = -1

    def is_long_poll(self, limiter: Limiter, now: float) -> bool:
        return asks_for_events(self.fields) or limiter.passes(self.method, self.target, now)

    def as_unanswered(self, limiter: Limiter, now: float) -> _Unanswered:
        """Only the first call asks whether this is a long poll. Later, the hang itself can make its page seem one."""
        if self._is_long < 0:
            self._is_long = int(self.is_long_poll(limiter, now))
        since = math.inf if self._is_long else self.since
        return _Unanswered(self.number, self.slot, self.heard, since, self.is_listed)


class _Unanswered(NamedTuple):
    number: int
    slot: int
    heard: int
    since: float
    waits: bool


class Waiters:
    """`limiter` knows the pages that are long polls or streams. Methods cost O(1), unless they say more."""

    __slots__ = ("_begun", "_blocking", "_cancelled_polls", "_horizon", "_limiter", "_lost", "_newest")

    def __init__(self, limiter: Limiter) -> None:
        self._limiter = limiter
        self._newest: Waiter | None = None
        self._begun = self._horizon = 0
        self._blocking: dict[int, tuple[tuple[int, int], set[bytes]]] = {}  # by slot: the last silence and its pages
        self._cancelled_polls = 0
        self._lost: deque[_Unanswered] = deque()  # attempts that have ended without a response

    def add(self, waiter: Waiter, backend: BackendState) -> None:
        self._begun += 1
        backend.note_asked(self._begun)
        waiter.number, waiter.slot, waiter.heard = self._begun, backend.slot, backend.heard
        waiter.is_listed = True
        older = waiter.older = self._newest
        if older is not None:
            older.newer = waiter
        self._newest = waiter

    def remove(self, waiter: Waiter) -> None:
        older, newer = waiter.older, waiter.newer
        if older is not None:
            older.newer = newer
            waiter.older = None
        if newer is None:
            self._newest = older
        else:
            newer.older = older
            waiter.newer = None
        waiter.is_listed = False

    def lose(self, waiter: Waiter, now: float) -> None:
        """Remove an attempt that got no response. It stays evidence, or impatient clients would hide a hang."""
        self.remove(waiter)
        self._lost.append(waiter.as_unanswered(self._limiter, now))
        if len(self._lost) > LOST_MAX:
            self._horizon = max(self._horizon, self._lost.popleft().number)

    def note_cancelled(self, waiter: Waiter, now: float) -> None:
        """The client has left before the response. That is the usual end of a long poll."""
        if waiter.is_long_poll(self._limiter, now):
            self._cancelled_polls += 1

    def take_cancelled_polls(self) -> int:
        count = self._cancelled_polls
        self._cancelled_polls = 0
        return count

    def take_places(self, now: float) -> None:
        """Count the attempts from before the limit under it. O(waiters)."""
        places = self._limiter.places
        waiter = self._newest
        while places is not None and waiter is not None:
            is_owed = waiter.since < math.inf and not waiter.is_long_poll(self._limiter, now)
            if is_owed and places.slot_of(waiter) is None:
                places.take(waiter, waiter.slot, now)
            waiter = waiter.older

    def blocking_pages(self, backend: BackendState) -> set[bytes]:
        """Return the pages that may block a backend: those that it had when it was last heard, and the next one.
        O(waiters), once for each silence.
        """
        silence = backend.heard, backend.first_unanswered
        known = self._blocking.get(backend.slot)
        if known is not None and known[0] == silence:
            return known[1]
        pages = set()
        waiter = self._newest
        while waiter is not None:
            is_early = waiter.heard != backend.heard or waiter.number == backend.first_unanswered
            if waiter.slot == backend.slot and is_early:
                pages.add(page_of(waiter.method, waiter.target))
            waiter = waiter.older
        self._blocking[backend.slot] = silence, pages
        return pages

    def examine(self, suspects: Collection[BackendState], now: float) -> tuple[dict[BackendState, Evidence], int]:
        """Return the evidence against each suspect, and the number n of examined attempts. O(n log n)."""
        start = max(self._horizon + 1, min([backend.first_unanswered for backend in suspects]))
        found = [each for each in self._lost if each.number >= start]
        waiter = self._newest
        while waiter is not None and waiter.number >= start:
            found.append(waiter.as_unanswered(self._limiter, now))
            waiter = waiter.older
        found.sort()
        owed = [each.number for each in found if each.since < math.inf]
        exempt = [each.number for each in found if each.since == math.inf]
        by_backend: dict[tuple[int, int], list[_Unanswered]] = {}
        for each in found:
            if each.since < math.inf:
                by_backend.setdefault((each.slot, each.heard), []).append(each)
        evidence = {}
        for backend in suspects:
            own = by_backend.get((backend.slot, backend.heard))
            if own is not None:
                first = own[0].number
                evidence[backend] = Evidence(
                    unanswered=len(own),
                    waiting=sum([each.waits for each in own]),
                    seconds=now - min([each.since for each in own]),
                    others=self._begun - first + 1 - _count_from(exempt, first) - len(own),
                    others_unanswered=_count_from(owed, first) - len(own),
                )
        return evidence, len(found)


def _count_from(numbers: list[int], first: int) -> int:
    return len(numbers) - bisect_left(numbers, first)
