"""Lines about waits, stops and TLS to backends become the keys with the same meaning."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.samples.imported import imported

CADDY = ":8080 {\n reverse_proxy a:1 {\n%s\n }\n}\n"
HAPROXY = "global\n %s\nlisten a\n mode http\n bind :80\n timeout client 30s\n server s a:1 ssl verify none %s\n"
NGINX = "%s\nhttp {\nserver { listen 80; %s location / { proxy_pass https://a:1; } } }"


@pytest.mark.parametrize(
    ("name", "text", "path", "expected"),
    [
        ("Caddyfile", CADDY % "lb_try_duration 15s", "pools.a.retry.wait", "15s"),
        ("Caddyfile", CADDY % "lb_try_duration 15s\nlb_retries 2", "pools.a.retry.wait", "15s"),
        ("Caddyfile", CADDY % "lb_retries 2\nlb_try_duration 15s", "pools.a.retry.attempts", "3"),
        ("Caddyfile", CADDY % "lb_try_duration 0", "pools.a.retry", {"when": ["connect_failure"]}),
        ("Caddyfile", CADDY % "transport http {\ntls_renegotiation freely\n}", "pools.a.tls.renegotiation", "true"),
        ("haproxy.cfg", HAPROXY % ("", "renegotiate"), "pools.a.tls.renegotiation", "true"),
        ("haproxy.cfg", HAPROXY % ("", "renegotiate no-renegotiate"), "pools.a.tls", {"verify": "false"}),
        ("haproxy.cfg", HAPROXY % ("", "ciphers DEFAULT"), "pools.a.tls.ciphers", "DEFAULT"),
        ("haproxy.cfg", HAPROXY % ("hard-stop-after 5m", ""), "tunnel_grace", "5m"),
        ("haproxy.cfg", HAPROXY % ("grace 9000", ""), "shutdown_delay", "9s"),
        ("haproxy.cfg", HAPROXY % ("", ""), "listeners.http.timeouts", {"send": "30s"}),
        ("nginx.conf", NGINX % ("worker_shutdown_timeout 20;", ""), "shutdown_grace", "20s"),
        ("nginx.conf", NGINX % ("", "proxy_ssl_ciphers HIGH:!aNULL;"), "pools.a.tls.ciphers", "HIGH:!aNULL"),
        ("nginx.conf", NGINX % ("", "max_headers 200;"), "listeners.http.limits.header_count", "200"),
    ],
)
def test_a_line_becomes_its_key(tmp_path: Path, name: str, text: str, path: str, expected: object) -> None:
    made = imported(text, tmp_path, name)
    found: Any = made.whole
    for key in path.split("."):
        found = found[key]
    assert found == expected
    assert not made.omissions


def test_a_wait_above_the_limit_is_shortened_with_a_note(tmp_path: Path) -> None:
    made = imported(CADDY % "lb_try_duration 5m", tmp_path, "Caddyfile")
    assert made.pools["a"]["retry"]["wait"] == "1m"
    assert "5m" in made.omissions + made.remarks


@pytest.mark.parametrize("text", [HAPROXY % ("", "ciphers UNKNOWN"), NGINX % ("", "proxy_ssl_ciphers UNKNOWN;")])
def test_unknown_ciphers_leave_the_rest_of_the_pool(tmp_path: Path, text: str) -> None:
    made = imported(text, tmp_path, "proxy.conf")
    assert made.pools["a"]["tls"] == {"verify": "false"}
    assert "UNKNOWN" in made.omissions
    assert "403" not in made.text
