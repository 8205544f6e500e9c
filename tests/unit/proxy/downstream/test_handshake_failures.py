"""Failed handshakes are all counted, and logged in a bounded number of lines."""

import pytest
from structlog.testing import capture_logs

from balancer.errors import OUTCOMES, TLS_CERTIFICATE_MISSING, TLS_NOT_SPOKEN
from balancer.proxy.downstream import handshake_failures
from balancer.proxy.downstream.handshake_failures import LINES_PER_MINUTE, HandshakeFailures
from balancer.proxy.exchange.recorder import Recorder
from balancer.telemetry import metrics
from balancer.telemetry.line_limit import MINUTE
from balancer.telemetry.registry import Registry


class Clock:
    """A clock that moves only when a test changes `now`."""

    now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    made = Clock()
    monkeypatch.setattr(handshake_failures, "monotonic", made)
    return made


def test_repeated_handshake_failures_are_counted_in_one_line_a_minute(clock: Clock) -> None:
    registry = Registry()
    failures = HandshakeFailures(registry, Recorder(bytes))
    with capture_logs() as logged:
        for _ in range(3):
            for _ in range(1000):
                failures.happened("web", "192.0.2.1", TLS_NOT_SPOKEN, "the client speaks SSH")
            clock.now += MINUTE
    assert [line["unlogged"] for line in logged] == [0, 999, 999]
    outcome = TLS_NOT_SPOKEN
    counted = registry.cells(metrics.TERMINATIONS, "web", outcome.source, outcome.phase, outcome.reason)
    assert counted == [3000]


def test_each_reason_and_each_listener_has_its_own_lines(clock: Clock) -> None:
    failures = HandshakeFailures(Registry(), Recorder(bytes))
    with capture_logs() as logged:
        for listener in ("web", "api"):
            for outcome in (TLS_NOT_SPOKEN, TLS_CERTIFICATE_MISSING):
                failures.happened(listener, "192.0.2.1", outcome, "")
    assert len({(line["listener"], line["reason"]) for line in logged}) == 4


def test_the_total_number_of_lines_is_limited(clock: Clock) -> None:
    failures = HandshakeFailures(Registry(), Recorder(bytes))
    with capture_logs() as logged:
        for minute in range(2):
            for listener in range(10):
                for outcome in OUTCOMES.values():
                    failures.happened(str(listener), "192.0.2.1", outcome, "")
            assert len(logged) == LINES_PER_MINUTE * (minute + 1)
            clock.now += MINUTE
