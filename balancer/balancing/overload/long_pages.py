"""Remembers the pages of a pool that are streams or long polls, which no limit holds back and silence ignores.

A long poll looks like any other request. It shows only afterwards: it waited for seconds, while other requests were
answered much sooner. In an overload, all requests are slow.

An ordinary page can be that slow once. So a page is forgotten after many short responses without a long one.
"""

import re
from typing import Final

from balancer.health.pages import page_of

LONG_POLL: Final = 5.0  # seconds; servers hold a poll for 20 s or more
OVERTAKEN: Final = 4.0  # a long poll takes this many times as long as the latest responses
KEPT: Final = 600.0  # seconds; a backend that has paused once makes ordinary pages look like long polls
PAGES_MAX: Final = 1000  # clients choose the pages; applications have a handful with long polls
SAMPLED: Final = 15  # one of so many short responses is examined, because finding the page takes time
SHORT_MAX: Final = 8  # examined responses of a page in a row, which stand for about 120

_accepts_events: Final = re.compile(rb"\r\naccept:[ \t]*text/event-stream", re.IGNORECASE)


def asks_for_events(fields: bytes) -> bool:
    """Whether the field lines of a request ask for an event stream and nothing else, as browsers do."""
    return _accepts_events.search(fields) is not None


def is_long_poll(seconds: float, latest: float) -> bool:
    """`latest` is the time that the latest responses of the pool took."""
    return seconds >= LONG_POLL and seconds >= OVERTAKEN * latest


class LongPages:
    __slots__ = ("_first_asked", "_short", "_skipped", "_until", "short_at")

    def __init__(self) -> None:
        self._until: dict[bytes, float] = {}  # by page, in LRU order
        self._short: dict[bytes, int] = {}  # by page that may be ordinary: its examined responses since the last long
        self._first_asked: dict[bytes, float] = {}  # by such a page: the start of its first long request
        self._skipped = 0
        self.short_at = 0.0  # the time of the last short response, while any long poll is known

    def add(self, method: bytes, target: bytes, now: float, *, is_stream: bool = False, seconds: float = 0.0) -> None:
        """The response of a stream begins at once, so short responses say nothing about its page."""
        page = page_of(method, target)
        is_known = self._until.get(page, 0.0) > now and page in self._first_asked
        first_asked = self._first_asked[page] if is_known else now - seconds
        self._forget(page)
        self._until[page] = now + KEPT
        if not is_stream:
            self._short[page] = 0
            self._first_asked[page] = first_asked
        if len(self._until) > PAGES_MAX:
            self._forget(next(iter(self._until)))

    def note_short(self, method: bytes, target: bytes, now: float) -> None:
        """Report a response that began within LONG_POLL seconds."""
        if not self._short:
            return
        self.short_at = now
        self._skipped = (self._skipped + 1) % SAMPLED
        if self._skipped:
            return
        page = page_of(method, target)
        if page in self._short:
            self._short[page] += 1
            if self._short[page] >= SHORT_MAX:
                self._forget(page)

    def forget_since(self, time: float) -> None:
        """A backlog has formed since `time`. Forget the pages that only this has made look like long polls, and
        those that have been quick since an earlier pause.
        """
        for page in [page for page, asked in self._first_asked.items() if asked >= time or self._short[page]]:
            self._forget(page)

    def _forget(self, page: bytes) -> None:
        self._first_asked.pop(page, None)
        self._until.pop(page, None)
        self._short.pop(page, None)

    def has_stream(self, method: bytes, target: bytes, now: float) -> bool:
        return self.has(method, target, now) and page_of(method, target) not in self._short

    def has(self, method: bytes, target: bytes, now: float) -> bool:
        return bool(self._until) and self._until.get(page_of(method, target), 0.0) > now
