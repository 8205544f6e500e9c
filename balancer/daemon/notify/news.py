"""Decides which problems have begun or ended, and when to tell it. No I/O. Times are monotonic seconds.

An *episode* lasts until its problem has been missing for a quiet time. So a problem that comes and goes is one episode,
and the time of all its appearances counts. The quiet time doubles with each episode of the same problem.

Invariant: an episode causes at most one message for its beginning, and one for its end. There is no queue: what is
still to be told follows from the episodes.
"""

import math
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

from balancer.admin.problems.kinds import Problem
from balancer.admin.problems.onsets import INHERITED_FOR

QUIET_MIN: Final = 1.0
QUIET_USUAL: Final = 30.0  # or `after`, if that is shorter
QUIET_MAX: Final = 1800.0
FORGET_AFTER: Final = 3600.0  # without an episode for this long, a problem has the usual quiet time again
GATHER: Final = 10.0  # backends that fail together are found by different checks, up to an interval apart
EFFECTS_MAX: Final = 20


class Episode(msgspec.Struct, kw_only=True):
    """An upgrade passes these on, so new fields need a default."""

    problem: Problem  # as it was last listed
    seen_at: float
    lasted: float = 0.0
    is_listed: bool = True  # False if it is missing, or another problem explains it
    is_told: bool = False
    is_over: bool = False  # it is only kept for `earlier`
    earlier: int = 0  # the number of recent episodes before this one
    is_own: bool = True  # False if this balancer needs the cluster to know whether it lasts


class News(NamedTuple):
    """The problems of one message, by their keys."""

    began: dict[str, Problem]
    ended: dict[str, Problem]


class Episodes:
    def __init__(self) -> None:
        self.by_key: dict[str, Episode] = {}
        self.after = 0.0
        self._inherited: dict[str, float] = {}  # by key: the time before which the episode does not end
        self._due_since: float | None = None

    def inherit(self, episodes: Mapping[str, Episode], now: float) -> None:
        """A new supervisor needs up to a minute to find a problem again, and must not call it ended meanwhile."""
        self.by_key.update(episodes)
        self._inherited.update(dict.fromkeys(episodes, now + INHERITED_FOR))

    def adopt(self, told: Mapping[str, Problem], now: float) -> None:
        """Note the beginnings that any balancer has told. This one may have just started, and find them only later."""
        for key, problem in told.items():
            episode = self.by_key.get(key)
            if episode is None or episode.is_over:
                earlier = 0 if episode is None else episode.earlier
                unseen = Episode(problem=problem, seen_at=now, is_listed=False, is_own=False, earlier=earlier)
                self.inherit({key: unseen}, now)
            self.by_key[key].is_told = True

    def close(self, told: Collection[str]) -> None:
        """Note the ends that any balancer has told."""
        for key in told:
            episode = self.by_key.get(key)
            if episode is not None and not episode.is_over:
                episode.is_over = True
                episode.is_listed = False
                episode.earlier += 1

    def observe(self, listed: Iterable[tuple[str, Problem]], present: Collection[str], now: float) -> None:
        """`present` also has the keys of the problems that others explain."""
        problems = dict(listed)
        for key, problem in problems.items():
            self._see(key, problem, now)
        for key, episode in list(self.by_key.items()):
            if key in problems:
                continue
            episode.is_listed = False
            if key in present and not episode.is_over:
                episode.seen_at = now
            elif not episode.is_over and not self._counts(episode) and now >= self._end_of(key, episode):
                episode.is_over = True
            if episode.is_over and (not episode.earlier or now >= episode.seen_at + FORGET_AFTER):
                del self.by_key[key]
                self._inherited.pop(key, None)

    def _see(self, key: str, problem: Problem, now: float) -> None:
        problem = msgspec.structs.replace(problem, effects=problem.effects[:EFFECTS_MAX])
        self._inherited.pop(key, None)
        episode = self.by_key.get(key)
        if episode is None or episode.is_over:
            self.by_key[key] = Episode(problem=problem, seen_at=now, earlier=0 if episode is None else episode.earlier)
            return
        if episode.is_listed:
            episode.lasted += now - episode.seen_at
        episode.problem = problem
        episode.seen_at = now
        episode.is_listed = True

    def _counts(self, episode: Episode) -> bool:
        return episode.is_told or episode.lasted >= self.after

    def _end_of(self, key: str, episode: Episode) -> float:
        usual = min(max(self.after, QUIET_MIN), QUIET_USUAL)
        quiet = min(usual * 2.0 ** min(episode.earlier, 16), QUIET_MAX)
        return max(episode.seen_at + quiet, self._inherited.get(key, 0.0))

    def news(self, now: float) -> News | None:
        """Return what should be told now. It is held back briefly if further problems are about to join it."""
        news = News({}, {})
        next_in = math.inf
        for key, episode in self.by_key.items():
            if episode.is_listed and not episode.is_told:
                wait, part = self.after - episode.lasted, news.began
            elif episode.seen_at < now and not episode.is_over and self._counts(episode):
                wait, part = self._end_of(key, episode) - now, news.ended
            else:
                continue
            if wait <= 0:
                part[key] = episode.problem
            else:
                next_in = min(next_in, wait)
        if not news.began and not news.ended:
            self._due_since = None
            return None
        if self._due_since is None:
            self._due_since = now
        return None if now + next_in < self._due_since + min(GATHER, self.after) else news

    def settle(self, news: News) -> None:
        """Note that `news` was told, or given up."""
        self._due_since = None
        for key in news.began.keys() & self.by_key.keys():
            self.by_key[key].is_told = True
        self.close(news.ended)
