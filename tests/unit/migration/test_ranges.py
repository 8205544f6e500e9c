"""Values of the original that are outside the range of our key."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported

HAPROXY = "listen web\n mode http\n bind :80\n server a 127.0.0.1:3000 %s\n"
NGINX = "server { listen 80; %s; location / { proxy_pass http://127.0.0.1:3000; } }"


@pytest.mark.parametrize(
    ("name", "text", "ours", "theirs"),
    [
        ("haproxy.cfg", HAPROXY % "check fall 1800", "unhealthy_after` is 100", "1800"),
        ("haproxy.cfg", HAPROXY % "\n retries 999", "attempts` is 10", "1000"),
        ("haproxy.cfg", HAPROXY % "\n timeout server 2d", "first_byte` is 24h", "48h"),
        ("haproxy.cfg", HAPROXY % "maxconn 30", "queue_timeout` is 1h", "no limit"),
        ("nginx.conf", NGINX % "proxy_connect_timeout 1h", "connect` is 10m", "1h"),
        ("nginx.conf", NGINX % "large_client_header_buffers 4 1m", "head_bytes` is 1MiB", "4MiB"),
        ("Caddyfile", ":80 {\nreverse_proxy a:1 {\nlb_retries 50\n}\n}", "attempts` is 10", "51"),
    ],
)
def test_a_clamped_value_is_named(tmp_path: Path, name: str, text: str, ours: str, theirs: str) -> None:
    result = imported(text, tmp_path, name)
    assert f"{ours}, the nearest possible value. {result.imported.product} has {theirs}." in result.remarks
    assert result.omissions == ""


def test_a_value_at_the_end_of_its_range_needs_no_note(tmp_path: Path) -> None:
    result = imported(HAPROXY % "check fall 100 maxconn 30\n timeout connect 10m", tmp_path, "haproxy.cfg")
    assert result.pools["web"]["queue_timeout"] == "10m"
    assert "nearest" not in result.remarks
