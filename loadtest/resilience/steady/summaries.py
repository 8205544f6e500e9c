"""The figures of a row, for the table and for the comparison of two proxies."""

from collections import Counter
from dataclasses import dataclass, field

from loadtest.resilience.steady.bounds import return_seen, time_to_error
from loadtest.resilience.steady.load import OK
from loadtest.resilience.steady.rows import MOST_ATTEMPTS, Row
from loadtest.resilience.steady.run import problems
from loadtest.resilience.steady.scenarios import Scenario


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """Lower figures are better. Latencies are those of right answers, in seconds, or NaN if there were none.

    `told`: the latency of answers while all backends were down (p99). `seen`: the time from their return to the first
    right answer. Both are None in other scenarios.
    """

    failed_gets: int
    failed_posts: int
    duplicates: int
    attempts: float
    p50: float
    p99: float
    longest: float
    failures: Counter[str] = field(default_factory=Counter)
    told: float | None = None
    seen: float | None = None
    problems: tuple[str, ...] = ()

    @property
    def failed(self) -> int:
        """The number of failed requests of all methods."""
        return self.failed_gets + self.failed_posts

    @property
    def attempts_beyond(self) -> float:
        """How much the attempts per request exceed their limit."""
        return max(0.0, self.attempts - MOST_ATTEMPTS)


def summarise(scenario: Scenario, row: Row) -> Summary:
    """The figures of a row. After this, the many results of the row are not needed any more."""
    returned = "returned" in row.marks
    return Summary(
        failed_gets=row.failed("GET"),
        failed_posts=row.failed("POST"),
        duplicates=row.duplicates,
        attempts=row.attempts,
        p50=row.latency(0.5),
        p99=row.latency(0.99),
        longest=row.latency(1.0),
        failures=Counter({kind: count for kind, count in row.kinds.items() if kind != OK}),
        told=time_to_error(row) if returned else None,
        seen=return_seen(row) if returned else None,
        problems=tuple(problems(scenario, row)),
    )
