"""Tells a backend with a backlog from a frozen one, while the checks of both time out. No I/O.

An overloaded backend also works for visitors who have left, and for other balancers. So we may see none of its answers
for a long time. But unlike a frozen one, it has answered requests after its checks began to time out.
"""

from collections.abc import Set

from balancer.health.known_backend import KnownBackend

LONGEST_SILENCE = 60.0  # seconds; by default, a request waits no longer for its response
_REPORT_DELAY = 2.0  # seconds; workers report their successes only once per second


class Backlogs:
    def __init__(self) -> None:
        self._timing_out_since: dict[int, float] = {}  # by slot

    def keep_only(self, slots: Set[int]) -> None:
        self._timing_out_since = {slot: time for slot, time in self._timing_out_since.items() if slot in slots}

    def checked(self, slot: int, now: float, *, unanswered: bool) -> None:
        if unanswered:
            self._timing_out_since.setdefault(slot, now)
        else:
            self._timing_out_since.pop(slot, None)

    def is_likely_at(self, known: KnownBackend, now: float) -> bool:
        since = self._timing_out_since.get(known.slot)
        if since is None:
            return False
        has_answered = known.answered_at > since + _REPORT_DELAY
        has_unknown_past = not known.proven and not known.added  # this process may have started during an overload
        return (has_answered or has_unknown_past) and now < max(since, known.answered_at) + LONGEST_SILENCE
