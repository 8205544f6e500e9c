"""Distinguishes failing backends from failing pages. A page that fails at every backend is broken in the application.

Ejecting a backend for such a page would help no client, and would remove a backend that serves all other pages. So a
failure is held back until it is clear what causes it:

- Another backend serves the page, and the failing backend has served nothing else recently. The failure counts.
- The failing backend fails for several pages that do not fail elsewhere: all of these failures count.
- Another backend serves the page, and the failing backend serves other pages. So only this page is broken at that
  backend. The failure does not count, and the backends that serve the page get its requests for a while.
- All backends fail for the page: the failures do not count.
- The URL has failed before, and no backend has answered it since. The failure does not count, unless the backend
  answers nothing else either.

Each worker does this for itself, per pool. For a pool without failures nothing is stored.

Invariant: a request is steered away from a backend only if its own URL has failed there, or several URLs of its page in
a row, and only if the others do better with this page.
"""

import re
from collections.abc import Callable, Collection, Hashable, Sequence
from typing import Generic, TypeVar

from balancer.health.comparison import Results, others_do_better

B = TypeVar("B", bound=Hashable)

KEPT = 60.0
"""Seconds for which a page is remembered after its last failure. Such failures are often timeouts, so the value equals
the default timeouts.
"""
PAGES_MAX = 64
"""At most this number of pages is remembered, about 500 bytes each. If more than SEVERAL pages fail at a backend, the
backend is the cause anyway.
"""
SEVERAL = 3
"""If this many pages fail at the same backend and nowhere else, the backend is blamed. Two pages are enough if the
backend has not answered any other page lately. Both numbers are below the default of `consecutive_failures`. So even if
every request is for a different page, a dead backend is still ejected after five failures.
"""
SERVES = 3.0
"""A backend that has answered nothing for this many seconds is assumed to fail for all pages."""
HELD_MAX = 20
"""At most this number of failures is held back for one page at one backend. More would not change the result."""
AVOIDED_FIRST, AVOIDED_MAX = 2.0, 10.0
"""Seconds for which a backend gets no requests for a page that failed there. This time doubles with each failure."""
CHANCE = 0.1  # that a page which fails equally often everywhere is ever avoided
COUNTED = 10.0  # seconds for which a page keeps its counts when it fails nowhere any more
COUNTED_MAX = 10_000  # requests of one backend, at which its counts are halved so that old failures fade
PAGE_BYTES = 200
BAD_URLS_MAX = 256  # a URL that is forgotten only counts once more

_varying_segment = re.compile(rb"/[^/0-9]*[0-9][^/]*").sub


def page_of(method: bytes, target: bytes) -> bytes:
    """Return the name under which similar requests count as one page: `/orders/17?full` is the same as `/orders/18`.
    O(target).
    """
    return method + b" " + _varying_segment(b"/0", target.partition(b"?")[0])[:PAGE_BYTES]


class _Failures:
    """The failures of one backend for one page. `held` has the reasons of the failures that are held back, and
    `urls` up to SEVERAL of their URLs.
    """

    __slots__ = ("avoided_for", "avoided_until", "held", "in_a_row", "urls")

    def __init__(self) -> None:
        self.held: list[str] = []
        self.urls: set[int] = set()
        self.in_a_row = 0
        self.avoided_for = 0.0
        self.avoided_until = 0.0

    def avoid(self, now: float) -> None:
        """Send requests for the page to other backends for a while. This period doubles with each failure. It does not
        double for a request that was already running when the previous period began.
        """
        if now < self.avoided_until:
            return
        self.avoided_for = min(2 * self.avoided_for or AVOIDED_FIRST, AVOIDED_MAX)
        self.avoided_until = now + self.avoided_for


class _Page(Generic[B]):
    __slots__ = ("answered", "failed", "failed_at", "results")

    def __init__(self) -> None:
        self.failed_at = 0.0
        self.results: dict[B, Results] = {}
        self.answered: set[B] = set()  # the backends whose last request for the page succeeded
        self.failed: dict[B, _Failures] = {}  # the backends whose last request for the page failed

    def count(self, backend: B, failures: int) -> None:
        results = self.results.setdefault(backend, Results())
        results.add(1, failures)
        if results.requests >= COUNTED_MAX:
            self.results[backend] = Results(results.requests // 2, results.failures // 2)

    def is_better_elsewhere(self, backend: B) -> bool:
        others = Results()
        for each in self.answered:
            others.add(self.results[each].requests, self.results[each].failures)
        streak = self.failed[backend].in_a_row
        chances = self.results[backend].requests + others.requests  # a streak could have begun at each request
        return others_do_better(Results(streak, streak), others, CHANCE / chances)

    def is_over(self, now: float) -> bool:
        return now >= self.failed_at + (KEPT if self.failed else COUNTED)


class PageFaults(Generic[B]):
    """The pages that failed recently. Call `answered` only if `pages` is not empty."""

    __slots__ = ("_bad_urls", "_last_target", "pages")

    def __init__(self, last_target: Callable[[B, float], bytes]) -> None:
        """`last_target(backend, since)` returns the target of the last request that the backend answered successfully,
        or b"" if it has answered no request since the time `since`.
        """
        self._last_target = last_target
        self._bad_urls: dict[int, None] = {}  # their last request has failed; in LRU order
        self.pages: dict[bytes, _Page[B]] = {}  # sorted by the time of their last failure, the latest one last

    def failed(
        self, name: bytes, backend: B, reason: str, now: float, *, url: int, trial: bool = False
    ) -> Sequence[tuple[B, str]]:
        """Report a failure of `backend` for the page. Returns the failures that count now. O(pages).

        `trial`: the request was the trial of an ejected backend, so the failure counts at once.
        """
        pages = self.pages
        page = pages.pop(name, None) or _Page()
        pages[name] = page
        if len(pages) > PAGES_MAX:
            del pages[next(iter(pages))]
        page.failed_at = now
        page.count(backend, 1)
        page.answered.discard(backend)
        failures = page.failed.setdefault(backend, _Failures())
        failures.in_a_row += 1
        if len(failures.urls) < SEVERAL:
            failures.urls.add(url)
        is_evidence = self._note_bad(url) or trial or not self._last_target(backend, now - SERVES)
        if is_evidence and len(failures.held) < HELD_MAX:
            failures.held.append(reason)
        if page.answered:
            if trial or not self._serves_others(backend, name, now):
                return _release(backend, failures)
            if page.is_better_elsewhere(backend):
                failures.avoid(now)
        elif len(page.failed) > 1:
            return ()
        elif trial:
            return _release(backend, failures)
        enough = SEVERAL if self._serves_others(backend, name, now) else SEVERAL - 1
        alone = [
            each.failed[backend]
            for each in pages.values()
            if backend in each.failed and (each.answered or len(each.failed) == 1)
        ]
        return [one for each in alone for one in _release(backend, each)] if len(alone) >= enough else ()

    def _note_bad(self, url: int) -> bool:
        """Return whether the failure of this URL is news."""
        is_new = url not in self._bad_urls
        self._bad_urls.pop(url, None)
        self._bad_urls[url] = None
        if len(self._bad_urls) > BAD_URLS_MAX:
            del self._bad_urls[next(iter(self._bad_urls))]
        return is_new

    def answered(self, name: bytes, backend: B, now: float, *, url: int) -> Sequence[tuple[B, str]]:
        """Report that `backend` served the page. Returns the failures that count now. O(1)."""
        self._bad_urls.pop(url, None)
        pages = self.pages
        oldest = next(iter(pages))
        if pages[oldest].is_over(now):
            del pages[oldest]
        page = pages.get(name)
        if page is None:
            return ()
        counted: list[tuple[B, str]] = []
        # This backend works again, so the other failing backends may work again, too.
        recovered = backend in page.failed and len(page.failed) > 1
        for each, failures in page.failed.items():
            if recovered or (each is backend and len(failures.held) > SEVERAL):  # a lasting trouble is over
                failures.held.clear()
            elif not self._serves_others(each, name, now):
                counted += _release(each, failures)
        page.failed.pop(backend, None)
        page.answered.add(backend)
        page.count(backend, 0)
        if page.is_over(now):
            del pages[name]
        return counted

    def avoided(self, name: bytes, now: float, *, url: int) -> list[B]:
        """Return the backends that should not get this request, because other backends serve its page."""
        page = self.pages.get(name)
        if page is None or not page.answered:
            return []
        paused = [(backend, failures) for backend, failures in page.failed.items() if failures.avoided_until > now]
        return [backend for backend, failures in paused if url in failures.urls or len(failures.urls) >= SEVERAL]

    def fails_everywhere(self, name: bytes, backends: Collection[B]) -> bool:
        page = self.pages.get(name)
        return page is not None and all(backend in page.failed for backend in backends)

    def is_served_elsewhere(self, name: bytes, backend: B) -> bool:
        """Whether the latest request for the page succeeded at another backend. This is known only for pages that have
        failed recently.
        """
        page = self.pages.get(name)
        return page is not None and any(each != backend for each in page.answered)

    def _serves_others(self, backend: B, name: bytes, now: float) -> bool:
        """Whether the last successful request at `backend` was recent, and was for another page."""
        target = self._last_target(backend, now - SERVES)
        return bool(target) and not name.endswith(page_of(b"", target))


def _release(backend: B, failures: _Failures) -> list[tuple[B, str]]:
    counted = [(backend, reason) for reason in failures.held]
    failures.held.clear()
    return counted
