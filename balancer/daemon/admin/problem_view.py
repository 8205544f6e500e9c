"""The list of problems as operators get it: with evidence and beginnings, folded, and as metrics.

Invariant: the status, the overview and the metrics all get their problems from `ProblemView.listed`.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain

from balancer.admin.kept_requests import KeptRequests
from balancer.admin.problems import current as problems
from balancer.admin.problems.aftermath import Aftermath
from balancer.admin.problems.effects import POOL_FAILS, REQUESTS_FAIL, Links, fold
from balancer.admin.problems.failing_requests import NO_POOL
from balancer.admin.problems.kinds import Effect, Problem
from balancer.admin.problems.onsets import Onsets
from balancer.admin.problems.wording import LAST_ERROR
from balancer.admin.status import PoolStatus
from balancer.clock import monotonic, wall
from balancer.config.model import Config
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import SECONDS
from balancer.transport.scheduling.containment import contained
from balancer.transport.scheduling.turns import in_turns

# Without readers, the problems are looked for once per period and this many examined backends (1 % of a core).
BACKENDS_PER_PERIOD = 3000
_PER_TURN = 500  # after this many problems or metric series (about 3 ms), other tasks can run


class ProblemView:
    """`of_others` gets the problems of this balancer, and returns those of the other balancers."""

    def __init__(
        self,
        counted: Aggregate,
        kept: KeptRequests,
        of_others: Callable[[Sequence[Problem]], Iterable[Problem]] | None = None,
    ) -> None:
        self.onsets = Onsets()
        self.latest: Sequence[Problem] = ()  # the last result of `listed`
        self._of_others = of_others
        self._counted = counted
        self._kept = kept
        self._aftermath = Aftermath(kept)
        self._logins: Mapping[str, Sequence[str]] = {}
        self._series: set[tuple[str, tuple[str, ...]]] = set()
        self._due = 0.0

    def configure(self, config: Config) -> None:
        shared = [*{pool for each in config.listeners if each.forward_auth for pool in each.forward_auth.pools}]
        self._logins = {}
        for route in config.routes:
            inherited = [] if "forward_auth" in route.lifted else shared
            own = route.forward_auth
            if own is not None or inherited:
                self._logins[route.name] = inherited if own is None else [*dict.fromkeys((*inherited, *own.pools))]

    def is_due(self) -> bool:
        """Whether `listed` should be called now, so that problems get their `since` although no program asks."""
        return monotonic() >= self._due

    async def listed(self, own: Sequence[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
        """Return one problem for each cause. `own` are the problems that do not follow from `pools`."""
        self._due = monotonic() + SECONDS * (sum(len(pool.backends) for pool in pools) // BACKENDS_PER_PERIOD)
        found: list[Problem] = []
        folded: list[Problem] = []
        links = Links({}, self._logins)
        steps = (
            problems.find(own, pools, found, links.addresses),
            self._add_evidence(found),
            self._add_others(found),
            self.onsets.stamp(found, wall()),
            fold(found, links, folded),
            self._aftermath.drop(found, folded, wall()),
        )
        with contained("problems"):
            await in_turns(chain(*steps))
            self.latest = folded
            return folded
        self.latest = found or own  # unfolded problems are better than none
        return [*self.latest]

    def _add_others(self, found: list[Problem]) -> Iterator[None]:
        if self._of_others is not None and (others := [*self._of_others(found)]):
            found += others
            found.sort(key=problems.rank_of)
            yield

    def _add_evidence(self, found: list[Problem]) -> Iterator[None]:
        """Add the exact error of the latest failed attempt to each problem that has the same place and reason."""
        if not any(problem.reason and problem.pool for problem in found):
            return
        errors: dict[tuple[str | None, str | None, str], str] = {}
        for place, attempt in enumerate(self._kept.latest_attempts(), start=1):
            error, reason = problems.error_of(attempt)
            if error:
                errors[attempt.pool, attempt.backend, reason] = error
                errors[attempt.pool, None, reason] = f"{error} (at {attempt.backend})"
            if place % _PER_TURN == 0:
                yield
        for place, problem in enumerate(found):
            known = errors.get((problem.pool, problem.backend, problem.reason))
            if known and problem.kind not in POOL_FAILS:  # a pool gets the evidence of the backend that it quotes
                found[place] = problem.with_details(LAST_ERROR + known)
            if (place + 1) % _PER_TURN == 0:
                yield

    async def set_metrics(self, listed: Sequence[Problem]) -> None:
        """Set the gauges of these problems, and remove those of all others. Only one call may run at a time."""
        counts = Counter[tuple[str, tuple[str, ...]]]()
        for place, (problem, part) in enumerate(((one, part) for one in listed for part in one.parts), start=1):
            family = metrics.PROBLEM_EFFECTS if isinstance(part, Effect) else metrics.PROBLEMS
            pool = part.pool or (NO_POOL if part.kind in REQUESTS_FAIL else "")  # as in the metrics of requests
            names = (part.listener or "", part.route or "", pool, part.backend or "")
            counts[family, (part.kind, problem.subject if part is problem else problem.kind, *names)] += 1
            if place % _PER_TURN == 0:
                await asyncio.sleep(0)
        ended = self._series - counts.keys()
        self._series |= counts.keys()
        for place, series in enumerate((*counts, *ended), start=1):
            if series in ended:
                self._counted.remove(*series)
                self._series.remove(series)
            else:
                self._counted.set(*series, counts[series])
            if place % _PER_TURN == 0:
                await asyncio.sleep(0)
