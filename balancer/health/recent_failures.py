"""The recent failures of a pool's backends, as one worker sees them. They decide where a request goes after a failure.

Outlier detection needs several failures before it ejects a backend. A retry must decide earlier: a request that has
failed once should not go to another failing backend. So a backend counts as failing after a single failure, until it
has answered another request. A backend that fails often needs more than one answer to recover. A backend with many
earlier answers needs more than one failure, so that a rare failure does not take it out of use.

Everything is forgotten after a few seconds, because a backend without requests cannot show that it works again.

Invariant: a backend whose last failures were all for one URL counts as failing only for this URL.
"""

import math
from collections.abc import Callable, Hashable, Iterable
from typing import Generic, TypeVar
from zlib import crc32

B = TypeVar("B", bound=Hashable)

KEPT = 10.0
"""A failure is remembered for this many seconds, as with `fail_timeout` in nginx."""
FADES = 0.9
"""Old failures fade: each time a backend answers a request, its sum of failures is multiplied by this factor."""
OFTEN = 2.0
"""A backend counts as "failing often" when its sum of failures reaches this value. For comparison, the average sum is
1.1 if 10 % of the requests fail, and 2.5 if 20 % fail.
"""
TRUSTED = 20
"""If a backend has answered this many requests since its previous failure, one new failure does not mark it
as failing.
"""
SURE = 3
"""If a backend fails this many requests in a row, the worker is sure that the backend has a lasting problem."""
PAUSE = 1.0  # seconds after which a request finds out whether a failing backend works again
ANY_URL = 0  # for a failure that no request can have caused, such as a refused connection


def url_id(target: bytes) -> int:
    """Return a number for a URL that is the same in all workers."""
    return crc32(target) + 1


class _Record:
    __slots__ = ("answers", "at", "in_a_row", "mixed", "sum", "timed_out", "trusted", "url")

    def __init__(self, url: int) -> None:
        self.at = 0.0  # the time of the last failure
        self.url = url  # of the last failure
        self.mixed = 0  # above 0 if the last SURE failures were not all for `url`
        self.timed_out = False
        self.answers = 0  # how many requests the backend had answered before its last failure
        self.in_a_row = 0
        self.trusted = False
        self.sum = 0.0

    def concerns(self, url: int) -> bool:
        return self.mixed > 0 or self.url in (url, ANY_URL)

    def faded(self, answers: int) -> float:
        """Return `sum`, reduced by the factor FADES for each answer since the last failure. `answers` is the number of
        all answers so far.
        """
        return self.sum * FADES ** max(answers - self.answers, 0)


class RecentFailures(Generic[B]):
    """The failures of the last KEPT seconds. `answers` returns how many requests a backend has answered so far.

    `backends` is empty if no backend has failed, so that fast code can skip all calls.
    """

    __slots__ = ("_answers", "_probed_at", "backends")

    def __init__(self, answers: Callable[[B], int]) -> None:
        self._answers = answers
        self._probed_at = -math.inf
        self.backends: dict[B, _Record] = {}  # sorted by the time of their last failure, the latest one last

    def add(
        self, backend: B, now: float, url: int = ANY_URL, *, timed_out: bool = False, counted: bool = False
    ) -> None:
        """Report a failure. Set `counted` if `answers` will count this failed response as an answer. O(1)."""
        self.forget_old(now)
        record = self.backends.pop(backend, None) or _Record(url)
        self.backends[backend] = record
        answers = self._answers(backend) + counted
        record.in_a_row = record.in_a_row + 1 if answers <= record.answers else 1
        record.trusted = answers - record.answers >= TRUSTED
        record.sum = record.faded(answers) + 1.0
        record.mixed = max(record.mixed - 1, 0) if url == record.url else SURE - 1
        record.answers, record.at, record.url, record.timed_out = answers, now, url, timed_out

    def add_foreign(self, backend: B, now: float, url: int = ANY_URL) -> None:
        """Report a failure that another worker has noticed. Such a failure does not count towards the failure rate,
        because the other worker's successes are unknown here.
        """
        self.add(backend, now, url, timed_out=backend in self.backends and self.backends[backend].timed_out)
        self.backends[backend].sum -= 1.0

    def failed_at(self, backend: B) -> float:
        record = self.backends.get(backend)
        return 0.0 if record is None else record.at

    def failing(self, now: float, url: int = ANY_URL) -> set[B]:
        """Return the backends that will probably fail a request for `url`. O(backends with failures)."""
        self.forget_old(now)
        found = set()
        for backend, record in self.backends.items():
            if record.concerns(url):
                answers = self._answers(backend)
                if (not record.trusted and answers <= record.answers) or record.faded(answers) >= OFTEN:
                    found.add(backend)
        return found

    def unreachable(self, now: float, *, refusing: bool) -> set[B]:
        """Return the backends to which a connection has just timed out. `refusing` includes those that refused one. The
        pause is short, because a backend without requests cannot show that it works.
        """
        records = [(each, self.backends[each]) for each in self.failing(now)]
        recent = [(each, one) for each, one in records if one.url == ANY_URL and now < one.at + PAUSE]
        return {each for each, one in recent if refusing or one.timed_out}

    def are_broken(self, backends: Iterable[B], now: float, url: int, *, by_timeouts: bool = False) -> bool:
        """Whether the last SURE or more requests have failed at each of these backends."""
        self.forget_old(now)
        for backend in backends:
            record = self.backends.get(backend)
            if record is None or record.in_a_row < SURE or self._answers(backend) > record.answers:
                return False
            if not record.concerns(url) or (by_timeouts and not record.timed_out):
                return False
        return True

    def without_answers(self) -> set[B]:
        """Return the backends whose last SURE or more requests have failed, for any URLs."""
        records = self.backends.items()
        return {each for each, one in records if one.in_a_row >= SURE and self._answers(each) <= one.answers}

    def take_probe(self, now: float) -> bool:
        """Whether a request should now find out if the broken backends work again. After a quick failure, all requests
        may do so, because the first one that fails stops the others.
        """
        last = next(reversed(self.backends.values()), None)
        if last is None or not last.timed_out:
            return last is None or now >= last.at + PAUSE / 2
        if now < self._probed_at + PAUSE:
            return False
        self._probed_at = now
        return True

    def keep(self, backends: set[B]) -> None:
        for backend in self.backends.keys() - backends:
            del self.backends[backend]

    def forget_old(self, now: float) -> None:
        while self.backends:
            backend = next(iter(self.backends))
            if self.backends[backend].at + KEPT > now:
                return
            del self.backends[backend]
