"""The routes behind a closed route keep their exceptions and their protection."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported

HAPROXY = """
defaults
  mode http
frontend web
  bind :80
  %s
  use_backend app unless { path_beg /admin }
  default_backend admin
backend app
  server a a:1
backend admin
  http-request deny unless { src 192.0.2.0/24 }
  server a a:2
"""
CADDY = """
:80 {
  %s
  @public not path /admin/*
  handle @public {
    reverse_proxy a:1
  }
  handle {
    basic_auth {
      ann $2b$04$HbXOuIty678ouSUwlB72GeHr5WUmRYQe7F91Ld0.JmXc812J4dFBq
    }
    reverse_proxy a:2
  }
}
"""
NGINX = "server { location / { %s allow 192.0.2.0/24; deny all; proxy_pass http://a:1; } }"
TRAEFIK = """
http:
  routers: {a: {rule: Host(`a`), service: s, middlewares: [both]}}
  services: {s: {loadBalancer: {servers: [{url: "http://a"}]}}}
  middlewares:
    both: {chain: {middlewares: [%s office]}}
    office: {ipAllowList: {sourceRange: [192.0.2.0/24]}}
    digest: {digestAuth: {users: ["a:b:c"]}}
"""


@pytest.mark.parametrize(
    ("name", "text", "offence"),
    [
        ("haproxy.cfg", HAPROXY, "http-request deny if { var(txn.waf) -m str deny }"),
        ("Caddyfile", CADDY, "crowdsec"),
        ("site.conf", NGINX, "modsecurity on;"),
        ("dynamic.yml", TRAEFIK, "digest,"),
    ],
    ids=["haproxy", "caddy", "nginx", "traefik"],
)
def test_the_routes_behind_a_closed_route_are_complete(tmp_path: Path, name: str, text: str, offence: str) -> None:
    closed, *behind = imported(text % offence, tmp_path, name).routes
    assert closed["name"].endswith("-closed")
    assert {route.pop("enabled") for route in behind} == {"false"}
    assert behind == imported(text % "", tmp_path, name).routes


def test_a_closed_route_stays_behind_a_wider_one(tmp_path: Path) -> None:
    text = HAPROXY % "http-request deny if { var(txn.a) -m found }\n  http-request deny if { path /a } { var(txn.b) 1 }"
    made = imported(text, tmp_path, "haproxy.cfg")
    assert [route["name"] for route in made.routes if "enabled" not in route] == ["everything-closed", "a-closed"]
