"""A word that chooses a backend or refuses a request is translated, or closes its part."""

from pathlib import Path

import pytest

from balancer.config.load import load
from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain
from tests.support.samples.imported import Result, imported

SERVERS = " server public public:1\n server staff staff:1 weight 0\n server old old:1 disabled\n"


def outcome(result: Result, url: str, client: str = "192.0.2.1") -> object:
    """Return the backends that can get a request, or else its status."""
    config = load(result.text.encode(), "f.yaml", {}).config
    way = explain(config, checked(Question(url=url, client=client)))
    assert way.action is not None
    return [each.address for each in way.pool.backends if each.share] if way.pool else way.action.status


@pytest.mark.parametrize("start", ["listen a\n bind :80\n", "frontend f\n bind :80\n default_backend a\nbackend a\n"])
def test_use_server_becomes_a_route_behind_the_rules_of_its_section(tmp_path: Path, start: str) -> None:
    rules = """ use-server old if { path /old }
 use-server staff if { hdr(host) staff.test }
 use-server %[hdr(x)] if { path /any }
 http-request deny if { hdr(host) staff.test } !{ src 10.0.0.0/8 }
"""
    result = imported(start + rules + SERVERS, tmp_path, "haproxy.cfg")
    assert outcome(result, "http://staff.test/", "10.0.0.1") == ["staff:1"]
    assert outcome(result, "http://staff.test/") == outcome(result, "http://www.test/any") == 403
    assert outcome(result, "http://www.test/") == outcome(result, "http://www.test/old") == ["public:1"]


def test_use_server_for_tcp_follows_server_names_and_closes_for_other_conditions(tmp_path: Path) -> None:
    text = "listen a\n mode tcp\n bind :443\n use-server staff if { req.ssl_sni staff.test }\n" + SERVERS
    result = imported(text, tmp_path, "haproxy.cfg")
    assert [outcome(result, f"tls://{host}.test:443") for host in ("staff", "www")] == [["staff:1"], ["public:1"]]
    result = imported(text.replace("req.ssl_sni staff.test", "src 10.0.0.1"), tmp_path, "haproxy.cfg")
    assert result.listeners["a"]["deny"] == ["all"]


HAPROXY = (
    "use-server staff if { rand(2) 1 }",
    "http-request set-dst hdr(x)",
    "server b b:1 redir http://b.test",
    "server b b:1 socks4 proxy:1",
    "option http-restrict-req-hdr-names reject",
    "option transparent",
    "stats uri /x\n stats auth a:b",
)
NGINX = (
    r"location ~ ^/(.)\1 { proxy_pass http://b; } location / { proxy_pass http://a; }",
    "location / { if ($geoip_country_code = DE) { proxy_pass http://b; } proxy_pass http://a; }",
)
CADDY = (
    "@b maxmind DE\n reverse_proxy @b b:1\n reverse_proxy a:1",
    "fs other\n file_server",
    "file_server {\n fs other\n}",
)
TRAEFIK = """http:
  routers:
    a: {rule: "PathPrefix(`/`)", service: a}
  services:
    a: {loadBalancer: {servers: [{url: "http://a:1/public", preservePath: true}]}}
"""


@pytest.mark.parametrize(
    ("name", "text"),
    [
        *(("haproxy.cfg", f"listen a\n bind :80\n {line}\n{SERVERS}") for line in HAPROXY),
        *(("nginx.conf", f"server {{ {line} }}") for line in NGINX),
        *(("Caddyfile", f":80 {{\n {line}\n}}") for line in CADDY),
        ("dynamic.yml", TRAEFIK),
        ("dynamic.yml", TRAEFIK.replace("PathPrefix(`/`)", "Host(`a.test`) && Unknown(`x`)")),
    ],
)
def test_a_choice_without_a_counterpart_reaches_no_backend(tmp_path: Path, name: str, text: str) -> None:
    assert outcome(imported(text, tmp_path, name), "http://a.test/xx") == 403
