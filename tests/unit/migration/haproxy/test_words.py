"""Each word of a HAProxy file reaches the result or a note, or closes its part."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.samples.imported import Result, imported

SITE = """
{top}
defaults
  mode {mode}
frontend web
  bind :80
  {front}
  default_backend a
backend a
  {back}
"""
ONE = "server s 10.0.0.1:80"
TABLE = "stick-table type ip size 1m store conn_cur,conn_rate(10s),http_req_rate(1m)"
TABLE += "; tcp-request connection track-sc0 src"


class Sites:
    """Imports a frontend with a backend. A semicolon separates lines."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def __call__(self, front: str = "", back: str = ONE, top: str = "", mode: str = "http") -> Result:
        text = SITE.format(top=top, mode=mode, front=front, back=back)
        return imported(text.replace("; ", "\n  "), self._folder, "haproxy.cfg")


@pytest.fixture
def site(tmp_path: Path) -> Sites:
    return Sites(tmp_path)


@pytest.mark.parametrize(
    ("back", "key", "value"),
    [
        ("cookie S insert dynamic; server-template s 4 app.test:80", "sticky", {"cookie": "S"}),
        ("balance source; server-template s 4 app.test:80", "sticky", "address"),
        ("balance leastconn; server s app.test:80", "strategy", "least_connections"),
        ("cookie S rewrite; server s app.test:80 cookie s", "sticky", {"application_cookie": "S"}),
        (
            "server-template s 4 _a._tcp.test maxconn 7 weight 2",
            "backends",
            [{"name": "s", "address": "srv:_a._tcp.test", "weight": "2", "max_connections": "7"}],
        ),
        (
            f"retries 2; retry-on conn-failure 500; {ONE}",
            "retry",
            {"attempts": "3", "when": ["connect_failure", "500"]},
        ),
        (f"retry-on none; {ONE}", "retry", "off"),
        (
            f"contimeout 5000; srvtimeout 50s; {ONE}",
            "timeouts",
            {"connect": "5s", "first_byte": "50s", "body_idle": "50s"},
        ),
        (f"option http-buffer-request; {ONE}", "buffer_requests", "16KiB"),
        (f"http-reuse never; {ONE}", "keepalive", {"max_idle": "off"}),
        (f"{ONE} slowstart 2m", "slow_start", "2m"),
        (f"{ONE} observe layer7 error-limit 9", "outlier_detection", {"consecutive_failures": "9"}),
        (f"{ONE} ssl verify none sni req.hdr(host)", "tls", {"verify": "false", "server_name": "{host}"}),
        (
            f"option tcp-check; tcp-check connect port 81; {ONE} check",
            "health_check",
            {"type": "tcp", "port": "81", "interval": "2s", "fast_interval": "2s"},
        ),
        ("dispatch 10.0.0.1:81", "backends", ["10.0.0.1:81"]),
    ],
)
def test_settings_of_a_backend_become_keys_of_its_pool(site: Sites, back: str, key: str, value: object) -> None:
    made = site(back=back)
    assert (made.pools["a"][key], made.omissions) == (value, "")


@pytest.mark.parametrize(
    ("top", "front", "key", "value"),
    [
        ("", "maxconn 500", "limits", {"max_connections": "500"}),
        (
            "global; tune.http.maxhdr 200; tune.bufsize 131072",
            "",
            "limits",
            {"header_count": "200", "head_bytes": "128KiB", "uri_bytes": "128KiB"},
        ),
        ("", "timeout client 50s", "timeouts", {"body_idle": "50s", "send": "50s"}),
        ("", "option dontlog-normal", "access_log", {"skip": {"status": "200-399"}}),
        ("", 'log-format "%ci %ST"', "access_log", {"format": "{client} {status}"}),
        ("", "no log", "access_log", "off"),
        ("", "rate-limit sessions 10", "rate_limits", ["web"]),
        (
            "",
            "http-request deny deny_status 413 if { req.hdr_val(content-length) gt 1024 }",
            "limits",
            {"max_body": "1KiB"},
        ),
        ("", "http-request deny unless { req.body_size lt 1025 }", "limits", {"max_body": "1KiB"}),
        ("", "http-request deny if { req.hdr(Content-Length) -m int ge 1025 }", "limits", {"max_body": "1KiB"}),
    ],
)
def test_settings_of_a_frontend_become_keys_of_its_listener(
    site: Sites, top: str, front: str, key: str, value: object
) -> None:
    made = site(front, top=top)
    assert (made.listeners["http"][key], made.omissions, made.order) == (value, "", ["a"])


@pytest.mark.parametrize(
    ("rule", "key", "value"),
    [
        ("deny deny_status 413 if { req.body_size gt 1024 }", "max_body", "1KiB"),
        ("set-log-level silent if", "access_log", "off"),
        ("set-timeout server 5m if", "timeouts", {"first_byte": "5m", "body_idle": "5m"}),
        ("set-priority-class int(-2) if", "priority", "2"),
    ],
)
def test_rules_become_keys_of_the_routes_that_they_match(site: Sites, rule: str, key: str, value: object) -> None:
    made = site(f"http-request {rule} {{ path /x }}")
    assert [(route.get("match"), route.get(key)) for route in made.routes] == [({"path": "/x"}, value), (None, None)]


def test_answers_after_a_silent_rule_are_not_logged(site: Sites) -> None:
    made = site("http-request set-log-level silent if { path /x }; http-request return status 200 if { path /x }")
    assert [route.get("access_log") for route in made.routes] == ["off", None]


@pytest.mark.parametrize("mode", ["http", "tcp"])
@pytest.mark.parametrize(
    "rules",
    [
        "tcp-request connection reject if { sc0_conn_cur gt 20 } || { sc0_conn_rate gt 50 }",
        "acl many src_conn_cur ge 21; acl many src_conn_rate gt 50; tcp-request connection reject if many",
        "tcp-request connection reject unless { sc0_conn_cur le 20 } { sc0_conn_rate lt 51 }",
    ],
)
def test_each_alternative_of_a_rule_becomes_a_limit(site: Sites, mode: str, rules: str) -> None:
    made = site(f"{TABLE}; {rules}", mode=mode)
    (listener,) = made.listeners.values()
    assert (listener["limits"], listener["rate_limits"]) == ({"max_connections_per_client": "20"}, ["web"])
    assert (made.tree["rate_limits"], made.omissions) == ({"web": {"connections": "50/10s"}}, "")


def test_the_first_of_two_limits_that_decide_together_applies(site: Sites) -> None:
    made = site(f"{TABLE}; http-request deny if {{ sc0_http_req_rate gt 9 }} {{ sc0_conn_cur gt 2 }}")
    assert made.tree["rate_limits"] == {"web": {"requests": "9/1m"}}
    assert "the first one decides alone" in made.omissions


@pytest.mark.parametrize(
    ("server", "name", "servers", "note"),
    [
        ("10.0.0.2:8600", "_a._tcp.test", ["10.0.0.2:8600"], ""),
        ("consul:8600", "_a._tcp.test", None, "write its IP address"),
        ("10.0.0.2:8600", "app.test:80", None, "the system's resolver looks up app.test"),
        ("127.0.0.11:53", "app:80", None, ""),
    ],
)
def test_a_name_server_is_imported_or_named(site: Sites, server: str, name: str, servers: object, note: str) -> None:
    made = site(back=f"server-template s 2 {name} resolvers own", top=f"resolvers own; nameserver one {server}")
    assert made.tree.get("dns", {}).get("servers") == servers
    assert note in made.omissions if note else not made.omissions


def roles(pool: dict[str, Any]) -> list[str]:
    return ["off" if "weight" in each else "backup" if "backup" in each else "serves" for each in pool["backends"]]


@pytest.mark.parametrize(
    ("mode", "line", "words", "keys", "expected"),
    [
        ("http", "", ["", "backup", "backup"], {"ordered_backups": "true"}, ["serves", "backup", "backup"]),
        ("http", "", ["backup", "backup"], {"strategy": "first"}, ["serves", "backup"]),
        (
            "tcp",
            "balance source",
            ["weight 5", "backup", "backup"],
            {"strategy": "first"},
            ["serves", "backup", "backup"],
        ),
        (
            "tcp",
            "",
            ["", "", "backup", "backup"],
            {"ordered_backups": "true"},
            ["serves", "serves", "backup", "backup"],
        ),
        ("tcp", "option allbackups", ["", "backup", "backup"], {}, ["serves", "backup", "backup"]),
        ("tcp", "", ["", "backup"], {}, ["serves", "backup"]),
        ("tcp", "", ["backup", "backup"], {"strategy": "first"}, ["serves", "backup"]),
        ("tcp", "balance first", ["maxconn 5", ""], {"strategy": "first"}, ["serves", "serves"]),
    ],
)
def test_backups_serve_one_at_a_time(
    site: Sites, *, mode: str, line: str, words: list[str], keys: dict[str, object], expected: list[str]
) -> None:
    servers = [f"server s{number} 10.0.0.{number}:80 {word}" for number, word in enumerate(words)]
    made = site(back="; ".join([line, *servers]), mode=mode)
    [pool] = made.pools.values()
    assert roles(pool) == expected
    assert {key: pool[key] for key in ("strategy", "ordered_backups", "sticky") if key in pool} == keys
    assert not made.omissions


def test_a_fallback_pool_gets_the_host_of_its_route(site: Sites) -> None:
    back = f"http-request set-header Host app; {ONE}; backend spare; server t b:80"
    made = site("use_backend spare if { nbsrv(a) lt 1 }", back)
    assert made.routes[0]["fallback"] == "spare"
    assert made.routes[0]["headers"] == {"request": {"set": {"Host": "app"}}}


@pytest.mark.parametrize(
    ("front", "back", "note"),
    [
        ("", f"balance uri depth 2; {ONE}", "`depth 2` is left out"),
        ("", "cookie S insert maxidle 5m; server s app:80", "`maxidle 5m` is left out"),
        ("", f"{ONE} check; server t b:80 check inter 9s", "`inter 9s` is left out"),
        ("", f"{ONE} check; server t b:80", "also this one"),
        ("", f"option httpchk; http-check send uri / body-lf x; {ONE} check", "`body-lf x` is left out"),
        ("", f"timeout server soon; {ONE}", "`soon` is left out"),
        ("http-request redirect location /a set-cookie A=1 if { path /b }", ONE, "`set-cookie A=1` is left out"),
        ("http-request set-header X-Net %[src,ipmask(24)]", ONE, "%[src,ipmask(24)] has no counterpart"),
        (
            "http-response add-header Set-Cookie a=1; http-response add-header Set-Cookie b=1",
            ONE,
            "only one Set-Cookie",
        ),
        ("http-response set-header X a if { res.hdr(X) -m found }", ONE, "only if a response lacks it"),
        ("bind quic4@:443", ONE, "HTTP/3"),
    ],
)
def test_a_word_that_cannot_restrict_access_is_a_note(site: Sites, front: str, back: str, note: str) -> None:
    made = site(front, back)
    assert note in made.omissions
    assert "stays closed" not in made.omissions


@pytest.mark.parametrize(
    ("top", "front"),
    [
        ("", "http-request del-header X-Auth- -m beg"),
        ("", "http-request allow quickly"),
        ("", "http-request deny unless { hdr(X-Key,2) secret }"),
        ("", "http-request deny unless { hdr(X-Key) -m future secret }"),
        ("", "http-request deny unless { hdr(X-Key) -z secret }"),
        ("", "http-request deny if { query,url_dec -m sub ../ }"),
        ("", "use_backend %[req.hdr(host),field(2,.),map(haproxy.cfg)]"),
        ("userlist staff; user ann insecure-password x until 2020", "http-request auth unless { http_auth(staff) }"),
    ],
)
def test_a_word_that_may_restrict_access_closes_its_part(site: Sites, top: str, front: str) -> None:
    made = site(front, top=top)
    assert made.routes[0] == {"name": "everything-closed", "respond": {"status": "403"}}
    assert "stays closed" in made.omissions


def test_a_section_whose_defaults_are_in_another_file_is_closed(tmp_path: Path) -> None:
    made = imported(f"listen web from private\n bind :80\n {ONE}\n", tmp_path, "haproxy.cfg")
    assert made.order[0] == "everything-closed"


def test_patterns_in_a_file_can_contain_spaces(site: Sites, tmp_path: Path) -> None:
    (tmp_path / "agents").write_text("Good Bot\n")
    made = site("http-request deny unless { req.fhdr(User-Agent) -f agents }")
    assert made.routes[0]["match"] == {"not": {"headers": {"User-Agent": "Good Bot"}}}


@pytest.mark.parametrize(
    ("front", "back", "headers"),
    [
        ("http-response add-header A 1; http-response add-header a 2", "", {"response": {"add": {"A": "1, 2"}}}),
        ("http-response set-header A 1", "http-response add-header a 2", {"response": {"set": {"A": "1"}}}),
        ("http-request set-header A 1", "http-request set-header A 2", {"request": {"set": {"A": "2"}}}),
        ("http-response set-header A 1 unless { res.hdr(a) -m found }", "", {"response": {"default": {"A": "1"}}}),
        ("http-response set-header A {host}", "", {"response": {"set": {"A": "{{host}}"}}}),
        ("http-request set-header X-Forwarded-Port 8080", "", {"request": {"set": {"X-Forwarded-Port": "8080"}}}),
    ],
)
def test_changes_of_fields_have_the_order_of_haproxy(site: Sites, front: str, back: str, headers: object) -> None:
    assert site(front, f"{back}; {ONE}").routes[0]["headers"] == headers


@pytest.mark.parametrize("test", ["path_beg {}", "path_beg -i {}", "path {}", "hdr(host) {}.example"])
def test_routes_that_can_never_match_are_not_written(site: Sites, test: str) -> None:
    one, other = (test.format(word if "host" in test else f"/{word}") for word in ("one", "other"))
    made = site(f"use_backend b if {{ {one} }}", f"{ONE}; backend b; http-request deny if {{ {other} }}; {ONE}")
    assert [route.get("pool") for route in made.routes] == ["b", "a"]


def test_parts_without_an_effect_are_not_needed(site: Sites) -> None:
    made = site("acl old path /old; http-request deny if { ssl_fc }", f"{ONE}; backend old; {ONE}")
    names = " ".join(name for names in made.imported.needless.values() for name in names)
    assert all(text in names for text in ("acl old", "backend old", "deny if { ssl_fc }"))
    assert made.omissions == made.remarks == ""


@pytest.mark.parametrize(("more", "binds"), [("", ["[::]:81", "0.0.0.0:81"]), ("v6only", "[::]:81")])
def test_an_address_for_all_of_ipv6_also_gets_ipv4(tmp_path: Path, more: str, binds: object) -> None:
    made = imported(f"listen web\n bind :::81 {more}\n {ONE}\n", tmp_path, "haproxy.cfg")
    assert made.listeners["web"]["bind"] == binds


@pytest.mark.parametrize("mode", ["http", "tcp"])
def test_a_limit_of_some_connections_applies_to_the_whole_listener(site: Sites, mode: str) -> None:
    rule = "tcp-request content reject if { src_conn_cur gt 5 }"
    for made in (site(f"{TABLE}; {rule} !{{ src 10.0.0.1 }}", mode=mode), site(back=f"{rule}; {ONE}", mode=mode)):
        (listener,) = made.listeners.values()
        assert listener["limits"] == {"max_connections_per_client": "5"}
        assert "the whole listener has this one" in made.omissions


def test_a_limit_of_errors_closes_only_its_paths(site: Sites) -> None:
    made = site("http-request deny if { path /login } { src_http_err_rate gt 5 }")
    assert [(route.get("match"), "pool" in route) for route in made.routes] == [
        ({"path": "/login"}, False),
        (None, True),
    ]


def test_reqrep_can_replace_only_a_prefix(site: Sites) -> None:
    made = site(back=rf"reqrep ^([^\ :]*)\ /api/(.*) \1\ /v2/\2; {ONE}")
    assert made.routes[-1]["rewrite"] == {"strip_prefix": "/api", "replace_prefix": "/v2"}
    assert "stays closed" in site(back=rf"reqrep ^([^\ :]*)\ /api/(.*) \1\ /\2.json; {ONE}").omissions


def test_old_keywords_that_refuse_no_clients_close_nothing(site: Sites) -> None:
    old = "option http-use-htx; bind-process 1; grace 1; redispatch; appsession S len 9 timeout 1h; rsprep ^a b"
    made = site(back=f"{old}; {ONE}", top="global; debug; ssl-load-extra-del-ext")
    assert [route.get("pool") for route in made.routes] == ["a"]


@pytest.mark.parametrize(
    ("primary", "standby", "closes"),
    [("{0}", "backup", True), ("{0}", "backup {0}", True), ("", "backup {0}", False), ("{0}", "{0}", False)],
)
def test_a_returning_server_closes_the_sessions_of_backups(
    site: Sites, *, primary: str, standby: str, closes: bool
) -> None:
    back = f"server a 10.0.0.1:3306 check {primary}; server b 10.0.0.2:3306 check {standby}"
    made = site(back=back.format("on-marked-up shutdown-backup-sessions"), mode="tcp")
    [pool] = made.pools.values()
    assert ("close_on_failback" in pool) == closes
    assert not made.omissions
