"""The forms of a cluster's addresses."""

import pytest

from balancer.client.addresses import urls_of


def test_short_forms_become_urls() -> None:
    given = "a:1, [::1]:2,https://c:3,unix:/run/d:4,"
    assert urls_of(given, tls=False) == ["http://a:1", "http://[::1]:2", "https://c:3", "unix:/run/d:4"]
    assert urls_of(["a:1", "http://b:2"], tls=True) == ["https://a:1", "http://b:2"]


def test_the_default_comes_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BALANCER_ENDPOINTS", "")
    assert urls_of(None, tls=False) == ["http://127.0.0.1:2379"]
    monkeypatch.setenv("BALANCER_ENDPOINTS", "a:1,b:2")
    assert urls_of(None, tls=False) == ["http://a:1", "http://b:2"]
    assert urls_of([], tls=False) == []
