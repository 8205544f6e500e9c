"""The recent failures in a pool, as one worker sees them.

Ejection needs several failures, but a retry must decide at once. So a backend counts as *failing* from one failure
until its next answer, and retries ask it last.

Invariant: a URL that no backend answers counts only once against each backend, because it is broken in the application.
"""

from collections.abc import Callable, Hashable
from typing import NamedTuple
from zlib import crc32

KEPT = 10.0  # seconds, as `fail_timeout` in nginx; a backend without requests cannot show that it works again
URL_KEPT = 60.0  # seconds; a broken URL may fail only by the default timeout
URLS_MAX = 256  # a URL that is forgotten only counts once more
PAGES_MAX = 64  # pages that have worked; only those with much of the traffic matter
MAIN_PAGE = 10  # failures of one page in a row, which is more than a visitor who tries again
ANY_URL = 0  # for a failure that no request can have caused, such as a refused connection


def url_id(target: bytes) -> int:
    return crc32(target) + 1


class _Failure(NamedTuple):
    at: float
    answers: int  # of its backend until then


class RecentFailures[B: Hashable]:
    """`answers` returns how many requests a backend has answered so far.

    `broken_urls` has the time of each URL's last failure and its backends, in LRU order. Fast code skips `url_answered`
    while it is empty.
    """

    __slots__ = ("_answers", "_last", "_last_pages", "_repeats", "_served_pages", "broken_urls")

    def __init__(self, answers: Callable[[B], int]) -> None:
        self._answers = answers
        self._last: dict[B, _Failure] = {}
        self._last_pages: dict[B, tuple[int, bytes]] = {}  # the answers until a failure, and its page
        self._repeats: dict[B, int] = {}  # the failures of that page in a row
        self._served_pages: dict[bytes, None] = {}  # in LRU order
        self.broken_urls: dict[int, tuple[float, set[int]]] = {}

    def add(self, backend: B, now: float, *, counted: bool = False) -> None:
        """Set `counted` if `answers` will count this failed response as an answer."""
        self._last[backend] = _Failure(now, self._answers(backend) + counted)

    def failing(self, now: float) -> set[B]:
        """O(backends with failures)."""
        for backend, failure in list(self._last.items()):
            if now >= failure.at + KEPT or self._answers(backend) > failure.answers:
                del self._last[backend]
        return set(self._last)

    def keep(self, backends: set[B]) -> None:
        for backend in self._last.keys() - backends:
            del self._last[backend]
        for backend in self._last_pages.keys() - backends:
            del self._last_pages[backend], self._repeats[backend]

    def page_failed(self, backend: B, page: bytes) -> bytes | None:
        """Return the page of the backend's previous failure, or None if it has answered since."""
        answers = self._answers(backend)
        answers_then, previous = self._last_pages.get(backend, (0, None))
        self._last_pages[backend] = answers, page
        is_repeat = (answers, page) == (answers_then, previous)
        self._repeats[backend] = self._repeats[backend] + 1 if is_repeat else 1
        return previous if answers == answers_then else None

    def page_served(self, page: bytes) -> None:
        """Samples of the responses are enough."""
        self._served_pages.pop(page, None)
        self._served_pages[page] = None
        if len(self._served_pages) > PAGES_MAX:
            del self._served_pages[next(iter(self._served_pages))]

    def gets_only_one_page(self, backend: B) -> bool:
        """Call this after `page_failed`. Whether that failing page is all that the backend now gets."""
        return self._repeats[backend] > MAIN_PAGE

    def has_lost_main_page(self, backend: B, page: bytes) -> bool:
        """Call this after `page_failed`. Whether the page has worked, and is all that the backend now gets."""
        return self.gets_only_one_page(backend) and page in self._served_pages

    def url_failed(self, url: int, slot: int, now: float) -> bool:
        """Return whether the failure counts against the backend in `slot`."""
        _, slots = self.broken_urls.pop(url, (now, set()))
        self.broken_urls[url] = now, slots | {slot}
        if len(self.broken_urls) > URLS_MAX:
            del self.broken_urls[next(iter(self.broken_urls))]
        return slot not in slots

    def url_answered(self, url: int, now: float) -> None:
        oldest, (failed_at, _) = next(iter(self.broken_urls.items()))
        if now >= failed_at + URL_KEPT:
            del self.broken_urls[oldest]
        self.broken_urls.pop(url, None)
