"""How nginx, HAProxy and Caddy keep clients at one backend, and our settings for this."""

from pathlib import Path
from typing import Any

import pytest

from balancer.config.load import load
from balancer.migration.stickiness import of_caddy, of_haproxy, of_nginx
from tests.support.samples.imported import imported

ADDRESS = {"sticky": "address"}


def hashed(text: str) -> dict[str, str]:
    return {"strategy": "consistent_hash", "hash_by": text}


def is_valid(settings: dict[str, Any]) -> bool:
    pool = {**settings, "backends": ["a:1", "b:1"]}
    text = f"listeners: {{web: {{bind: '127.0.0.1:80'}}}}\nroutes: [{{name: all, pool: p}}]\npools: {{p: {pool}}}\n"
    return not load(text.encode(), "f.yaml", {}).warnings


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("ip_hash", ADDRESS),
        ("hash $remote_addr", ADDRESS),
        ("hash $binary_remote_addr consistent", ADDRESS),
        ("hash $request_uri consistent", hashed("{target}")),
        ("hash $host$uri", hashed("{host}{path}")),
        ("hash $cookie_user", hashed("{cookie.user}")),
        ("sticky learn create=$upstream_http_x_sid lookup=$http_x_sid zone=s:1m", {"sticky": {"header": "x-sid"}}),
        ("sticky", {"sticky": "cookie"}),
        ("sticky name=route path=/a", {"sticky": {"cookie": "route", "path": "/a"}}),
        (
            "sticky cookie srv_id expires=1h domain=.example.com samesite=strict httponly secure",
            {"sticky": {"cookie": "srv_id", "domain": "example.com", "same_site": "strict", "max_age": "1h"}},
        ),
        ("sticky cookie srv_id expires=max", {"sticky": {"cookie": "srv_id"}}),
    ],
)
def test_sticky_sessions_of_nginx_are_imported(line: str, wanted: dict[str, Any]) -> None:
    name, *args = line.split()
    assert of_nginx(name, args) == wanted
    assert is_valid(wanted)


@pytest.mark.parametrize("line", ["sticky route $route_cookie", "hash $upstream_addr", "hash fixed", "hash"])
def test_settings_of_nginx_without_a_counterpart_are_explained(line: str) -> None:
    name, *args = line.split()
    assert isinstance(of_nginx(name, args), str)


def test_the_nginx_directive_sticky_learn_causes_advice() -> None:
    advice = of_nginx("sticky", ["learn", "create=$upstream_cookie_sid", "lookup=$cookie_sid", "zone=s:1m"])
    assert "application_cookie" in advice


@pytest.mark.parametrize(
    ("balance", "cookie", "stick", "wanted"),
    [
        ("roundrobin", "", "", {}),
        ("source", "", "", ADDRESS),
        ("uri", "", "", hashed("{path}")),
        ("uri whole", "", "", hashed("{target}")),
        ("hdr(X-User) use_domain_only", "", "", hashed("{header.X-User}")),
        ("url_param id check_post", "", "", hashed("{query.id}")),
        ("hash req.cook(user)", "", "", hashed("{cookie.user}")),
        ("hash src", "", "", ADDRESS),
        ("source", "S insert indirect nocache", "", {"sticky": {"cookie": "S"}}),
        (
            "leastconn",
            "S insert nocache secure attr SameSite=None domain a.example maxidle 30m maxlife 8h",
            "",
            {"sticky": {"cookie": "S", "domain": "a.example", "same_site": "none", "max_age": "8h"}},
        ),
        ("leastconn", "JSESSIONID prefix nocache", "", {"sticky": {"application_cookie": "JSESSIONID"}}),
        ("roundrobin", "", "on src", ADDRESS),
        ("roundrobin", "", "store-response res.cook(PHPSESSID)", {"sticky": {"application_cookie": "PHPSESSID"}}),
    ],
)
def test_sticky_sessions_of_haproxy_are_imported(balance: str, cookie: str, stick: str, wanted: dict[str, Any]) -> None:
    assert of_haproxy(balance.split(), cookie.split(), [stick.split()] if stick else []) == wanted
    assert is_valid(wanted)


@pytest.mark.parametrize(
    ("policy", "wanted"),
    [
        ("round_robin", {}),
        ("cookie", {"sticky": "cookie"}),
        ("cookie lb secret", {"sticky": {"cookie": "lb"}}),
        ("client_ip_hash", ADDRESS),
        ("uri_hash", hashed("{target}")),
        ("header X-User", hashed("{header.X-User}")),
    ],
)
def test_sticky_sessions_of_caddy_are_imported(policy: str, wanted: dict[str, Any]) -> None:
    name, *args = policy.split()
    assert of_caddy(name, args) == wanted
    assert is_valid(wanted)


@pytest.mark.parametrize(
    ("lines", "wanted"),
    [
        ("balance url_param WOPISrc\n hash-type consistent", hashed("{query.WOPISrc}")),
        ("balance uri\n hash-balance-factor 150", hashed("{path}")),
        ("balance uri\n hash-type consistent\n hash-balance-factor 0", hashed("{path}")),
        (
            "balance uri\n hash-type consistent\n hash-balance-factor 150",
            {**hashed("{path}"), "hash_balance_factor": "150"},
        ),
        (
            "stick-table type string size 1k\n stick match req.hdr(X-Sid)\n stick store-response res.hdr(x-sid)",
            {"sticky": {"header": "x-sid"}},
        ),
    ],
)
def test_a_file_of_haproxy_keeps_its_affinity(tmp_path: Path, lines: str, wanted: dict[str, Any]) -> None:
    text = f"listen web\n mode http\n bind :80\n {lines}\n server a a:1\n server b b:1\n"
    result = imported(text, tmp_path, "haproxy.cfg")
    [pool] = result.pools.values()
    assert {key: pool[key] for key in pool if key.startswith(("hash_", "st"))} == wanted
    assert not result.omissions
    assert any("`upgrades: [" in remark for remark in result.imported.remarks)


def test_a_file_of_nginx_keeps_the_hash_of_a_parameter_with_capitals(tmp_path: Path) -> None:
    text = "upstream u { hash $arg_WOPISrc; server a:1; server b:1; } server { location / { proxy_pass http://u; } }"
    result = imported(text, tmp_path, "nginx.conf")
    assert (result.pools["u"]["hash_by"], result.omissions) == ("{query.WOPISrc}", "")
    assert any("`upgrades: [" in remark for remark in result.imported.remarks)
