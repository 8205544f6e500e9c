"""The status names the limits of connections that were reached, with the number of refused clients."""

from balancer.admin.problems.full_connections import FullConnections
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.registry import Sample


def test_a_reached_connection_limit_is_a_problem_only_if_clients_were_refused() -> None:
    counted = Aggregate()
    full = FullConnections(counted, 0.0)

    def count(family: str, limit: str, number: float) -> None:
        counted.add(0, [Sample(family, (limit,), [number])])

    for limit in ("max_connections", "descriptors"):
        count(metrics.IDLE_CLOSED, limit, 1200.0)
    count(metrics.LIMIT_REJECTIONS, "connection_rate", 5.0)
    closed = "1,200 idle connections were closed to make room in the last minute"
    assert [problem.text for problem in full.problems()] == [f"file descriptors are short: {closed}"]
    count(metrics.LIMIT_REJECTIONS, "max_connections", 3.0)
    assert [problem.text for problem in full.problems()][1:] == [
        f"`max_connections` of the file is reached: 3 new clients were refused and {closed}"
    ]
