"""The verdict on a new version: do its attempts fail more often than those of the old one?

A step compares the attempts of the same period, so a trouble that hits both versions blames neither. A step without a
verdict passes its attempts on to the next. At 100 %, the old version has no traffic, and all its earlier attempts stand
in for it.
"""

from enum import StrEnum

from balancer.health.comparison import Results, chance_of

STEP_TIME = 30.0
STEP_TIMEOUT = 120.0  # above the default `timeouts.first_byte`, so that attempts that hang have failed by then
ENOUGH = 200  # attempts on each side; they tell 10 % of failures from 2 %
_MIN_GAP = 0.01
_MIN_ODDS_RATIO = 2.0
_PROOF = 0.0001  # the chance of a false alarm at one look; a deployment has hundreds of looks
_SUSPICION = 0.05


class Verdict(StrEnum):
    PASSED = "passed"
    WORSE = "worse"
    UNDECIDED = "undecided"


class Canary:
    """The evidence of one deployment. Before its start, the old version had the attempts `earlier`, and `in_flight`
    requests at once.
    """

    def __init__(
        self, earlier: Results, in_flight: int = 0, step_time: float = STEP_TIME, step_timeout: float = STEP_TIMEOUT
    ) -> None:
        self.new, self.old = Results(), Results()
        self._usual_in_flight = in_flight
        self._all_old = earlier
        self._step_time = step_time
        self._step_timeout = max(step_time, step_timeout)

    def begin_step(self, percent: int) -> None:
        if self._passes():
            self.new, self.old = Results(), Results()
        if percent == 100:
            self.old = Results(self._all_old.requests, self._all_old.failures)

    def add(self, new: Results, old: Results) -> None:
        self.new.add(new.requests, new.failures)
        self.old.add(old.requests, old.failures)
        self._all_old.add(old.requests, old.failures)

    def verdict(self, elapsed: float, *, is_out: bool = False, waiting: int = 0) -> Verdict | None:
        """Return None while the step goes on. `waiting` requests are in flight at the new backends.

        `is_out` means that one of them is ejected or unhealthy. That decides, because no more evidence will come.
        """
        # Long polls fail early and succeed late. So until the timeout, those that still wait count as successes.
        pending = waiting if elapsed < self._step_timeout else 0
        if is_out or _is_worse(Results(self.new.requests + pending, self.new.failures), self.old, _PROOF):
            return Verdict.WORSE
        if elapsed >= self._step_time and self._passes():
            return Verdict.PASSED
        if elapsed < self._step_timeout:
            return None
        never_answered = self.new.requests == self.new.failures
        lost = self.new.failures + max(waiting - self._usual_in_flight, 0)
        hangs = never_answered and _is_worse(Results(lost, lost), self.old, _PROOF)
        return Verdict.WORSE if hangs else Verdict.UNDECIDED

    def _passes(self) -> bool:
        return min(self.new.requests, self.old.requests) >= ENOUGH and not _is_worse(self.new, self.old, _SUSPICION)


def _is_worse(new: Results, old: Results, chance: float) -> bool:
    if not new.requests or not old.requests:
        return False
    # A stream counts when it begins and may fail much later, so a period can have more failures than attempts.
    new, old = (Results(max(each.requests, each.failures), each.failures) for each in (new, old))
    if new.rate < old.rate + _MIN_GAP or new.rate * (1 - old.rate) < _MIN_ODDS_RATIO * old.rate * (1 - new.rate):
        return False
    return chance_of(new.failures, new.requests, old.failures, old.requests) <= chance
