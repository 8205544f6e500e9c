"""An import gives neither the workers nor a proxy in front more rights than the original did."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported

NGINX = "user {};\nevents {{}}\nhttp {{\nserver {{ listen 80; {} location / {{ proxy_pass http://10.0.0.1; }} }} }}"
HAPROXY = "global\n {}\nlisten w\n mode http\n bind :80\n option forwardfor except 10.0.0.0/8\n server a 10.0.0.1:80\n"


def test_the_user_of_the_original_stays(tmp_path: Path) -> None:
    tree = imported(NGINX.format("nobody daemon", ""), tmp_path, "nginx.conf").tree
    assert (tree["user"], tree["group"]) == ("nobody", "daemon")
    assert imported(HAPROXY.format("user daemon"), tmp_path, "haproxy.cfg").tree["user"] == "daemon"
    assert imported(HAPROXY.format("uid 1"), tmp_path, "haproxy.cfg").tree["user"] == "1"


def test_a_missing_account_does_not_become_root(tmp_path: Path) -> None:
    result = imported(NGINX.format("no-such-user", ""), tmp_path, "nginx.conf")
    assert result.tree["user"] in ("balancer", "nobody")
    assert "no-such-user, which this machine lacks" in result.remarks


@pytest.mark.parametrize(
    ("field", "trusted"),
    [
        ("X-Forwarded-Proto $scheme", ["address"]),
        ("X-Forwarded-Proto $http_x_forwarded_proto", None),
        ("Host $host", None),
        ("Host $http_x_forwarded_host", ["address", "scheme", "host"]),
    ],
)
def test_a_proxy_reports_what_nginx_believed(tmp_path: Path, field: str, trusted: list[str] | None) -> None:
    text = NGINX.format("root", f"set_real_ip_from 10.0.0.0/8; proxy_set_header {field};")
    [listener] = imported(text, tmp_path, "nginx.conf").listeners.values()
    assert listener.get("trusted_for") == trusted


def test_a_proxy_before_haproxy_reports_no_host(tmp_path: Path) -> None:
    [listener] = imported(HAPROXY.format(""), tmp_path, "haproxy.cfg").listeners.values()
    assert listener["trusted_proxies"]
    assert "trusted_for" not in listener
