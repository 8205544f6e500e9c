"""The results of one scenario with one proxy. They are a row of the table."""

import math
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from loadtest.resilience.steady.load import Result, Size
from tests.support.origins.faulty_origin import Journal

MOST_ATTEMPTS = 1.45  # per request, when all backends fail half of the time: the budget, and as many that succeed


@dataclass(slots=True)
class Row:
    """All results. `marks`: the times of events, which can be compared with those of the results."""

    scenario: str
    proxy: str
    size: Size
    results: list[Result] = field(default_factory=list)
    journal: Journal = field(default_factory=Journal)
    marks: dict[str, float] = field(default_factory=dict)
    cut_ports: set[int] = field(default_factory=set)  # of clients whose connection a killed worker had

    def failed(self, method: str) -> int:
        """How many requests of this method did not get the right answer as a whole."""
        return sum(result.failed and result.request.method == method for result in self.results)

    @property
    def failures(self) -> list[Result]:
        """The results of requests that failed."""
        return [result for result in self.results if result.failed]

    @property
    def kinds(self) -> Counter[str]:
        """How many results of each kind."""
        return Counter(result.kind for result in self.results)

    @property
    def duplicates(self) -> int:
        """How many POST requests the backends processed again."""
        return self.journal.duplicates

    @property
    def attempts(self) -> float:
        """Requests that reached a backend, for each request of a client. Attempts without a connection do not count."""
        return self.journal.requests / len(self.results)

    def latency(self, share: float) -> float:
        """This percentile of the latency of right answers, in seconds, or NaN if there is none."""
        return percentile((result.seconds for result in self.results if not result.failed), share)

    def between(self, start: str, end: str, after: float = 0.0) -> list[Result]:
        """Results of requests that were sent from `after` seconds after the mark `start` to the mark `end`."""
        first, last = self.marks[start] + after, self.marks[end]
        return [result for result in self.results if first <= result.sent < last]


def percentile(values: Iterable[float], share: float) -> float:
    """The smallest value that is not exceeded by at least this share (0 to 1) of the values. NaN without values."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)] if ordered else math.nan


type Bound = Callable[[Row], list[str]]
"""What is wrong with a row, in words; empty = nothing."""
