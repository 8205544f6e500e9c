"""The import writes the defaults of the original, and values from its file replace them."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.samples.imported import imported

ONCE = {"when": ["connect_failure"]}
UNLIMITED = {"timeouts": {"first_byte": "off", "body_idle": "off"}, "tunnel_idle": "off", "retry": ONCE}
HAPROXY = "listen web\n  mode http\n  bind :80\n  server a 10.0.0.1:80\n"
NGINX = "upstream u {{ {} }}\nserver {{ {} location / {{ proxy_pass http://u; }} }}"
ONE, TWO = "server 10.0.0.1;", "server 10.0.0.1; server 10.0.0.2;"
TRAEFIK = """
http:
  routers: {a: {rule: Host(`a`), service: s, middlewares: [m]}}
  services: {s: {loadBalancer: {servers: [{url: "http://a"}]}}}
  middlewares: {m: %s}
"""


@pytest.mark.parametrize(
    ("name", "text", "settings"),
    [
        ("Caddyfile", ":80 {\n reverse_proxy a:1\n}\n", UNLIMITED),
        ("dynamic.yml", TRAEFIK % "{retry: {attempts: 3}}", UNLIMITED | {"retry": {"attempts": "3", **ONCE}}),
        ("dynamic.yml", TRAEFIK % "{buffering: {maxRequestBodyBytes: 9}}", {"buffer_requests": "1GiB"}),
        ("haproxy.cfg", HAPROXY, UNLIMITED),
        ("haproxy.cfg", HAPROXY + "  retries 3\n", {"retry": {"attempts": "4", **ONCE}}),
        ("haproxy.cfg", HAPROXY + "  retry-on 503\n", {"retry": {"attempts": "4", "when": ["503"]}}),
        ("haproxy.cfg", HAPROXY + "  timeout server 60s\n", {"timeouts": None, "tunnel_idle": None}),
        ("haproxy.cfg", HAPROXY + "  timeout server 2h\n", {"tunnel_idle": "2h"}),
        ("site.conf", NGINX.format(ONE, ""), {"buffer_requests": "1GiB", "retry": ONCE}),
        ("site.conf", NGINX.format(ONE, "proxy_next_upstream http_503;"), {"retry": ONCE}),
        ("site.conf", NGINX.format(TWO, ""), {"retry": {"when": ["connect_failure", "reset", "timeout"]}}),
        (
            "site.conf",
            NGINX.format(TWO, "proxy_next_upstream http_503; proxy_next_upstream_tries 5;"),
            {"retry": {"attempts": "2", "when": ["503"]}},
        ),
    ],
)
def test_a_pool_behaves_as_in_the_original(tmp_path: Path, name: str, text: str, settings: dict[str, Any]) -> None:
    made = imported(text, tmp_path, name)
    [pool] = made.whole["pools"].values()
    assert {key: pool.get(key) for key in settings} == settings
    assert not any("timeouts" in route for route in made.routes)


def test_a_location_that_streams_uploads_gets_its_own_pool(tmp_path: Path) -> None:
    streams = "location /up/ { proxy_request_buffering off; proxy_http_version 1.1; proxy_pass http://u; }"
    made = imported(NGINX.format(ONE, streams), tmp_path, "site.conf")
    pools = [made.whole["pools"][route["pool"]] for route in made.routes if "pool" in route]
    assert [pool.get("buffer_requests") for pool in pools] == ["off", "1GiB"]


@pytest.mark.parametrize(
    ("directive", "conditions"),
    [
        ("", ["Before version 1.29.7"]),
        ("proxy_http_version 1.0;", ["With HTTP/1.0 to backends"]),
        ("proxy_http_version 1.1;", []),
    ],
)
def test_the_remark_on_chunked_uploads_says_which_nginx_collects_them(
    tmp_path: Path, directive: str, conditions: list[str]
) -> None:
    streams = f"location /up/ {{ proxy_request_buffering off; {directive} proxy_pass http://u; }}"
    made = imported(NGINX.format(ONE, streams), tmp_path, "site.conf")
    assert [text.partition(",")[0] for text in made.remarks.splitlines() if "chunked bodies" in text] == conditions


@pytest.mark.parametrize(
    ("directives", "size"),
    [
        ("proxy_pass http://a;", None),
        ("proxy_pass http://a; proxy_buffering off;", "off"),
        ("proxy_pass http://a; proxy_max_temp_file_size 0;", "off"),
        ("proxy_pass http://a; proxy_buffering on; proxy_max_temp_file_size 2048m;", "2GiB"),
        ("proxy_pass http://a; proxy_max_temp_file_size 8k;", "64KiB"),
        ("proxy_pass http://a; proxy_buffering off; proxy_max_temp_file_size 8m;", "off"),
        ("fastcgi_pass a:9000;", None),
        ("fastcgi_pass a:9000; fastcgi_buffering off;", "off"),
        ("fastcgi_pass a:9000; fastcgi_max_temp_file_size 10m;", "10MiB"),
        ("grpc_pass a:9000;", None),
    ],
)
def test_responses_are_buffered_as_in_nginx(tmp_path: Path, directives: str, size: str | None) -> None:
    script = "fastcgi_param SCRIPT_FILENAME /srv/index.php;" if "fastcgi" in directives else ""
    made = imported(f"server {{ listen 80; location / {{ {directives} {script} }} }}", tmp_path, "site.conf")
    [pool] = made.whole["pools"].values()
    assert pool.get("buffer_responses") == size
    assert "buffering" not in made.omissions
    assert "temp_file" not in made.omissions


def test_a_location_without_response_buffering_leaves_the_others_protected(tmp_path: Path) -> None:
    events = "location /events/ { proxy_buffering off; proxy_pass http://u; }"
    made = imported(NGINX.format(ONE, events), tmp_path, "site.conf")
    [pool] = made.whole["pools"].values()
    assert "buffer_responses" not in pool
    assert "`buffer_responses` of the pool u applies to all its routes" in made.remarks


def test_a_timeout_that_equals_our_default_replaces_that_of_nginx(tmp_path: Path) -> None:
    made = imported(NGINX.format(ONE, "send_timeout 30s; client_body_timeout 30s;"), tmp_path, "site.conf")
    assert made.whole["listeners"]["http"]["timeouts"] == {"send": "30s"}


def test_containers_get_the_defaults_of_traefik(tmp_path: Path) -> None:
    made = imported("entryPoints: {web: {address: ':80'}}\nproviders: {docker: {}}\n", tmp_path, "traefik.yml")
    assert made.whole["containers"]["defaults"] == "traefik"


@pytest.mark.parametrize(
    ("line", "claim"),
    [
        ("client_header_timeout 500s;", "10 s for a request's head"),
        ("proxy_connect_timeout 9s;", "3.5 s"),
        ("access_log /dev/stdout;", "JSON on stdout"),
        ("server_tokens off;", "Server field"),
    ],
)
def test_a_stock_note_appears_only_where_it_is_true(tmp_path: Path, line: str, claim: str) -> None:
    for own in ("", line):
        result = imported(f"server {{ {own} location / {{ proxy_pass http://a; }} }}", tmp_path, "nginx.conf")
        assert (claim in " ".join(result.imported.remarks)) is (not own)
