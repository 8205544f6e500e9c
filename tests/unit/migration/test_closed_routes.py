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


@pytest.mark.parametrize(
    "jump", ["try_files /dev/null @app;", "root /srv; try_files $uri @app;", "root /srv; index index.php;"]
)
def test_a_route_that_two_locations_protect_stays_behind_its_closed_route(tmp_path: Path, jump: str) -> None:
    inner = "allow 10.1.0.0/16; deny all; auth_basic a; auth_basic_user_file /users;"
    other = f"@app {{ {inner} proxy_pass http://a:1; }}" if "@" in jump else f"~ php$ {{ {inner} fastcgi_pass a:1; }}"
    text = f"server {{ location / {{ allow 10.0.0.0/8; deny all; {jump} }} location {other} }}"
    *_, closed, behind = imported(text, tmp_path, "site.conf").routes
    assert closed["name"].endswith("-closed")
    assert (behind["enabled"], behind["allow"], "basic_auth" in behind) == ("false", ["10.1.0.0/16"], True)


def test_a_route_with_an_invalid_network_keeps_its_login_behind_a_closed_route(tmp_path: Path) -> None:
    text = NGINX % "allow office; auth_basic a; auth_basic_user_file /users;" + "server { listen 81; return 204; }"
    made = imported(text, tmp_path, "site.conf")
    closed, behind = map(made.route, made.listeners["http"]["routes"])
    assert closed["respond"] == {"status": "403"}
    assert (behind["enabled"], behind["pool"], "basic_auth" in behind) == ("false", "a", True)


def test_a_route_without_a_valid_action_keeps_its_protection_in_a_comment(tmp_path: Path) -> None:
    made = imported((NGINX % "").replace("a:1", "a*b:1"), tmp_path, "site.conf")
    assert "keep its protection: {allow: [192.0.2.0/24]}" in made.text
