"""TCP in configurations of nginx and HAProxy: listeners, pools, and the choice by server name."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.samples.imported import imported


def test_a_stream_block_of_nginx_is_imported(tmp_path: Path) -> None:
    made = imported(
        """
        http { server { listen 80; location / { proxy_pass http://web:1; } } }
        stream {
            upstream db { least_conn; server a:5432; server b:5432 backup; }
            map $ssl_preread_server_name $name {
                hostnames;
                mail.example.com mail:993;
                .example.org web:443;
                default db;
            }
            server { listen 5432; listen [::]:5432; proxy_pass db; proxy_timeout 2h; proxy_connect_timeout 1s; }
            server { listen 443; ssl_preread on; proxy_pass $name; }
            server { listen 636 ssl; ssl_certificate a.pem; ssl_certificate_key a.key; proxy_pass ldap:389;
                     proxy_protocol on; allow 10.0.0.0/8; deny all; }
            server { listen 53 udp; proxy_pass dns:53; }
            server { listen 9; proxy_pass $remote_addr:1; }
        }
        """,
        tmp_path,
        "nginx.conf",
    )
    assert made.listeners["db"] == {"bind": ["0.0.0.0:5432", "[::]:5432"], "tcp": "db"}
    assert made.pools["db"] == {
        "strategy": "least_connections",
        "backends": ["a:5432", {"address": "b:5432", "backup": "true"}],
        "timeouts": {"connect": "1s"},
        "tunnel_idle": "2h",
    }
    named = next(one for one in made.listeners.values() if one["bind"] == "0.0.0.0:443")
    assert named["tcp"] == {
        "server_names": {
            "mail.example.com": "mail",
            "example.org": "web-2",
            "*.example.org": "web-2",
        },  # the pool for HTTP already has the name `web`
        "pool": "db",
    }
    assert made.listeners["ldap"]["tls"]["certificates"] == [{"cert": "/etc/nginx/a.pem", "key": "/etc/nginx/a.key"}]
    assert made.listeners["ldap"]["allow"] == ["10.0.0.0/8"]
    assert made.pools["ldap"]["proxy_protocol"] == "v1"
    assert made.listeners["dns"]["udp"]["pool"] == "dns"
    assert "only the server name of a TLS client can choose the pool" in made.omissions
    assert [route["pool"] for route in made.routes] == ["web"]


def test_frontends_of_haproxy_in_tcp_mode_are_imported(tmp_path: Path) -> None:
    made = imported(
        """
defaults
  mode tcp
  timeout server 3h
frontend tls
  bind :443
  tcp-request inspect-delay 5s
  tcp-request content accept if { req_ssl_hello_type 1 }
  acl shop req.ssl_sni -i shop.example
  acl shop req.ssl_sni -m end .shop.example
  use_backend shop if shop
  use_backend vpn if { req_ssl_hello_type 1 } { req_ssl_sni -i vpn.example } or { req_ssl_sni -i vpn.test }
  use_backend vpn if { src 10.0.0.0/8 }
  default_backend vpn
backend shop
  server one 10.0.0.1:443 check
backend vpn
  server one 10.0.0.2:443 send-proxy-v2
listen sql
  bind 127.0.0.1:5432
  balance leastconn
  server one 10.0.0.3:5432
  server two 10.0.0.4:5432 backup
""",
        tmp_path,
        "haproxy.cfg",
    )
    assert made.routes == []
    assert made.listeners["tls"]["tcp"] == {
        "server_names": {"shop.example": "shop", "*.shop.example": "shop", "vpn.example": "vpn", "vpn.test": "vpn"},
        "pool": "vpn",
    }
    assert made.listeners["sql"] == {"bind": "127.0.0.1:5432", "tcp": "sql"}
    assert made.pools["sql"]["tunnel_idle"] == "3h"
    assert made.pools["shop"]["health_check"] == {"type": "tcp", "interval": "2s", "fast_interval": "2s"}
    assert made.pools["vpn"]["proxy_protocol"] == "v2"
    assert "{ src 10.0.0.0/8 }: only the server name of a TLS client can choose" in made.omissions


@pytest.mark.parametrize(
    ("rules", "access"),
    [
        ("deny all;", {"deny": ["all"]}),
        ("allow 10.0.0.0/8; deny all;", {"allow": ["10.0.0.0/8"]}),
        ("allow 10.1.2.3; deny 10.0.0.0/8;", {"allow": ["10.1.2.3", "all"], "deny": ["10.0.0.0/8"]}),
    ],
)
def test_networks_of_an_nginx_stream_are_imported(tmp_path: Path, rules: str, access: dict[str, Any]) -> None:
    text = f"stream {{ server {{ listen 5432; {rules} proxy_pass db:1; }} }}"
    made = imported(f"events {{}} {text}", tmp_path, "nginx.conf")
    assert made.listeners["db"] == {"bind": "0.0.0.0:5432", "tcp": "db", **access}
    assert not made.omissions


def test_an_nginx_stream_demands_client_certificates(tmp_path: Path) -> None:
    tls = "ssl_certificate a.pem; ssl_certificate_key a.key; ssl_client_certificate ca.pem; ssl_verify_client on;"
    text = f"stream {{ server {{ listen 636 ssl; {tls} proxy_pass ldap:389; }} }}"
    made = imported(text, tmp_path, "nginx.conf")
    assert made.listeners["ldap"]["tls"]["client_ca"] == "/etc/nginx/ca.pem"
    assert not made.omissions


@pytest.mark.parametrize(
    ("rules", "access"),
    [
        (["connection reject if !{ src 10.0.0.0/8 }"], {"allow": ["10.0.0.0/8"]}),
        (["connection reject unless { src 10.0.0.0/8 }", "connection reject if { src 10.1.0.0/16 }"], None),
        (["connection accept if { src 10.0.0.0/8 }", "connection reject"], {"allow": ["10.0.0.0/8"]}),
        (["content reject if { src 192.0.2.1 }"], {"deny": ["192.0.2.1"]}),
        (["connection reject"], {"deny": ["all"]}),
        (["inspect-delay 5s", "content accept if { req_ssl_hello_type 1 }", "content reject"], {}),
    ],
)
def test_networks_of_a_tcp_frontend_are_imported(
    tmp_path: Path, rules: list[str], access: dict[str, Any] | None
) -> None:
    lines = "".join(f"  tcp-request {rule}\n" for rule in rules)
    text = f"defaults\n  mode tcp\nlisten db\n  bind :5432\n{lines}  server one 10.0.0.1:5432\n"
    made = imported(text, tmp_path, "haproxy.cfg")
    access = {"allow": ["10.0.0.0/8"], "deny": ["10.1.0.0/16"]} if access is None else access
    assert made.listeners["db"] == {"bind": "0.0.0.0:5432", "tcp": "db", **access}
    assert not made.omissions


def test_a_tcp_listener_stays_closed_if_its_rule_for_clients_has_no_counterpart(tmp_path: Path) -> None:
    rule = "tcp-request connection reject unless { src office.example }"
    text = f"defaults\n  mode tcp\nlisten db\n  bind :5432\n  {rule}\n  server one 10.0.0.1:5432\n"
    made = imported(text, tmp_path, "haproxy.cfg")
    assert made.listeners["db"] == {"bind": "0.0.0.0:5432", "tcp": "db", "deny": ["all"]}
    assert "stays closed: `office.example` is not a network" in made.omissions


BEHIND = """
defaults
  mode tcp
frontend f
  bind :5432
{lines}
  default_backend db
backend db
  tcp-request content reject if !{{ src 10.0.0.0/8 }}
  server one 10.0.0.1:5432
backend open
  server two 10.0.0.2:5432
"""


def test_networks_of_a_backend_apply_to_its_listener(tmp_path: Path) -> None:
    made = imported(BEHIND.format(lines=""), tmp_path, "haproxy.cfg")
    assert made.listeners["f"] == {"bind": "0.0.0.0:5432", "tcp": "db", "allow": ["10.0.0.0/8"]}
    assert not made.omissions


def test_the_client_rules_of_a_backend_and_its_listener_are_combined(tmp_path: Path) -> None:
    line = "  tcp-request connection reject if { src 10.1.0.0/16 }"
    made = imported(BEHIND.format(lines=line), tmp_path, "haproxy.cfg")
    access = {"allow": ["10.0.0.0/8"], "deny": ["10.1.0.0/16"]}
    assert made.listeners["f"] == {"bind": "0.0.0.0:5432", "tcp": "db", **access}


def test_a_listener_stays_closed_if_its_backends_accept_different_clients(tmp_path: Path) -> None:
    made = imported(BEHIND.format(lines="  use_backend open if { req.ssl_sni a.example }"), tmp_path, "haproxy.cfg")
    assert made.listeners["f"]["deny"] == ["all"]
    assert "the listener accepts no clients" in made.omissions


def test_server_names_in_a_file_are_imported(tmp_path: Path) -> None:
    (tmp_path / "names.lst").write_text("a.example\nb.example\n")
    line = "use_backend open if { req.ssl_sni -i -f names.lst }"
    text = BEHIND.format(lines=f"  {line}").replace("tcp-request content reject", "# ")
    made = imported(text, tmp_path, "haproxy.cfg")
    assert made.listeners["f"]["tcp"] == {"server_names": {"a.example": "open", "b.example": "open"}, "pool": "db"}


def test_a_tcp_listener_stays_restricted_if_a_file_with_clients_is_missing(tmp_path: Path) -> None:
    rule = "tcp-request connection reject if !{ src -f missing.lst } !{ src 10.0.0.0/8 }"
    text = f"defaults\n  mode tcp\nlisten db\n  bind :5432\n  {rule}\n  server one 10.0.0.1:5432\n"
    made = imported(text, tmp_path, "haproxy.cfg")
    assert made.listeners["db"]["allow"] == ["10.0.0.0/8"]
    assert "there is no file missing.lst with its patterns, so the listener refuses these clients" in made.omissions


@pytest.mark.parametrize(
    ("steps", "keys"),
    [
        ("expect string SSH-", {"expect_text": "SSH-"}),
        ("send-binary 01; send-binary 02; expect binary ff", {"send_hex": "0102", "expect_hex": "ff"}),
        (
            r"connect; send AUTH\ secret\r\n; expect string +OK; send INFO\r\n; expect string role:master",
            {"send": "AUTH secret\r\nINFO\r\n", "expect_text": "role:master", "role": "primary"},
        ),
        (r"send AUTH\ secret\r\n; expect string +OK; send QUIT\r\n; expect string +OK", {}),
        ("expect string 220; send secret; expect string 250", {}),
        ("send secret; expect ! string error", {}),
        ("connect ssl; send secret; expect string a", {}),
        ("connect; send secret; connect port 2; expect string a", {}),
    ],
)
def test_the_steps_of_a_check_become_one_question_or_a_note(tmp_path: Path, steps: str, keys: dict[str, str]) -> None:
    check = "".join(f"  tcp-check {step}\n" for step in steps.split("; "))
    text = f"listen redis\n  mode tcp\n  bind :6379\n  option tcp-check\n{check}  server one 10.0.0.1:6379 check\n"
    made = imported(text, tmp_path, "haproxy.cfg")
    found = made.pools["redis"]["health_check"]
    assert {key: found[key] for key in found if key.startswith(("send", "expect", "role"))} == keys
    assert ("only connects" in made.omissions) == (not keys)
    assert "secret" not in made.omissions
    assert ("has a password" in made.remarks) == ("role" in keys)


@pytest.mark.parametrize(
    ("connect", "server", "expects"),
    [
        ("port 143 send-proxy", "send-proxy-v2", False),
        ("default", "send-proxy port 144 check-send-proxy", False),
        ("default", "check-send-proxy", False),
        ("default", "send-proxy check-send-proxy", True),
        ("port 144", "send-proxy", True),
    ],
)
def test_a_check_that_loses_its_proxy_header_expects_no_answer(tmp_path: Path, connect, server, expects) -> None:
    check = f" option tcp-check\n tcp-check connect {connect}\n tcp-check expect string OK\n"
    text = f"listen imap\n mode tcp\n bind :143\n{check} server one 10.0.0.1:143 check {server}\n"
    made = imported(text, tmp_path, "haproxy.cfg")
    assert ("expect_text" in made.pools["imap"]["health_check"]) == expects
    assert ("only connects" in made.omissions) != expects


def test_a_check_of_mysql_logs_in_if_it_has_a_user(tmp_path: Path) -> None:
    text = "listen db\n mode tcp\n bind :3306\n option mysql-check {}\n server one 10.0.0.1:3306 check\n"
    made = imported(text.format("user lb post-41"), tmp_path, "haproxy.cfg")
    check = made.pools["db"]["health_check"]
    assert bytes.fromhex(check["send_hex"]) == b"\x24\0\0\1\0\x82\0\0\0\0\0\1\x21" + bytes(23) + b"lb\0\0\1\0\0\0\1"
    assert bytes.fromhex(check["expect_hex"]) in b"\7\0\0\2\0\0\0\2\0\0\0"
    assert not made.omissions
    assert "works with MariaDB" in made.remarks
    newer = imported(text.format("user lb post-80"), tmp_path, "haproxy.cfg")
    assert "send_hex" not in newer.text
    assert "only connects" in newer.omissions
    assert "add `user`" in imported(text.format(""), tmp_path, "haproxy.cfg").omissions


def test_a_plain_tcp_router_of_traefik_keeps_its_check(tmp_path: Path) -> None:
    text = r"""
entryPoints: {redis: {address: ":6379"}, guarded: {address: ":6380"}}
tcp:
  routers:
    a: {rule: "HostSNI(`*`)", entryPoints: [redis], service: redis}
    b: {rule: "HostSNI(`*`)", entryPoints: [guarded], service: redis, middlewares: [office]}
  services:
    redis: {loadBalancer: {servers: [{address: "10.0.0.1:6379"}], healthCheck: {send: "PING\r\n", expect: +PONG}}}
"""
    made = imported(text, tmp_path, "traefik.yml")
    assert list(made.listeners.values()) == [{"bind": "0.0.0.0:6379", "tcp": "redis"}]
    check = made.pools["redis"]["health_check"]
    assert (check["type"], check["send"], check["expect_text"]) == ("tcp", "PING\r\n", "+PONG")


def test_a_file_of_networks_keeps_its_path_if_any_later_content_is_judged_right(tmp_path: Path) -> None:
    path = tmp_path / "list"
    path.write_text("10.0.0.1\n192.0.2.1\n")
    file = {"file": str(path)}
    for condition, lists in {
        "if { src -f list }": {"deny": [file]},
        "unless { src -f list } || { src ::1 }": {"allow": [file, "::1"]},
        "if { src -f list } { src 10.0.0.0/8 }": {"deny": ["10.0.0.1"]},
        "if { src -f list } !{ src 10.0.0.0/8 }": {"deny": ["192.0.2.1"]},
    }.items():
        text = f"listen a\n mode tcp\n bind :81\n tcp-request connection reject {condition}\n server a 10.0.0.1:1\n"
        made = imported(text, tmp_path, "haproxy.cfg")
        [listener] = made.listeners.values()
        assert {key: listener[key] for key in ("allow", "deny") if key in listener} == lists
        assert ("are copied" in made.remarks) == ("file" not in str(lists))


def test_other_reasons_to_reject_a_connection_cause_a_note(tmp_path: Path) -> None:
    rule = "tcp-request connection reject if { src_conn_rate gt 10 }"
    text = f"defaults\n  mode tcp\nlisten db\n  bind :5432\n  {rule}\n  server one 10.0.0.1:5432\n"
    assert "write the limit into `rate_limits`" in imported(text, tmp_path, "haproxy.cfg").omissions


def test_a_tcp_frontend_demands_client_certificates(tmp_path: Path) -> None:
    bind = "bind :636 ssl crt a.pem ca-file ca.pem verify required"
    text = f"global\n  ca-base /etc/ca\ndefaults\n  mode tcp\nlisten ldap\n  {bind}\n  server one 10.0.0.1:389\n"
    made = imported(text, tmp_path, "haproxy.cfg")
    assert made.listeners["ldap"]["tls"]["client_ca"] == "/etc/ca/ca.pem"


def test_a_file_with_only_the_content_of_a_stream_block_is_imported(tmp_path: Path) -> None:
    made = imported(
        "map $ssl_preread_server_name $to { a.example a:1; default b:1; }\n"
        "server {\n listen 443; ssl_preread on; proxy_pass $to; }",
        tmp_path,
        "sni.conf",
    )
    assert [each["tcp"] for each in made.listeners.values()] == [{"server_names": {"a.example": "a"}, "pool": "b"}]


def test_patterns_of_server_names_are_imported(tmp_path: Path) -> None:
    made = imported(
        r"""stream {
            map $ssl_preread_server_name $to {
                *.a.example a:1;
                ~^(.+\.)?b\.example$ b:1;
            }
            server { listen 443; ssl_preread on; proxy_pass $to; }
        }""",
        tmp_path,
        "nginx.conf",
    )
    (listener,) = made.listeners.values()
    assert listener["tcp"] == {"server_names": {"*.a.example": "a"}}
    assert "patterns and variables cannot choose a pool; list the names, such as *.example.com" in made.omissions


def test_a_tcp_frontend_keeps_its_connection_limit_and_a_missing_backend_gets_a_note(tmp_path: Path) -> None:
    text = """
defaults
  mode tcp
frontend f
  bind :5432
  tcp-request connection reject if { src_conn_cur gt 9 }
  use_backend gone if { req.ssl_sni gone.example }
  default_backend db
backend db
  server one 10.0.0.1:5432
"""
    made = imported(text, tmp_path, "haproxy.cfg")
    assert made.listeners["f"] == {
        "bind": "0.0.0.0:5432",
        "tcp": "db",
        "limits": {"max_connections_per_client": "9"},
    }
    assert "there is no backend gone in use" in made.omissions
