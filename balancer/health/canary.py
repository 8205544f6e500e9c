"""The verdict on a new version: do its attempts fail more often than those of the old one?

A step compares the attempts of the same period, so a trouble that hits both versions blames neither. A step without a
verdict passes its attempts on to the next. At 100 %, the old version has no traffic, and all its earlier attempts stand
in for it. `Routes` finds what these totals hide.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from enum import StrEnum

from balancer.health.comparison import Results, chance_of

STEP_TIME = 30.0
STEP_TIMEOUT = 120.0  # above the default `timeouts.first_byte`, so that attempts that hang have failed by then
ENOUGH = 200  # attempts on each side; they tell 10 % of failures from 2 %
FEWEST = 3  # attempts of the old version; with fewer, chance explains any difference
_MIN_GAP = 0.01
_MIN_ODDS_RATIO = 2.0
_PROOF = 0.0001  # the chance of a false alarm at one look; a deployment has hundreds of looks
_SUSPICION = 0.05
_AT_TIMEOUT = 0.002  # there is only one such look in a step
# As in the problems `error_responses` and `backend_rejects`.
_FAILS_SHARE = 0.5
_REJECTS_SHARE = 0.9
_REJECTS_REQUESTS = 20
_WITHOUT_OLD = 10  # failures of a route that the old version has not served meanwhile


class Verdict(StrEnum):
    PASSED = "passed"
    WORSE = "worse"
    UNDECIDED = "undecided"


class Routes:
    """The results of both versions by route, during the whole deployment. `earlier` has the old version's 4xx.

    `before` has its attempts and failures if all traffic has moved at once, so that no route has both versions.
    """

    def __init__(self, earlier: Results) -> None:
        self.before: Results | None = None
        self._earlier = earlier
        self._new: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._old: defaultdict[str, Counter[str]] = defaultdict(Counter)

    def add(self, route: str, version: str, result: str, count: int) -> None:
        (self._new if version == "new" else self._old)[route][result] += count

    def finding(self, chance: float, pending: int = 0) -> str:
        """Describe what is broken only in the new version, or return "". `pending` requests count as served."""
        for text, new, old, share in self._comparisons():
            if _is_broken(Results(new.requests + pending, new.failures), old, share, chance):
                return f"{text}: new {new.failures:,} of {new.requests:,}, old {old.failures:,} of {old.requests:,}"
        return ""

    def _comparisons(self) -> Iterator[tuple[str, Results, Results, float]]:
        for route, new in self._new.items():
            old = self._old[route]
            yield f"route {route} fails", _share(new, "failed"), self._old_failures(new, old), _FAILS_SHARE
            yield f"route {route} lacks pages (404)", _share(new, "missing_page"), _share(old), _FAILS_SHARE
        new = sum(self._new.values(), Counter())
        old = sum(self._old.values(), Counter())
        # A good version also lacks the files of earlier pages, so a few of them say nothing.
        kinds = ("rejected", "missing_file") if new.total() >= _REJECTS_REQUESTS else ("rejected",)
        usual = _share(old, "rejected") if old else self._earlier
        yield "requests are rejected with 4xx", _share(new, *kinds), usual, _REJECTS_SHARE

    def _old_failures(self, new: Counter[str], old: Counter[str]) -> Results:
        """Without counts, assume that the route had the same share of the traffic, and all the failures."""
        if old or self.before is None or new["failed"] < _WITHOUT_OLD:
            return _share(old, "failed")
        requests = self.before.requests * new.total() // sum(each.total() for each in self._new.values())
        return Results(requests, min(self.before.failures, requests))


class Canary:
    """The evidence of one deployment. Before its start, the old version had the attempts `earlier`, and `in_flight`
    requests at once. It had `rejected` some with 4xx. `finding` explains a verdict that the totals do not show.
    """

    def __init__(
        self,
        earlier: Results,
        in_flight: int = 0,
        step_time: float = STEP_TIME,
        step_timeout: float = STEP_TIMEOUT,
        *,
        rejected: int = 0,
    ) -> None:
        self.new, self.old = Results(), Results()
        self.routes = Routes(Results(earlier.requests, rejected))
        self.finding = ""
        self._steps = 0
        self._is_last = False
        self._usual_in_flight = in_flight
        self._all_old = Results(earlier.requests - rejected, earlier.failures)
        self._step_time = step_time
        self._step_timeout = max(step_time, step_timeout)

    def begin_step(self, percent: int) -> None:
        if self._passes():
            self.new, self.old = Results(), Results()
        self._is_last = percent == 100
        if self._is_last and not self._steps:
            self.routes.before = Results(self._all_old.requests, self._all_old.failures)
        self._steps += 1
        if self._is_last:
            self.old = Results(self._all_old.requests, self._all_old.failures)

    def add(self, new: Results, old: Results) -> None:
        self.new.add(new.requests, new.failures)
        self.old.add(old.requests, old.failures)
        self._all_old.add(old.requests, old.failures)

    def verdict(self, elapsed: float, *, is_out: bool = False, waiting: int = 0) -> Verdict | None:
        """Return None while the step goes on. `waiting` requests are in flight at the new backends.

        `is_out` means that one of them is ejected or unhealthy. That decides, because no more evidence will come.
        """
        # Long polls fail early and succeed late. So those that wait count as successes; in the end, as many as usual.
        pending = waiting if elapsed < self._step_timeout else min(waiting, self._usual_in_flight)
        new = Results(self.new.requests + pending, self.new.failures)
        self.finding = self.routes.finding(_PROOF if elapsed < self._step_timeout else _SUSPICION, pending)
        if is_out or self.finding or _is_worse(new, self.old, _PROOF):
            return Verdict.WORSE
        if elapsed >= self._step_time and self._passes() and not self.routes.finding(_SUSPICION):
            return Verdict.PASSED
        if elapsed < self._step_timeout:
            return None
        never_answered = self.new.requests == self.new.failures
        lost = self.new.failures + max(waiting - self._usual_in_flight, 0)
        hangs = never_answered and _is_worse(Results(lost, lost), self.old, _AT_TIMEOUT)
        return Verdict.WORSE if hangs or self._is_suspicious(new) else Verdict.UNDECIDED

    def _is_suspicious(self, new: Results) -> bool:
        if self._is_last and 0 < new.requests <= new.failures and not self.old.failures:
            return True  # the new version has never worked, and no later step can show more
        return _is_worse(new, self.old, _AT_TIMEOUT) or _is_broken(new, self.old, _FAILS_SHARE, _SUSPICION)

    def _passes(self) -> bool:
        return min(self.new.requests, self.old.requests) >= ENOUGH and not _is_worse(self.new, self.old, _SUSPICION)


def _share(counts: Counter[str], *results: str) -> Results:
    return Results(counts.total(), sum(counts[result] for result in results))


def _is_broken(new: Results, old: Results, share: float, chance: float) -> bool:
    return new.failures >= max(2, share * new.requests) and _is_worse(new, old, chance)


def _is_worse(new: Results, old: Results, chance: float) -> bool:
    if not new.requests or not old.requests:
        return False
    # A stream counts when it begins and may fail much later, so a period can have more failures than attempts.
    new, old = (Results(max(each.requests, each.failures), each.failures) for each in (new, old))
    if new.rate < old.rate + _MIN_GAP or new.rate * (1 - old.rate) < _MIN_ODDS_RATIO * old.rate * (1 - new.rate):
        return False
    # Rounded, because 3 of 3 against 0 of 3 has exactly the chance of a suspicion.
    return round(chance_of(new.failures, new.requests, old.failures, old.requests), 9) <= chance
