"""Notices that the backends of a pool work mostly for clients that have left. One worker, one pool. Hot path.

An attempt is *wasted* if its client leaves, or a timeout ends it, before the response begins. Each wasted attempt
raises a score and each response lowers it (Page's CUSUM test). An *episode* begins when the score reaches ALARM, and
ends when it is 0 again. So it lasts only while most work is wasted.

Waste alone does not show an overload. A backlog does: it grows, so responses become slower and slower. The alarm needs
one of four signs of it:

- Responses have risen to the patience when the waste begins. At a pause or a sudden change, they have not.
- Responses take a good part of the patience, and far more attempts are wasted than the pool has lately answered. This
  also shows a crowd at backends that answer in any order, and so keep answering a lucky few.
- Responses have ceased. If they were not slow before, the backends have paused, and a limit would only delay their
  return. So this takes a long time, after which their backlog is the larger danger.
- Patient clients still get responses, and their time keeps growing. With a slow dependency, it stays at a level.

Invariant: the wasted attempts of one client never raise an alarm for others.
"""

from typing import Final, NamedTuple

ALARM: Final = 16.0  # if a third of all attempts is wasted, chance reaches this score once in 200,000 attempts
SCORE_MAX: Final = 2 * ALARM  # so many responses end any episode
SLOW: Final = 0.3  # of the way from the usual response time to the patience
RISEN: Final = 2 / 3  # of the same way
# Slow responses have ceased after as many wasted attempts in a row as the usual load brings in CEASED times the
# patience. If responses are rare anyway, it takes GAPS times their mean distance.
CEASED: Final = 2.0
GAPS: Final = 10.0
OUTAGE: Final = 20.0  # this multiple of the patience is a long time without responses
CROWD: Final = 1.5  # times the highest recent rate of responses
GROWN: Final = 2.0  # times the level of the response time; the noise of `latest` stays far below
SETTLES: Final = 16.0  # responses after which `latest` shows a new level
IDLE: Final = 10.0  # seconds without a wasted attempt, beyond the patience, that end an episode
FOLLOWS: Final = 0.125  # the weight of a response in `latest`
LEARNS: Final = 0.2  # the weight of a wasted attempt in the estimate of the patience
EVERYONE: Final = 0  # clients are numbers above 0


class Alarm(NamedTuple):
    """The attempts of `client`, or of EVERYONE, are wasted after about `patience` seconds. Without a limit, the share
    `answered` of the attempts gets a response, after `latency` seconds. A limit must do better.
    """

    client: int
    patience: float
    latency: float
    answered: float


def slow_from(usual: float, patience: float) -> float:
    """Return the time from which a response is slow."""
    return usual + SLOW * (patience - usual)


class Waste:
    """`latest` is the time of the latest responses. `usual` is the usual one, or 0 if it is unknown. `answers`
    counts all responses. `began_at` is the start of the present episode, or None, and `wasted_at` its last waste.
    """

    __slots__ = (
        "_answers_before",
        "_first_at",
        "_in_a_row",
        "_last",
        "_latest_before",
        "_level",
        "_limited",
        "_of_all",
        "_of_others",
        "_quick_answers",
        "_quick_at",
        "_resumes_until",
        "_silent_since",
        "_suspect",
        "_votes",
        "_wastes",
        "answers",
        "began_at",
        "latest",
        "patience",
        "usual",
        "wasted_at",
    )

    def __init__(self) -> None:
        self.latest = self.usual = self.patience = self.answers = self.wasted_at = 0.0
        self.began_at: float | None = None
        self._of_all = 0.0
        self._of_others = 0.0  # the score without the suspect
        self._suspect = EVERYONE  # the client that wastes most, by Boyer and Moore's majority vote
        self._votes = 0.0
        self._limited = EVERYONE  # a client that has a limit of its own, and so stays the suspect
        self._in_a_row = 0.0  # the wasted attempts since the last response
        self._silent_since = 0.0  # the first of them
        self._resumes_until = 0.0  # the first responses after a pause are slow
        self._last = 0.0  # the time of the last response; at a low rate, `latest` lags far behind it
        self._answers_before = self._latest_before = 0.0  # `answers` and `latest` when the score left 0
        self._first_at = self._wastes = 0.0  # that time, and the wasted attempts since then
        self._quick_at = 0.0  # the last time in the episode at which responses had not risen, or 0
        self._quick_answers = 0.0  # the count at that time
        self._level = 0.0  # the response time from which growth is measured

    @property
    def is_calm(self) -> bool:
        return self.began_at is None and self._of_all < ALARM

    @property
    def share(self) -> float:
        """The share of the attempts that the present episode has wasted."""
        return self._wastes / max(self.answers - self._answers_before + self._wastes, 1.0)

    def answered(self, seconds: float) -> None:
        self.latest += (seconds - self.latest) * FOLLOWS
        self._last = seconds
        self.answers += 1.0
        if self._of_all > 0.0:
            self._of_all -= 1.0
            self._of_others = max(self._of_others - 1.0, 0.0)
            self._in_a_row = 0.0

    def wasted(self, seconds: float, client: int, now: float) -> None:
        """Count an attempt that a backend had for `seconds`."""
        if seconds <= self.usual:  # the client was hasty, as with a search while the user types
            return
        if not self._of_all:
            self.patience, self._wastes, self._first_at = seconds, 0.0, now
            self._answers_before, self._latest_before = self.answers, self.latest
        self.patience += (seconds - self.patience) * LEARNS
        if not self._in_a_row:
            self._silent_since = now
        self.wasted_at = now
        self._wastes += 1.0
        self._in_a_row += 1.0
        self._of_all = min(self._of_all + 1.0, SCORE_MAX)
        if client != (self._limited or self._suspect):
            self._of_others = min(self._of_others + 1.0, SCORE_MAX)
        if not self._votes:
            self._suspect = client
        self._votes = min(self._votes + 1.0, ALARM) if client == self._suspect else self._votes - 1.0

    def look(self, now: float, usual: float, limited: int, rate: float = 0.0) -> Alarm | None:
        """Return the alarm, if there is one. `limited` is the client that has a limit of its own, or EVERYONE.
        `rate` is the number of responses per second before the waste.
        """
        self.usual, self._limited = usual, limited
        if self.began_at is not None and (not self._of_all or now > self.wasted_at + self.patience + IDLE):
            self.forget()
        if self.is_calm:
            return None
        if self.began_at is None:
            self.began_at, self._level = now, self.latest
        alarm = self._backlog(now, now - self.began_at, rate)
        if alarm is None or self._of_others >= ALARM:
            return alarm
        is_one = self._of_all >= ALARM and self._votes >= ALARM / 2 and not limited
        return Alarm(self._suspect, alarm.patience, alarm.latency, alarm.answered) if is_one else None

    def _backlog(self, now: float, age: float, rate: float) -> Alarm | None:
        latest, patience = self.latest, self.patience
        risen = self.usual + RISEN * (patience - self.usual)
        is_slow = latest > slow_from(self.usual, patience) or self._last > risen
        gap = (self._wastes - self._in_a_row) / (self.answers - self._answers_before + 1.0)
        has_ceased = is_slow and self._in_a_row >= max(CEASED * patience * rate, GAPS * gap)
        if self._in_a_row >= SCORE_MAX and (has_ceased or now > self._silent_since + OUTAGE * patience):
            return Alarm(EVERYONE, patience, max(latest, patience), 0.0)
        if self._in_a_row and not is_slow and now > self._silent_since + patience:
            self._resumes_until = now + 2 * patience  # clients that retry in a pause are no crowd
        is_crowd = self._wastes >= max(SCORE_MAX, CROWD * rate * max(now - self._first_at, patience))
        if is_crowd and SLOW * patience < latest <= patience and now >= self._resumes_until:
            return Alarm(EVERYONE, patience, patience, 0.0)
        if latest <= risen or (age == 0.0 and self._latest_before <= risen):
            self._quick_at, self._quick_answers = now, self.answers
        if not self._quick_at:
            if latest <= patience and age < patience:
                return Alarm(EVERYONE, patience, latest, 0.0)
        # The first responses after a pause or a sudden change are slow, and do not show the new level yet.
        elif now < self._quick_at + 2 * max(latest, patience) or self.answers < self._quick_answers + SETTLES:
            self._level = latest
        if latest <= GROWN * max(self._level, patience):
            return None
        return Alarm(EVERYONE, patience, latest, 1.0 - self.share)

    def forget(self) -> None:
        """End the episode."""
        self.began_at = None
        self._of_all = self._of_others = self._in_a_row = self._quick_at = self._level = 0.0
