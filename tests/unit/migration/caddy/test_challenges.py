"""The ACME challenges that sites of Caddy disable."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported


def _site(host: str, disabled: str) -> str:
    tls = f"tls {{\n issuer acme {{\n disable_{disabled}_challenge\n }}\n }}" if disabled else ""
    return f"{host} {{\n {tls}\n respond 204\n}}\n"


@pytest.mark.parametrize(
    ("first", "second", "challenge"),
    [("http", "http", "tls"), ("tlsalpn", "tlsalpn", "http"), ("http", "tlsalpn", None), ("http", "", None)],
)
def test_the_other_challenge_is_used_if_all_sites_agree(
    tmp_path: Path, first: str, second: str, challenge: str | None
) -> None:
    result = imported(_site("a.example.com", first) + _site("b.example.com", second), tmp_path, "Caddyfile")
    assert result.listeners["https"]["tls"]["acme"].get("challenge") == challenge
    assert bool(result.omissions) is (challenge is None)
