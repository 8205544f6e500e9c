"""Compares the balancer with the best peer in one row of results."""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean, geometric_mean

from loadtest.benchmarks.records import Row
from loadtest.harness.statistics import Estimate, mean, ratio

BETTER, EQUAL, WORSE, UNDECIDED = "better", "equal", "worse", "undecided"
ROUNDS_MIN = 3
RATIO_MARGIN = 0.03  # two processes of one program differ by so much
EQUAL_FROM, EQUAL_TO = 0.8, 1.25  # the customary bounds of a test for equivalence


@dataclass(frozen=True, slots=True)
class Measure:
    """The meaning of a row. With a `margin`, differences decide if they exceed it. Without one, ratios decide."""

    title: str
    unit: str
    margin: float | None = None
    more_is_better: bool = False


@dataclass(frozen=True, slots=True)
class Comparison:
    """`ours` and `peers` name contestants of `row`. Only values of the same round are compared."""

    measure: Measure
    row: Row
    ours: str
    peers: Sequence[str]

    @property
    def best_peer(self) -> str:
        """The peer with the best average."""
        return (max if self.measure.more_is_better else min)(self.peers, key=self.average)

    def average(self, contestant: str) -> float:
        """The mean that `ratio` and `verdict` use, so that a reader can check them against the values."""
        values = self.row[contestant]
        if self.measure.margin is None and min(values) > 0:
            return geometric_mean(values)
        return fmean(values)

    def ratio(self) -> Estimate:
        """The balancer divided by the best peer."""
        return ratio(self.row[self.ours], self.row[self.best_peer])

    @property
    def is_noise(self) -> bool:
        """No proxy can add a negative time. If one seems to, the machine varied more than the figure."""
        return any(value < 0 for values in self.row.values() for value in values)

    def verdict(self) -> str:
        """A winner needs a 95 % interval without a tie, and a difference above the margin. EQUAL needs proof too."""
        ours, theirs, margin = self.row[self.ours], self.row[self.best_peer], self.measure.margin
        if len(ours) < ROUNDS_MIN or self.is_noise:
            return UNDECIDED
        if margin is None:
            found, tie, margin = self.ratio(), 1.0, RATIO_MARGIN
            lowest, highest = EQUAL_FROM, EQUAL_TO
        else:
            found, tie = mean([one - other for one, other in zip(ours, theirs, strict=True)]), 0.0
            # A round without failures has no ratio, so the same bounds are written as differences.
            peer = mean(theirs).value
            lowest, highest = (EQUAL_FROM - 1) * peer, (EQUAL_TO - 1) * peer
        if not found.low <= tie <= found.high and abs(found.value - tie) > margin:
            return BETTER if (found.value > tie) == self.measure.more_is_better else WORSE
        return EQUAL if lowest <= found.low and found.high <= highest else UNDECIDED


def number(value: float) -> str:
    """Three significant digits, but at most three decimals, and all digits before the point."""
    decimals = sum(abs(value) < limit for limit in (100, 10, 1))
    text = f"{value:,.{decimals}f}"
    return text.rstrip("0").rstrip(".") if decimals else text
