"""Backends that get gRPC or HTTP/2 in the original get a pool with `protocol: http2`."""

from pathlib import Path
from typing import Any

import pytest

from balancer.config.load import load
from tests.support.samples.imported import Result, imported

HAPROXY = "defaults\n  mode {mode}\nfrontend web\n  bind :80\n{rule}  default_backend app\nbackend app\n{servers}\n"
TRAEFIK = """
http:
  routers: {{app: {{rule: "{rule}", service: app, entryPoints: [web]}}}}
  services: {{app: {{loadBalancer: {{servers: [{servers}]}}}}}}
"""
CHOICE = "lets backends with TLS choose HTTP/2"


def checked(text: str, folder: Path, name: str) -> Result:
    made = imported(text, folder, name)
    load(made.text.encode(), "balancer.yaml", {})
    return made


def nginx(folder: Path, site: str, http: str = "") -> Result:
    return checked(f"http {{\n{http}\nserver {{\nlisten 80;\n{site}\n}}\n}}".replace("; ", ";\n"), folder, "nginx.conf")


def haproxy(folder: Path, *options: str, mode: str = "http", rule: str = "") -> Result:
    servers = "\n".join(f"  server s{at} a:{at + 1} {each}" for at, each in enumerate(options))
    return checked(HAPROXY.format(mode=mode, rule=rule, servers=servers), folder, "haproxy.cfg")


def caddy(folder: Path, site: str, options: str = "") -> Result:
    return checked(f"{options}http://a.example {{\n{site}\n}}\n", folder, "Caddyfile")


def traefik(folder: Path, *urls: str, rule: str = "Host(`a.example`)") -> Result:
    return checked(TRAEFIK.format(rule=rule, servers=", ".join(f'{{url: "{url}"}}' for url in urls)), folder, "app.yml")


def protocols(made: Result) -> list[str]:
    """Return the protocol of each route's pool."""
    return [made.pools[route["pool"]].get("protocol", "http1") for route in made.routes if "pool" in route]


def http2(made: Result) -> Any:
    (listener,) = made.listeners.values()
    return listener.get("http2")


@pytest.mark.parametrize(
    ("target", "address", "tls"),
    [
        ("a:1", "a:1", None),
        ("grpc://a:1", "a:1", None),
        ("grpcs://a:1", "a:1", {"verify": "false"}),
        ("unix:/run/a.sock", "unix:/run/a.sock", None),
        ("grpc://unix:/run/a.sock", "unix:/run/a.sock", None),
    ],
)
def test_grpc_pass_becomes_a_pool_with_http2(tmp_path: Path, target: str, address: str, tls: object) -> None:
    made = nginx(tmp_path, f"location / {{ grpc_pass {target}; }}")
    (pool,) = made.pools.values()
    assert (pool["backends"], pool["protocol"], pool.get("tls")) == ([address], "http2", tls)
    assert (http2(made), made.omissions) == ("on", "")


def test_each_location_gets_the_directives_of_its_own_module(tmp_path: Path) -> None:
    made = nginx(
        tmp_path,
        "location /shop.Cart { grpc_pass grpcs://app; } location / { proxy_pass https://app; }",
        "upstream app { server a:1; server a:2; } grpc_set_header X-Call 1; grpc_set_header Host $host; "
        "grpc_hide_header X-Debug; grpc_ssl_verify on; grpc_ssl_name calls.example; grpc_connect_timeout 2s; "
        "grpc_read_timeout 60s; grpc_next_upstream error non_idempotent; grpc_next_upstream_tries 2; "
        "proxy_set_header X-Page 1; proxy_hide_header X-Version;",
    )
    calls, pages = made.routes
    assert calls["headers"] == {"request": {"set": {"X-Call": "1"}}, "response": {"remove": ["X-Debug"]}}
    assert pages["headers"] == {"request": {"set": {"X-Page": "1"}}, "response": {"remove": ["X-Version"]}}
    assert calls["timeouts"] == {"connect": "2s", "first_byte": "1m", "body_idle": "1m"}
    assert calls["retry_non_idempotent"] == "true"
    assert made.pools[calls["pool"]] == {
        "backends": ["a:1", "a:2"],
        "protocol": "http2",
        "tls": {"server_name": "calls.example"},
        "retry": {"attempts": "2", "when": ["connect_failure", "reset"]},
    }
    assert made.pools[pages["pool"]] == {"backends": ["a:1", "a:2"], "tls": {"verify": "false"}, "host": "app"}
    assert made.omissions == ""


def test_an_upstream_with_both_protocols_becomes_two_pools(tmp_path: Path) -> None:
    site = "location /a { grpc_pass app; } location /b { grpc_pass app; } location / { proxy_pass http://app; }"
    made = nginx(tmp_path, site, "upstream app { server a:1; }")
    assert (protocols(made), len(made.pools)) == (["http2", "http2", "http1"], 2)


@pytest.mark.parametrize(("http", "of_calls"), [("", None), ("client_max_body_size 5m;", "5MiB")])
def test_only_a_written_limit_for_bodies_applies_to_calls(tmp_path: Path, http: str, of_calls: str | None) -> None:
    made = nginx(tmp_path, "location /a { grpc_pass a:1; } location / { proxy_pass http://a:2; }", http)
    calls, pages = made.routes
    assert calls.get("max_body") == of_calls
    assert (pages.get("max_body") or made.listeners["http"]["limits"]["max_body"]) == (of_calls or "1MiB")
    assert "only if their route has these keys" in made.remarks


@pytest.mark.parametrize(
    "text", ["grpc_bind 10.0.0.1", "grpc_next_upstream_timeout 5s", "grpc_ssl_crl a.pem", "grpc_ssl_verify_depth 2"]
)
def test_grpc_directives_without_a_counterpart_cause_a_note(tmp_path: Path, text: str) -> None:
    assert text in nginx(tmp_path, f"location / {{ grpc_pass grpcs://a:1; {text}; }}").omissions


@pytest.mark.parametrize(
    ("site", "written"), [("http2 off;", "off"), ("http2_max_concurrent_streams 9;", {"max_streams": "9"})]
)
def test_a_listener_for_grpc_keeps_its_settings_for_http2(tmp_path: Path, site: str, written: object) -> None:
    assert http2(nginx(tmp_path, f"{site} location / {{ grpc_pass a:1; }}")) == written


@pytest.mark.parametrize(
    ("words", "check"), [("grpc_service=a.B", {"type": "grpc", "service": "a.B"}), ("grpc_status=12", {"type": "tcp"})]
)
def test_the_grpc_health_check_of_nginx_is_imported(tmp_path: Path, words: str, check: dict[str, str]) -> None:
    made = nginx(tmp_path, f"location / {{ grpc_pass a:1; health_check type=grpc {words}; }}")
    assert made.pools["a"]["health_check"] == {
        **check,
        "fast_interval": "5s",
        "timeout": "1m",
        "unhealthy_after": "1",
        "healthy_after": "1",
    }
    assert ("only opens a connection" in made.omissions) is (check["type"] == "tcp")


def test_the_content_type_can_choose_grpc_pass(tmp_path: Path) -> None:
    made = nginx(
        tmp_path, "location / { if ($content_type ~ application/grpc) { grpc_pass a:1; } proxy_pass http://a:1; }"
    )
    assert (protocols(made), made.omissions) == (["http2", "http1"], "")


@pytest.mark.parametrize(("version", "protocol"), [("1.1", "http1"), ("2", "http2")])
def test_proxy_http_version_chooses_the_protocol(tmp_path: Path, version: str, protocol: str) -> None:
    made = nginx(tmp_path, f"location / {{ proxy_pass http://a:1; proxy_http_version {version}; }}")
    assert (protocols(made), made.omissions) == ([protocol], "")


@pytest.mark.parametrize(
    ("servers", "protocol", "note"),
    [
        (["check proto h2"], "http2", ""),
        (["ssl verify none alpn h2"], "http2", ""),
        (["ssl verify none alpn h2", "ssl verify none alpn h2,http/1.1"], "http2", ""),
        (["ssl verify none alpn h2,http/1.1"], "http1", ""),
        (["alpn h2"], "http1", ""),
        (["proto h1"], "http1", ""),
        (["proto h2", ""], "http1", "write those for HTTP/2 into a pool with `protocol: http2`"),
        (["proto h2 send-proxy"], "http2", "these have no PROXY header"),
        (["proto fcgi"], "http1", "`proto fcgi` is left out"),
    ],
)
def test_the_servers_of_haproxy_choose_the_protocol(
    tmp_path: Path, servers: list[str], protocol: str, note: str
) -> None:
    made = haproxy(tmp_path, *servers)
    assert (protocols(made), http2(made)) == ([protocol], "on" if protocol == "http2" else None)
    assert note in made.omissions if note else made.omissions == ""
    assert (CHOICE in made.remarks) is (servers == ["ssl verify none alpn h2,http/1.1"])


def test_a_pool_for_tcp_gets_a_note_instead_of_a_protocol(tmp_path: Path) -> None:
    made = haproxy(tmp_path, "ssl verify none alpn h2", mode="tcp")
    assert "protocol" not in made.pools["app"]
    assert "offers no protocol by ALPN" in made.omissions


def test_backends_that_choose_get_http2_in_routes_for_grpc(tmp_path: Path) -> None:
    rule = "  use_backend app if { hdr_beg(content-type) application/grpc }\n"
    assert protocols(haproxy(tmp_path, "ssl verify none alpn h2,http/1.1", rule=rule)) == ["http2", "http1"]
    site = "@calls protocol grpc\nreverse_proxy @calls https://a:1\nreverse_proxy https://a:1"
    assert protocols(caddy(tmp_path, site)) == ["http2", "http1"]
    made = traefik(tmp_path, "https://a:1", rule="HeaderRegexp(`Content-Type`, `^application/grpc`)")
    assert (protocols(made), len(made.pools), CHOICE in made.remarks) == (["http2"], 1, False)


@pytest.mark.parametrize(
    ("target", "versions", "protocol", "chooses"),
    [
        ("h2c://a:1", "", "http2", False),
        ("unix+h2c//run/a.sock", "", "http2", False),
        ("a:1", "h2c 2", "http2", False),
        ("a:1", "1.1 2", "http1", False),
        ("https://a:1", "2", "http2", False),
        ("https://a:1", "1.1", "http1", False),
        ("https://a:1", "", "http1", True),
    ],
)
def test_the_transport_of_caddy_chooses_the_protocol(
    tmp_path: Path, target: str, versions: str, protocol: str, chooses: bool
) -> None:
    block = f" {{\ntransport http {{\nversions {versions}\n}}\n}}" if versions else ""
    made = caddy(tmp_path, f"reverse_proxy {target}{block}")
    assert (protocols(made), made.omissions, CHOICE in made.remarks) == ([protocol], "", chooses)
    assert http2(made) == ("on" if protocol == "http2" else None)


def test_http3_to_backends_causes_a_note(tmp_path: Path) -> None:
    made = caddy(tmp_path, "reverse_proxy https://a:1 {\ntransport http {\nversions 3\n}\n}")
    assert (protocols(made), "`3` is left out" in made.omissions) == (["http1"], True)


def test_h2c_of_traefik_becomes_a_pool_with_http2(tmp_path: Path) -> None:
    made = traefik(tmp_path, "h2c://a:1", "h2c://a:2")
    assert made.pools["app"] == {"protocol": "http2", "backends": ["a:1", "a:2"]}
    assert (http2(made), made.omissions) == ("on", "")
    made = traefik(tmp_path, "h2c://a:1", "http://a:2")
    assert (protocols(made), "write the servers for h2c into a pool" in made.omissions) == (["http1"], True)


def test_h2c_in_the_labels_of_a_compose_file_switches_http2_on(tmp_path: Path) -> None:
    text = """
services:
  proxy:
    image: traefik
    ports: ["80:80"]
    command:
      - --providers.docker
      - --entrypoints.web.address=:80
  app:
    labels:
      - traefik.http.routers.app.rule=Host(`a.example`)
      - traefik.http.services.app.loadbalancer.server.scheme=h2c
      - traefik.http.services.app.loadbalancer.server.port=50051
"""
    made = imported(text, tmp_path, "compose.yaml")
    assert (http2(made), made.omissions) == ("on", "")
