"""The URL that a member publishes, and its log about refused clients."""

from typing import Any

import pytest

from balancer.cluster.member import client_api
from balancer.cluster.member.client_api import LINES_PER_MINUTE, log_refused, url_of
from balancer.config.model import ClusterTls

TLS = ClusterTls(ca="ca", cert="cert", key="key")
MOVING = ClusterTls(ca="ca", cert="cert", key="key", required=False)


class Log:
    def __init__(self) -> None:
        self.lines: list[dict[str, Any]] = []

    def warning(self, _event: str, **fields: Any) -> None:
        self.lines.append(fields)


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> Log:
    found = Log()
    monkeypatch.setattr(client_api, "log", found)
    return found


def test_the_url_has_https_when_every_client_must_use_tls() -> None:
    assert url_of(("10.0.0.1", 2379), None) == "http://10.0.0.1:2379"
    assert url_of(("10.0.0.1", 2379), MOVING) == "http://10.0.0.1:2379"
    assert url_of(("fd00::1", 2379), TLS) == "https://[fd00::1]:2379"


def test_refused_clients_cannot_fill_the_log(log: Log) -> None:
    refused = log_refused()
    for _ in range(3):
        refused("10.0.0.1", "it has no certificate")
    assert log.lines == [{"client": "10.0.0.1", "reason": "it has no certificate", "unlogged": 0}]
    for number in range(100):
        refused(f"10.0.1.{number}", "it has no certificate")
    assert len(log.lines) == LINES_PER_MINUTE
