"""When a block must end at each balancer, by the true time. It imports no rule of the product.

A balancer knows the end exactly if it was connected at the decision, or later together with one that knows it. After a
reboot it depends on its own clock, and for a decision that it has missed, on the decider's. It is not judged while such
a clock misleads it.
"""

from dataclasses import dataclass
from math import nan

from tests.simulation.decisions.oracle import Fact, View

_MARGIN = 10.0  # seconds around an end in which both answers are right


@dataclass(frozen=True)
class _Date:
    """It is right while the balancer's clock has this `error`."""

    error: float
    is_own: bool = True


class Durations:
    def __init__(self, views: dict[str, View]) -> None:
        self.errors: dict[str, float] = {}  # of each wall clock
        self._views = views
        self._ends: dict[Fact, tuple[float, _Date]] = {}
        self._known: dict[str, dict[Fact, _Date | None]] = {}  # None if the balancer is exact

    def install(self, name: str, error: float) -> None:
        self.errors[name], self._known[name] = error, {}

    def decide(self, fact: Fact, end: float, at: str, witnesses: set[str]) -> None:
        self._ends[fact] = end, _Date(self.errors[at], is_own=False)
        for name in witnesses:
            self._known[name][fact] = None

    def reboot(self, name: str) -> None:
        """Call this before the clock of the new boot is set."""
        known = self._known[name]
        for fact, date in known.items():
            if date is None:
                known[fact] = _Date(self.errors[name])
            elif self._is_misled(name, fact):
                known[fact] = _Date(nan, date.is_own)

    def exchange(self, connected: set[str]) -> None:
        for fact, (_, date) in self._ends.items():
            holders = [name for name, view in self._views.items() if fact in view.record]
            for name in holders:
                self._known[name].setdefault(fact, date)
                if not fact.is_shared and self._is_misled(name, fact):
                    self._known[name][fact] = _Date(nan)  # it may have dropped the decision
            if fact.is_shared:
                self._tell(fact, [name for name in holders if name in connected])

    def _tell(self, fact: Fact, names: list[str]) -> None:
        dates = {name: self._known[name][fact] for name in names}
        tellers = [name for name, date in dates.items() if date is not None and date.is_own]
        is_misleading = any(self._is_misled(name, fact) for name in tellers)
        for name, date in dates.items():
            if date is None or None in dates.values():
                self._known[name][fact] = None
            elif tellers and not date.is_own:
                self._known[name][fact] = _Date(nan if is_misleading else self.errors[name])

    def _is_misled(self, name: str, fact: Fact) -> bool:
        date = self._known[name][fact]
        return date is not None and date.error != self.errors[name]

    def over(self, now: float) -> set[Fact]:
        return {fact for fact, (end, _) in self._ends.items() if now >= end}

    def is_blocked(self, name: str, now: float) -> bool | None:
        """None if it cannot be judged. When a local block ends, the cluster's earlier one applies again."""
        for fact in reversed([each for each in self._views[name].record if each.kind == "block"]):
            if not fact.value:
                return False
            left = self._ends[fact][0] - now
            if self._is_misled(name, fact) or abs(left) < _MARGIN:
                return None
            if left > 0 or fact.is_shared:
                return left > 0
        return False
