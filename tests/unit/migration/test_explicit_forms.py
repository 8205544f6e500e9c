"""What the balancer refuses as a likely mistake is written out, so that an imported site behaves as its original."""

from pathlib import Path

import pytest

from balancer.config.load import load
from tests.support.samples.imported import Result, imported

NGINX = "events {}\nhttp { %s }"
PASS = "proxy_pass http://127.0.0.1:9;"


def checked(text: str, folder: Path, name: str) -> Result:
    made = imported(text, folder, name)
    load(made.text.encode(), "balancer.yaml", {})
    return made


def test_a_listener_names_the_routes_that_it_shares_with_a_local_one(tmp_path: Path) -> None:
    text = """
frontend public
  mode http
  bind :80
  use_backend ops if { path_beg /ops }
  default_backend shop
frontend local
  mode http
  bind 127.0.0.1:81
  default_backend shop
backend shop
  mode http
  server a 127.0.0.1:9
backend ops
  mode http
  server a 127.0.0.1:8
"""
    made = checked(text, tmp_path, "haproxy.cfg")
    assert [each["routes"] for each in made.listeners.values()] == [made.order, made.order[1:]]


def test_a_redirecting_entry_point_behind_a_proxy_does_not_serve_internal_routers(tmp_path: Path) -> None:
    (tmp_path / "sites.yml").write_text("""
http:
  routers:
    shop: {rule: "Host(`shop.example`)", service: s, entryPoints: [secure], tls: {}}
    ops: {rule: "Host(`ops.example`)", service: s, entryPoints: [internal]}
  services: {s: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
  middlewares: {lan: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
tls: {certificates: [{certFile: a.pem, keyFile: a.key}]}
""")
    own = """
entryPoints:
  web: {address: ":80", forwardedHeaders: {trustedIPs: [192.0.2.1]}, http: {redirections: {entryPoint: {to: secure}}}}
  secure: {address: ":443"}
  internal: {address: ":81", http: {middlewares: [lan@file]}}
providers: {file: {filename: sites.yml}}
"""
    made = checked(own, tmp_path, "traefik.yml")
    config = load(made.text.encode(), "balancer.yaml", {}).config
    assert {each.name: "ops" in each.routes for each in config.listeners} == {
        "web": False,
        "secure": False,
        "internal": True,
    }


def test_a_protection_that_never_applies_is_switched_off_with_a_note(tmp_path: Path) -> None:
    (tmp_path / "sites.yml").write_text("""
http:
  routers:
    open: {rule: "Host(`b.example`) || PathPrefix(`/admin`)", service: s, priority: 100}
    admin: {rule: "Path(`/admin/a`)", service: s, middlewares: [lan]}
  services: {s: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
  middlewares: {lan: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
""")
    own = "entryPoints: {web: {address: ':80'}}\nproviders: {file: {filename: sites.yml}}\n"
    made = checked(own, tmp_path, "traefik.yml")
    assert (made.route("admin")["enabled"], "pool" in made.route("open")) == ("false", True)
    assert "its protection never applies" in made.omissions


@pytest.mark.parametrize(
    ("location", "patterns"),
    [("= /admin/*", [r"^(?:/admin/\*)$"]), ("/users/:id/", ["^(?:/users/:id/.*)$"]), ("~ ^admin", [])],
)
def test_a_guard_keeps_a_path_that_looks_like_a_mistake(tmp_path: Path, location: str, patterns: list[str]) -> None:
    server = f"server {{ listen 80; location / {{ {PASS} }} location {location} {{ deny all; }} }}"
    made = checked(NGINX % server, tmp_path, "nginx.conf")
    assert [route["match"]["path_regex"] for route in made.routes if "respond" in route] == patterns
    assert not made.omissions


def test_caddy_keeps_a_path_that_looks_like_a_mistake(tmp_path: Path) -> None:
    made = checked(":80 {\n  respond /users/:id 403\n  reverse_proxy 127.0.0.1:9\n}\n", tmp_path, "Caddyfile")
    assert ["respond" in route and "match" in route for route in made.routes] == [True, False]
    assert not made.omissions
