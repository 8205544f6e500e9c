"""The counters of the workers are added up by listener, route, pool and address of the backend."""

from balancer.admin.traffic import Tallies, Traffic, no_tallies
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.registry import Sample


def lasting(count: int, seconds: float) -> list[float]:
    """The cells of a histogram with `count` durations of `seconds`, which must be one of its bounds."""
    return [count * (bound == seconds) for bound in metrics.BOUNDS] + [0, count * seconds]


SAMPLES = [
    Sample(metrics.REQUESTS, ("plain", "shop", "web"), [1, 0, 6, 0, 1, 2]),
    Sample(metrics.REQUESTS, ("secure", "shop", "web"), [0, 0, 30, 0, 0, 0]),
    Sample(metrics.REQUESTS, ("secure", "export", "api"), [0, 0, 10, 0, 0, 0]),
    Sample(metrics.REQUEST_DURATION, ("shop",), lasting(40, 0.01)),
    Sample(metrics.REQUEST_DURATION, ("export",), lasting(10, 1.0)),
    Sample(metrics.BACKEND_REQUESTS, ("web", "a"), [3, 0, 36, 0, 1, 2]),
    Sample(metrics.FAILED_ATTEMPTS, ("web", "a"), [5]),
    Sample(metrics.BACKEND_DURATION, ("web", "a"), lasting(42, 0.005)),
    Sample(metrics.BACKEND_REQUESTS, ("api", "b"), [0, 0, 10, 0, 0, 0]),
    Sample(metrics.BACKEND_DURATION, ("api", "b"), lasting(10, 0.5)),
]
EXPECTED = {  # requests, errors, p50 and p99
    ("listener", "plain"): (10, 2, 10, 10),
    ("listener", "secure"): (40, 0, 10, 1000),
    ("route", "shop"): (40, 2, 10, 10),
    ("route", "export"): (10, 0, 1000, 1000),
    ("pool", "web"): (40, 2, 5, 5),
    ("pool", "api"): (10, 0, 500, 500),
    ("backend", "10.0.0.1:80"): (52, 5, 5, 500),
}


def numbers(tallies: Tallies) -> dict[tuple[str, str], tuple[float, ...]]:
    return {
        (part, name): (one.requests, one.errors, round(one.latency().p50_ms), round(one.latency().p99_ms))
        for part, by_name in tallies.items()
        for name, one in by_name.items()
    }


def test_the_traffic_of_each_part_is_counted_for_the_last_minute_and_last_period() -> None:
    counted = Aggregate()
    traffic = Traffic(counted, 0.0)
    traffic.use_addresses({("web", "a"): "10.0.0.1:80", ("api", "b"): "10.0.0.1:80"})
    counted.add(0, SAMPLES)
    for now, in_period in ((15.0, EXPECTED), (30.0, {})):
        for counts in traffic.counts:
            list(counts.turn(now))
        minute, period = no_tallies(), no_tallies()
        list(traffic.last_minute(minute))
        list(traffic.last_period(period))
        assert (numbers(minute), numbers(period)) == (EXPECTED, in_period)


def test_a_stream_that_breaks_in_a_later_period_is_an_error_of_that_period() -> None:
    counted, labels = Aggregate(), ("plain", "shop", "web")
    traffic = Traffic(counted, 0.0)
    counted.add(0, [Sample(metrics.REQUESTS, labels, [0, 1, 0, 0, 0, 0])])
    for now in range(7):
        counted.add(0, [Sample(metrics.FAILED_REQUESTS, labels, [now == 6])])
        for counts in traffic.counts:
            list(counts.turn(15.0 * now))
    for add in (traffic.last_minute, traffic.last_period):
        tallies = no_tallies()
        list(add(tallies))
        assert (tallies["pool"]["web"].requests, tallies["pool"]["web"].errors) == (0, 1)
