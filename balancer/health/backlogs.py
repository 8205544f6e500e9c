"""Tells a backend with a backlog from a frozen one, while the checks of both time out. No I/O.

An overloaded backend also works for visitors who have left, and for other balancers. So we may see none of its answers
for a long time. Two things show such a backlog:

- The checks of the whole pool time out. A pause of all backends looks alike, but one that has frozen in it has answered
  nothing since.
- The backend has given many slow answers while its checks timed out. A freeze leaves only a few.

A new process has seen neither. So it assumes a backlog, because a wait costs less than a login, unless the last
process has ruled one out. A written `sticky.start_grace` replaces this guess.
"""

from collections.abc import Set
from math import inf

from balancer.health.eligibility import Use
from balancer.health.known_backend import KnownBackend

LONGEST_SILENCE = 60.0  # seconds; by default, a request waits no longer for its response
BACKLOG_MIN = 8  # requests
_EVIDENCE_WITHIN = 5.0  # seconds; a healthy backend takes about as long to turn unhealthy
_REPORT_DELAY = 2.0  # seconds; workers report their successes only once per second


class Backlogs:
    """Backends are identified by their slots."""

    def __init__(self) -> None:
        self._timing_out_since: dict[int, float] = {}
        self._timed_out_at: dict[int, float] = {}
        self._slow_answers: dict[int, int] = {}  # since the first of the present timeouts
        self._calm: set[int] = set()  # regular backends that pass their checks, without a recent timeout
        self._ruled_out: set[int] = set()  # they had no backlog when the last process stopped

    def keep_only(self, slots: Set[int]) -> None:
        self._timing_out_since = {slot: time for slot, time in self._timing_out_since.items() if slot in slots}
        self._timed_out_at = {slot: time for slot, time in self._timed_out_at.items() if slot in slots}
        self._slow_answers = {slot: count for slot, count in self._slow_answers.items() if slot in slots}
        self._calm &= slots
        self._ruled_out &= slots

    def rule_out(self, slot: int) -> None:
        self._ruled_out.add(slot)

    def is_calm(self, slot: int) -> bool:
        return slot in self._calm

    def answered_slowly(self, slot: int, count: int) -> None:
        if slot in self._timing_out_since:
            self._slow_answers[slot] = self._slow_answers.get(slot, 0) + count

    def checked(self, known: KnownBackend, now: float, *, passed: bool, unanswered: bool) -> None:
        slot = known.slot
        if unanswered:
            self._timing_out_since.setdefault(slot, now)
            self._timed_out_at[slot] = now
        else:
            self._timing_out_since.pop(slot, None)
            self._slow_answers.pop(slot, None)
        gets_traffic = not known.backup and known.use is not Use.BARRED
        if passed and gets_traffic and not self._has_timed_out_lately(slot, now):
            self._calm.add(slot)
        else:
            self._calm.discard(slot)

    def is_likely_at(self, known: KnownBackend, now: float, start_grace: float | None) -> bool:
        since = self._timing_out_since.get(known.slot)
        if since is None:
            return False
        has_unknown_past = not known.proven and not known.added  # this process may have started during an overload
        silent_since = max(since, known.answered_at)
        if start_grace is None:
            start_grace = _EVIDENCE_WITHIN if known.slot in self._ruled_out else LONGEST_SILENCE
        if has_unknown_past and now < silent_since + start_grace:
            return True
        # Such a process cannot know whether a backend that passes now has just timed out too.
        is_shared = self._has_another_timed_out(known.slot, now) and (has_unknown_past or not self._calm)
        if not is_shared:
            has_queue = self._slow_answers.get(known.slot, 0) >= BACKLOG_MIN
            return has_queue and now < known.answered_at + LONGEST_SILENCE
        has_answered = known.answered_at > since + _REPORT_DELAY
        return (has_answered or has_unknown_past) and now < silent_since + LONGEST_SILENCE

    def _has_another_timed_out(self, slot: int, now: float) -> bool:
        others = (other for other in self._timed_out_at if other != slot)
        return any(self._has_timed_out_lately(other, now) for other in others)

    def _has_timed_out_lately(self, slot: int, now: float) -> bool:
        return now < self._timed_out_at.get(slot, -inf) + LONGEST_SILENCE
