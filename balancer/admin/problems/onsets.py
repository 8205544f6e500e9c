"""Remembers when each current problem began. No I/O.

Invariant: the `since` of a problem does not change while the problem lasts, even if its kind or its figures change.
Only current problems are remembered, so a problem that returns has a new `since`.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from balancer.admin.problems.causes import Symptom, symptom_of
from balancer.admin.problems.effects import BACKEND_FAILS, POOL_FAILS, REQUESTS_FAIL
from balancer.admin.problems.kinds import CUT_OFF, NO_MAJORITY, OF_OTHERS, Problem
from balancer.admin.status import time_text

# After an upgrade, the counts of the last minute begin at 0. So a problem may need this many seconds to be found again.
INHERITED_FOR = 60.0
_PER_TURN = 500  # after this many problems (about 3 ms), other tasks can run
_FIGURE = re.compile(r"\d[\d,.]*")


class Onsets:
    """`current` has the `since` of each problem, by a key that identifies the problem. `problems` has them all,
    also those that others explain.
    """

    def __init__(self) -> None:
        self.current: dict[str, str] = {}
        self.problems: Sequence[Problem] = ()
        self._inherited: Mapping[str, str] = {}
        self._inherited_until = 0.0

    def inherit(self, onsets: Mapping[str, str], now: float) -> None:
        """Take over a part of `current` from the previous supervisor. `now` is in Unix time."""
        self._inherited, self._inherited_until = {**self._inherited, **onsets}, now + INHERITED_FOR

    def stamp(self, problems: list[Problem], now: float) -> Iterator[None]:
        """Set `since` in all `problems`, and forget all others. Yields often, so that the event loop can run."""
        if now > self._inherited_until:
            self._inherited = {}
        found: dict[str, str] = {}
        now_text = time_text(now)
        for place, (key, problem) in enumerate(keyed(problems)):
            found[key] = self._inherited.get(key) or self.current.get(key) or problem.since or now_text
            problems[place] = replace(problem, since=found[key])
            if (place + 1) % _PER_TURN == 0:
                yield
        self.current = found
        self.problems = problems
        self._inherited = {key: since for key, since in self._inherited.items() if key not in found}


def keyed(problems: Iterable[Problem]) -> Iterator[tuple[str, Problem]]:
    """Yield each problem with its key in `Onsets.current`."""
    seen = Counter[str]()
    for problem in problems:
        key = _key(problem)
        seen[key] += 1
        yield f"{key}\n{seen[key]}", problem


def _key(problem: Problem) -> str:
    """Return what stays the same while a problem lasts."""
    kind, pool = problem.kind, problem.pool or ""
    if kind in BACKEND_FAILS:
        return f"backend\n{pool}\n{problem.backend}"
    if kind in POOL_FAILS:
        return f"pool\n{pool}"
    if kind in REQUESTS_FAIL:  # such a problem names the route or the backend only while these stand out
        symptom = symptom_of(problem.reason)
        return (
            f"requests\n{pool or problem.route}\n{symptom if symptom in (Symptom.ERROR_STATUS, Symptom.LOGIN) else ''}"
        )
    if pool:
        return f"{kind}\n{pool}\n{problem.backend if kind.startswith('backend_') else ''}"
    if kind in OF_OTHERS:
        return "\n".join((kind, *problem.balancers))
    if kind == CUT_OFF.name:  # a balancer often loses its lease before it knows the reason
        return NO_MAJORITY.name
    if problem.subject in ("cluster", "configuration", "workers"):
        return kind
    return f"{kind}\n{problem.listener}\n{problem.route}\n{problem.reason or _FIGURE.sub('', problem.text)}"
