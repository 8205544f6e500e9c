"""Many refused clients are a problem, but a scanner is none."""

import asyncio

from balancer.admin.kept_requests import KeptRequests
from balancer.admin.problems.refused_clients import RefusedClients
from balancer.errors import NO_ROUTE, TLS_NO_SHARED_VERSION, TLS_REFUSED_BY_CLIENT, Outcome
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.recent_events import LoggedEvent, RecentEvents
from balancer.telemetry.registry import Sample


def texts(*samples: Sample, clients: str = "") -> list[str]:
    counted, recent = Aggregate(), RecentEvents()
    refused = RefusedClients(counted, 0.0, LastMinute(counted, 0.0, metrics.REQUESTS), KeptRequests())
    counted.add(0, [*samples])
    recent.add(
        LoggedEvent(1.0, "info", events.RATE_LIMIT_EXCEEDED, {"listener": "web", "client": each, "rate_limit": "api"})
        for each in clients
    )
    return [problem.text for problem in asyncio.run(refused.problems(recent, 2.0))]


def ended(outcome: Outcome, count: int) -> Sample:
    return Sample(metrics.TERMINATIONS, ("web", outcome.source, outcome.phase, outcome.reason), [count])


def requests(count: int) -> Sample:
    return Sample(metrics.REQUESTS, ("web", "-", "-"), [0, 0, 0, 0, count, 0])


def test_a_scanner_is_not_reported_as_a_problem_at_a_quiet_or_a_busy_listener() -> None:
    assert texts(requests(75), ended(NO_ROUTE, 75), ended(TLS_NO_SHARED_VERSION, 75)) == []
    assert texts(requests(5000), ended(NO_ROUTE, 900)) == []


def test_frequent_refusals_are_reported_with_their_cause() -> None:
    first, second = texts(requests(300), ended(NO_ROUTE, 200), ended(TLS_REFUSED_BY_CLIENT, 30))
    assert first.startswith("200 of 300 requests were refused in the last minute, because no route matches the request")
    assert second.startswith("30 TLS handshakes failed in the last minute, because the client rejects the certificate")


def test_a_rate_limit_that_refuses_many_requests_names_its_clients() -> None:
    refused = Sample(metrics.RATE_LIMITED, ("api", "refused"), [500])
    assert texts(refused, clients="aa")[0].startswith("client a floods it: the rate limit api refused 500 requests")
    assert texts(refused, clients="abb")[0].endswith("of clients such as b, a")
    assert texts(Sample(metrics.RATE_LIMITED, ("api", "observed"), [500]), clients="a") == []
