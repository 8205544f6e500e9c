"""UDP in configurations of nginx and Traefik. Each result passes the checks without a warning."""

from pathlib import Path
from typing import Any

import pytest

from balancer.config.load import load
from balancer.migration.plan import MigrationError
from tests.support.samples.imported import Result, imported

UNREPEATED = {"retry": {"when": ["connect_failure"]}}


def checked(text: str, folder: Path, name: str) -> Result:
    made = imported(text, folder, name)
    assert not load(made.text.encode(), "balancer.yaml", {}).warnings
    return made


def of_nginx(folder: Path, server: str, upstream: str = "") -> Result:
    pool = f"upstream app {{ {upstream} server a:53; server b:53; }}"
    return checked(
        f"stream {{ {pool} server {{ listen 53 udp reuseport; proxy_pass app; {server} }} }}", folder, "a.conf"
    )


@pytest.mark.parametrize(
    ("server", "upstream", "udp", "pool"),
    [
        ("", "", {"idle": "10m"}, {}),
        ("proxy_timeout 500ms; proxy_connect_timeout 1s;", "", {"idle": "1s"}, {}),
        ("proxy_responses 1; proxy_requests 1;", "", {"mode": "query"}, UNREPEATED),
        ("proxy_responses 2; proxy_timeout 3s;", "", {"mode": "query", "answers": "2", "idle": "3s"}, UNREPEATED),
        ("proxy_responses 1; proxy_next_upstream off;", "", {"mode": "query"}, {"retry": "off"}),
        ("proxy_responses 0;", "least_conn;", {"mode": "datagram", "idle": "10m"}, {}),
        ("proxy_requests 1;", "", {"mode": "datagram", "idle": "10m"}, {}),
        ("proxy_responses 0;", "hash $remote_addr consistent;", {"idle": "10m"}, {"sticky": "address"}),
        ("proxy_next_upstream off;", "", {"idle": "10m"}, {"retry": "off"}),
        ("proxy_next_upstream on; proxy_next_upstream_tries 2;", "", {"idle": "10m"}, {"retry": {"attempts": "2"}}),
        ("proxy_protocol v2;", "", {"idle": "10m"}, {"proxy_protocol": "v2"}),
    ],
)
def test_nginx_without_a_loss(tmp_path: Path, server: str, upstream: str, udp: Any, pool: Any) -> None:
    made = of_nginx(tmp_path, server, upstream)
    assert made.listeners == {"app": {"bind": "0.0.0.0:53", "udp": {"pool": "app", **udp}}}
    assert made.pools == {"app": {"backends": ["a:53", "b:53"], **pool}}
    assert not made.omissions


@pytest.mark.parametrize(
    ("server", "note"),
    [
        ("proxy_protocol on;", "backends get version 2"),
        ("proxy_requests 5;", "not for a number of datagrams"),
        ("proxy_responses many;", "proxy_responses many"),
        ("proxy_next_upstream_timeout 1s;", "proxy_next_upstream_timeout 1s"),
        ("health_check udp;", "a check over UDP needs an answer"),
        ("limit_conn clients 1;", "write `udp.max_sessions`"),
        ("proxy_bind $remote_addr transparent;", "proxy_bind"),
    ],
)
def test_what_differs_from_nginx_has_one_note(tmp_path: Path, server: str, note: str) -> None:
    [omission] = of_nginx(tmp_path, server).omissions.splitlines()
    assert note in omission


def test_a_server_of_nginx_for_both_protocols_keeps_its_networks_in_both(tmp_path: Path) -> None:
    made = of_nginx(tmp_path, "listen 53; allow 10.0.0.0/8; deny all; proxy_timeout 5s;")
    assert [(each["bind"], each["allow"]) for each in made.listeners.values()] == [("0.0.0.0:53", ["10.0.0.0/8"])] * 2
    assert ["tunnel_idle" in each for each in made.pools.values()] == [True, False]


def test_a_second_server_of_a_pool_brings_no_repeats(tmp_path: Path) -> None:
    servers = "proxy_responses 1; } server { listen 54 udp; proxy_pass app; proxy_next_upstream_tries 2;"
    assert of_nginx(tmp_path, servers).pools["app"]["retry"] == {"attempts": "2", "when": ["connect_failure"]}


def test_a_radius_client_with_a_fixed_backend_keeps_its_source_port(tmp_path: Path) -> None:
    made = of_nginx(tmp_path, "listen 1812 udp; proxy_responses 2;", "hash $remote_addr consistent;")
    assert made.listeners["app"]["udp"] == {"pool": "app", "idle": "10m"}


def test_an_unknown_rule_of_nginx_closes_the_listener(tmp_path: Path) -> None:
    assert of_nginx(tmp_path, "js_access check;").listeners["app"]["deny"] == ["all"]


TRAEFIK = """
entryPoints:
  dns: {address: ":53/udp"}
  vpn: {address: "10.0.0.1:51820/udp", udp: {timeout: 90}}
udp:
  routers: {%s}
  services:
    old: {loadBalancer: {servers: [{address: "a:53"}, {address: "b:53"}]}}
    new: {loadBalancer: {servers: [{address: "c:53"}]}}
    both: {weighted: {services: [{name: old, weight: 2}, {name: new@file, weight: 3}]}}
"""


def test_routers_of_traefik_become_listeners(tmp_path: Path) -> None:
    routers = "a: {entryPoints: [dns], service: both}, b: {entryPoints: [vpn], service: old}"
    made = checked(TRAEFIK % routers, tmp_path, "traefik.yml")
    assert made.listeners == {
        "dns": {"bind": "0.0.0.0:53", "udp": {"pool": "both", "idle": "3s"}},
        "vpn": {"bind": "10.0.0.1:51820", "udp": {"pool": "old", "idle": "90s"}},
    }
    assert [each["weight"] for each in made.pools["both"]["backends"]] == ["1", "1", "3"]
    assert made.pools["old"] == {"backends": ["a:53", "b:53"]}
    assert not made.omissions


@pytest.mark.parametrize(
    ("router", "note"),
    [
        ("a: {service: new}", "has one router, which is b"),
        ("c: {entryPoints: [web], service: new}", "the address of its UDP entry point is not known"),
        ("c: {entryPoints: [dns], service: gone}", "its service has no servers"),
        ("c: {entryPoints: [dns], service: new, middlewares: [office]}", "so the listener accepts no clients"),
    ],
)
def test_a_router_of_traefik_that_cannot_be_used_has_a_note(tmp_path: Path, router: str, note: str) -> None:
    assert note in checked(TRAEFIK % f"b: {{service: old}}, {router}", tmp_path, "traefik.yml").omissions


def test_routers_of_traefik_without_entry_points_open_no_port(tmp_path: Path) -> None:
    with pytest.raises(MigrationError, match=r"import traefik\.yml"):
        imported("udp:\n  routers: {a: {service: a}}\n", tmp_path, "udp.yml")
