"""Remembers the pages of a pool that are streams or long polls, so that a limit does not hold them back.

A long poll looks like any other request. It shows only afterwards: it waited for seconds, while other requests were
answered much sooner. In an overload, all requests are slow.
"""

from typing import Final

from balancer.health.page_faults import page_of

LONG_POLL: Final = 5.0  # seconds; servers hold a poll for 20 s or more
OVERTAKEN: Final = 4.0  # a long poll takes this many times as long as the latest responses
KEPT: Final = 600.0  # seconds; a backend that has paused once makes ordinary pages look like long polls
PAGES_MAX: Final = 1000  # clients choose the pages; applications have a handful with long polls


def is_long_poll(seconds: float, latest: float) -> bool:
    """`latest` is the time that the latest responses of the pool took."""
    return seconds >= LONG_POLL and seconds >= OVERTAKEN * latest


class LongPages:
    __slots__ = ("_until",)

    def __init__(self) -> None:
        self._until: dict[bytes, float] = {}  # by page, in LRU order

    def add(self, method: bytes, target: bytes, now: float) -> None:
        page = page_of(method, target)
        self._until.pop(page, None)
        self._until[page] = now + KEPT
        if len(self._until) > PAGES_MAX:
            del self._until[next(iter(self._until))]

    def has(self, method: bytes, target: bytes, now: float) -> bool:
        return bool(self._until) and self._until.get(page_of(method, target), 0.0) > now
