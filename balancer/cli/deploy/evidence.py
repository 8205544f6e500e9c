"""What `balancer deploy` has seen of one pool's two versions, at all its balancers. `canary` has the rules."""

from collections import Counter
from collections.abc import Sequence
from sys import maxsize

from balancer.admin.deployments import Progress
from balancer.admin.status import BackendStatus
from balancer.cli.deploy.target import Target
from balancer.cli.pool_lines import failures, milliseconds
from balancer.health.canary import FEWEST, Canary, Verdict
from balancer.health.comparison import Results

VERDICTS = {
    Verdict.PASSED: "passed",
    Verdict.WORSE: "the new backends are worse",
    Verdict.UNDECIDED: "too little traffic for a verdict",
}


class Evidence:
    def __init__(self, targets: Sequence[Target], step_time: float, step_timeout: float) -> None:
        self.pool = targets[0].pool
        self.verdict: Verdict | None = None
        self._targets = targets
        self._is_http = targets[0].seen.is_http
        self._before = [target.seen for target in targets]
        self._attempts: Counter[str] = Counter()  # of the present step, by version
        self._waiting = 0
        old = [each for target in targets for each in target.others]
        self._new_ms: float | None = None
        self._old_ms = _median_ms(old)
        earlier = Results()
        for lately in (each.last_minute for each in old):
            earlier.add(lately.requests, lately.errors + (lately.unanswered if self._is_http else 0))
        rate = sum(each.last_minute.per_second for each in old)
        self.is_expected = earlier.requests >= FEWEST and rate * step_timeout >= 1  # a verdict may come in time
        is_slow = (self._old_ms or 0) / 1000 > step_timeout / 2  # then any number of waiting requests is usual
        in_flight = maxsize if is_slow else sum(each.in_flight for each in old)
        self._canary = Canary(earlier, in_flight, step_time, step_timeout, rejected=sum(each.rejected for each in old))

    def begin_step(self, percent: int) -> None:
        self._canary.begin_step(percent)
        self._attempts.clear()

    def judge(self, elapsed: float) -> None:
        """Add what the targets have seen since the last call, and set `verdict`."""
        now = [target.seen for target in self._targets]
        for before, seen in zip(self._before, now, strict=True):
            self._add(before, seen)
        self._before = now
        new = [each for target in self._targets for each in target.new]
        self._new_ms = _median_ms(new) or self._new_ms
        self._old_ms = _median_ms([each for target in self._targets for each in target.others]) or self._old_ms
        self._waiting = sum(each.in_flight for each in new) if self._is_http else 0
        self.verdict = self._canary.verdict(elapsed, is_out=any(seen.failed for seen in now), waiting=self._waiting)

    def _add(self, before: Progress, seen: Progress) -> None:
        new = _attempts_between(before, seen, seen.new)
        old = _attempts_between(before, seen, seen.old + seen.kept)
        self._canary.add(new, old)
        self._attempts.update(new=new.requests, old=old.requests)
        for (route, version, result), count in (_results(seen) - _results(before)).items():
            self._canary.routes.add(route, version, result, count)

    @property
    def share(self) -> float:
        return round(100 * self._attempts["new"] / max(self._attempts.total(), 1), 1)

    def reason(self) -> str:
        assert self.verdict is not None, "a step without a verdict goes on"
        failed = "; ".join(f"{name}: {why}" for seen in self._before for name, why in seen.failed.items())
        return failed or self._canary.finding or VERDICTS[self.verdict]

    def counts(self) -> dict[str, object]:
        sides = {"new": (self._canary.new, self._new_ms), "old": (self._canary.old, self._old_ms)}
        return {
            version: {"attempts": each.requests, "failed": each.failures, "median_ms": median}
            for version, (each, median) in sides.items()
        }

    def __str__(self) -> str:
        text = f"failed first attempts: new {_failed(self._canary.new)}, old {_failed(self._canary.old)}"
        text += f"; median time: new {milliseconds(self._new_ms)}, old {milliseconds(self._old_ms)}"
        return f"{text}; {self._waiting:,} in flight at the new backends" if self._waiting else text


def _attempts_between(before: Progress, after: Progress, names: Sequence[str]) -> Results:
    attempts = Results()
    for name in names:
        first, last = (Results(*each.first_attempts.get(name, (0, 0))) for each in (before, after))
        if last.requests >= first.requests:  # otherwise the daemon has restarted
            attempts.add(last.requests - first.requests, max(last.failures - first.failures, 0))
    return attempts


def _results(seen: Progress) -> Counter[tuple[str, str, str]]:
    return Counter({(route, version, result): count for route, version, result, count in seen.results})


def _median_ms(backends: Sequence[BackendStatus]) -> float | None:
    """That of the slowest backend, in the last minute."""
    medians = (each.last_minute.latency.p50_ms for each in backends)
    return max((median for median in medians if median is not None), default=None)


def _failed(attempts: Results) -> str:
    return f"{failures(attempts.failures, attempts.requests)} of {attempts.requests:,}"
