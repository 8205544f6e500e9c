"""Ends a problem about failed requests together with its cause. No I/O.

The counts of the last minute outlast an outage. Without this module, they would appear as a new problem after each
repair, with a remedy for a backend that works.

Invariant: a problem is left out only if another problem has explained it, and no such failure has occurred since.
"""

from collections.abc import Iterator, Sequence

from balancer.admin.kept_requests import KeptRequests
from balancer.admin.problems import kinds
from balancer.admin.problems.causes import Symptom, symptom_of
from balancer.admin.problems.current import error_of
from balancer.admin.problems.effects import ATTEMPTS_FAIL, BACKEND_FAILS, POOL_FAILS
from balancer.admin.problems.kinds import Problem

# A backend that fails only most requests loses its own problem with each success. Its failed requests must stay listed.
QUIET = 3.0  # seconds
_CAUSES = BACKEND_FAILS | POOL_FAILS | {kinds.BACKEND_HANGS.name, kinds.BACKEND_RESTS.name}
_PER_TURN = 500  # after this many requests (about 3 ms), other tasks can run

type _Key = tuple[str | None, Symptom]  # a pool, and how its requests fail


class Aftermath:
    def __init__(self, kept: KeptRequests) -> None:
        self._kept = kept
        self._ended: dict[_Key, float | None] = {}  # when the cause was first missing; None while it lasts

    def drop(self, found: Sequence[Problem], folded: list[Problem], now: float) -> Iterator[None]:
        """Remove the problems whose cause has ended from `folded`. `found` has the problems before they were folded.
        `now` is Unix time. Yields often, so that the event loop can run.
        """
        explained = {(each.pool, each.text) for cause in folded if cause.kind in _CAUSES for each in cause.effects}
        ended: dict[_Key, float | None] = {}
        for problem in found:
            if problem.kind in ATTEMPTS_FAIL:
                key = _key(problem)
                if (problem.pool, problem.text) in explained:
                    ended[key] = None
                elif key in self._ended:
                    ended.setdefault(key, self._ended[key] or now)
        self._ended = ended
        if not any(ended.values()):
            return
        latest: dict[_Key, float] = {}
        yield from self._find_latest(latest)
        over = {key for key, at in ended.items() if at and key in latest and latest[key] <= min(at, now - QUIET)}
        folded[:] = [each for each in folded if each.kind not in ATTEMPTS_FAIL or _key(each) not in over]

    def _find_latest(self, into: dict[_Key, float]) -> Iterator[None]:
        """Set the time of the latest failure of each kind."""
        for place, record in enumerate(self._kept.latest(), start=1):
            began = record.time.timestamp()
            failures = [((record.pool, symptom_of(record.reason)), record.duration_ms)]
            failures += [
                ((one.pool, symptom_of(error_of(one)[1])), one.at_ms + one.duration_ms) for one in record.attempts
            ]
            for key, after_ms in failures:
                into[key] = max(into.get(key, 0.0), began + after_ms / 1000)
            if place % _PER_TURN == 0:
                yield


def _key(problem: Problem) -> _Key:
    return problem.pool, symptom_of(problem.reason)
