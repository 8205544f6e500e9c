"""Lines of HAProxy whose value decides whether the balancer does the same. Each is translated, or gets a note."""

import re
from pathlib import Path

import pytest

from tests.support.samples.imported import Result, imported

ONE = "server a 10.0.0.1:1"
TLS = "bind :443 ssl crt /a.pem"
USUAL = {"interval": "2s", "fast_interval": "2s"}


def site(lines: str, folder: Path) -> Result:
    text = (
        f"defaults;mode http;listen web;{'bind :80;' * ('bind' not in lines)}{f'{ONE};' * (ONE not in lines)}{lines};"
    )
    return imported(text.replace(";", "\n"), folder, "haproxy.cfg")


@pytest.mark.parametrize(
    ("lines", "check"),
    [
        (f"{ONE} check", {"type": "tcp", **USUAL}),
        (f"{ONE} check inter 9s", {"type": "tcp", "interval": "9s", "fast_interval": "9s", "timeout": "9s"}),
        (f"{ONE} check fastinter 1s", {"type": "tcp", "interval": "2s"}),
        (f"option httpchk;timeout check 7s;{ONE} check", {"path": "/", "method": "OPTIONS", "timeout": "7s", **USUAL}),
        (f"option httpchk;http-check send meth POST body a;{ONE} check", {"path": "/", "body": "a", **USUAL}),
        (
            f"option httpchk;http-check send meth GET body a;{ONE} check",
            {"path": "/", "method": "GET", "body": "a", **USUAL},
        ),
        (
            f"option httpchk GET /;http-check expect string up;{ONE} check",
            {"path": "/", "expect_text": "up", "expect_status": "200-599", **USUAL},
        ),
    ],
)
def test_a_check_has_the_defaults_of_haproxy(tmp_path: Path, lines: str, check: object) -> None:
    assert site(lines, tmp_path).pools["web"]["health_check"] == check


@pytest.mark.parametrize(("port", "hosts"), [(80, ["{host}"]), (8080, ["{host}:{port}", "{host}"])])
def test_a_redirect_keeps_its_status_and_its_port(tmp_path: Path, port: int, hosts: list[str]) -> None:
    made = site(f"bind :{port};{TLS};redirect scheme https code 301 unless {{ ssl_fc }}", tmp_path)
    assert [route["redirect"] for route in made.routes[1:]] == [
        {"to": f"https://{host}{{target}}", "status": "301"} for host in hosts
    ]


def test_append_slash_appends_no_second_slash(tmp_path: Path) -> None:
    made = site("redirect prefix /a drop-query append-slash", tmp_path)
    assert made.routes[0]["redirect"]["to"] == "/a{path}{map.slash_after_path}"


def test_path_dir_ignores_the_slashes_around_its_pattern(tmp_path: Path) -> None:
    pattern = site("http-request deny if { path_dir /admin/ }", tmp_path).routes[0]["match"]["path_regex"]
    assert [bool(re.fullmatch(pattern, path)) for path in ("/admin/x", "/a/admin", "/admins")] == [True, True, False]


@pytest.mark.parametrize(
    ("before", "test", "match"),
    [
        ("", "{ hdr(host) a:8080 }", {"values": {"{header.Host}": "a:8080"}}),
        ("", "{ hdr(host) a a:8080 }", {"hosts": ["a"]}),
        ("", "HTTP_URL_SLASH", None),
        ("", "!{ ssl_fc_sni a }", None),
        ("http-request normalize-uri path-strip-dot", "{ path /a }", {"path": "/a"}),
        ("http-request set-var(txn.p) path;http-request set-path /b", "{ var(txn.p) -m str /a }", {"path": "/a"}),
    ],
)
def test_a_refusal_has_the_condition_of_haproxy(tmp_path: Path, before: str, test: str, match: object) -> None:
    made = site(f"{before};http-request deny if {test}", tmp_path)
    assert (made.routes[0]["respond"], made.routes[0].get("match"), made.omissions) == ({"status": "403"}, match, "")


@pytest.mark.parametrize(
    "change",
    [r"replace-path ^/(en/)?(.*) /\2", r"replace-path ^/a/(.+) /\1", "set-path %[path,regsub(^/a/,/,i)]"],
)
def test_a_pattern_that_tests_more_than_a_prefix_stays_a_pattern(tmp_path: Path, change: str) -> None:
    assert set(site(f"http-request {change}", tmp_path).routes[0]["rewrite"]) == {"regex", "to"}


def test_the_first_backend_for_all_connections_wins(tmp_path: Path) -> None:
    made = site("mode tcp;bind :1 crt /a.pem;use_backend b if TRUE;backend b;mode tcp;server b *:2", tmp_path)
    assert made.listeners["web"] == {"bind": "0.0.0.0:1", "tcp": "b"}
    assert made.pools["b"]["backends"] == ["127.0.0.1:2"]


def test_error_limit_needs_observe(tmp_path: Path) -> None:
    assert "outlier_detection" not in site(f"{ONE} check error-limit 1", tmp_path).pools["web"]


def test_a_frontend_with_statistics_keeps_its_monitor(tmp_path: Path) -> None:
    made = site("bind :80;frontend stats;bind :81;stats enable;monitor-uri /up", tmp_path)
    assert "<h1>200 OK</h1>" in made.route("up")["respond"]["body"]


@pytest.mark.parametrize(
    ("lines", "note"),
    [
        (f"{TLS} no-tls-tickets", "always get session tickets"),
        (f"{TLS};global;ssl-default-bind-options no-tls-tickets", "always get session tickets"),
        (f"{TLS} ssl-max-ver TLSv1.2", "1.2 and 1.3"),
        (f"{TLS} ciphers HIGH", "settings for ciphers"),
        (f"{TLS};http-request deny if {{ ssl_fc_sni a }}", "test the Host field"),
        ("option http-server-close", "are reused"),
        ("hash-type map-based", "`hash-type`"),
        ("stats auth a:b", "its path gets 403"),
        ("http-request redirect prefix https://www.%[hdr(x-site)]", "cannot end the host"),
        ("retry-on 503;server b b:1 backup", "also goes to the backups"),
        ("stick on src", "nothing expires"),
        ("http-request deny if HTTP_1.0", "count as HTTP/1.1"),
        ("http-request deny if { hdr_end(host) a.example }", "its subdomains"),
        (r"http-request replace-path /a/(.*) /\1", "without `^`"),
        ("http-request set-path /a;redirect prefix /b", "without earlier changes"),
        ("http-request set-path /a;http-request deny if { url_sub a }", "stays closed"),
        ("use_backend b if { var(txn.a) 1 };backend b;server b b:1", "no route leads to it"),
        (f"{ONE} send-proxy-v2-ssl", "nothing about TLS"),
        (f"{ONE} ssl ca-file /ca.pem", "must have its name"),
    ],
)
def test_a_difference_is_named(tmp_path: Path, lines: str, note: str) -> None:
    made = site(lines, tmp_path)
    assert note in made.omissions + made.remarks
