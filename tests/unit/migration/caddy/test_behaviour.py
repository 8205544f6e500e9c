"""The import keeps what a line of Caddy does for each of its values, or names the difference."""

import re
from pathlib import Path
from typing import Any

import pytest

from tests.support.samples.imported import Result, imported

PROXY = "reverse_proxy a:1"
HASH = "$2b$04$HbXOuIty678ouSUwlB72GeHr5WUmRYQe7F91Ld0.JmXc812J4dFBq"


def site(lines: str, folder: Path, address: str = ":80") -> Result:
    return imported(f"{address} {{;{lines};}};".replace(";", "\n"), folder, "Caddyfile")


@pytest.mark.parametrize(
    ("lines", "key", "value"),
    [
        ('respond `{"a":1}`', "respond", {"body": '{"a":1}', "content_type": "application/json"}),
        ("# {{ a }};respond {$STATUS:403}", "respond", {"status": "403"}),
        ("respond {$BASE:/api}/* 403", "match", {"path_prefix": "/api/"}),
        ("respond /v[0-9]/a? 403", "match", {"path_regex": "(?i)^/v[0-9]/a[^/]$"}),
        ("@a header A b*c;respond @a 403", "match", {"headers": {"A": "b*c"}}),
        ("redir /$host", "redirect", {"to": "/$host", "status": "302"}),
        ("redir {$TO:https://b.org}{uri} 301", "redirect", {"to": "${TO:-https://b.org}{target}", "status": "301"}),
        ("@a path_regexp ^/a/(.*);handle @a {;redir /b/{re.a.1};}", "redirect", {"to": "/b/{1}", "status": "302"}),
        (f"rewrite * /b;{PROXY}", "rewrite", {"to": "/b"}),
        (f"handle_path /a/* {{;rewrite * /b;{PROXY};}}", "rewrite", {"to": "/b"}),
        (f"rewrite /x* /a/b;handle_path /a/* {{;{PROXY};}}", "rewrite", {"to": "/b"}),
        (f"rewrite /a/b/* /a/one;rewrite /a/* /a/two;{PROXY}", "rewrite", {"to": "/a/one"}),
        ("rewrite * {path}.html;file_server", "rewrite", {"regex": "(/.*)", "to": "{1}.html"}),
        ("rewrite * /a.html;respond /a.html 403;file_server", "respond", {"status": "403"}),
        ("root /w;file_server;handle_errors {;rewrite /e.html;file_server;}", "error_pages", {"other": "/w/e.html"}),
        (
            "file_server;handle_errors {;@a expression {err.status_code} == 404;rewrite @a /e.html;file_server;}",
            "error_pages",
            {"404": "/srv/e.html"},
        ),
    ],
)
def test_the_first_route_does_what_caddy_does(tmp_path: Path, lines: str, key: str, value: Any) -> None:
    made = site(lines, tmp_path)
    assert (made.routes[0][key], made.omissions) == (value, "")


def test_groups_come_from_the_first_match(tmp_path: Path) -> None:
    made = site(r"@a path_regexp ([a-z]+)\.htm$;redir @a /{re.a.1}", tmp_path)
    assert re.findall(made.routes[0]["match"]["path_regex"], "/abc.htm") == ["abc"]


def test_a_second_password_closes_before_the_route(tmp_path: Path) -> None:
    made = site(f"basic_auth {{;a {HASH};}};handle {{;basic_auth {{;b {HASH};}};{PROXY};}}", tmp_path)
    closed, behind = made.routes
    assert (closed["respond"]["status"], behind["pool"], behind["enabled"]) == ("403", "a", "false")
    assert f"b:{HASH}" in made.text


def test_an_unanswered_request_reaches_no_other_site(tmp_path: Path) -> None:
    made = site(f"respond /a ok;}};:80 {{;{PROXY}", tmp_path, "http://a.org")
    assert (made.routes[1]["match"], made.routes[1]["respond"]) == ({"hosts": ["a.org"]}, {"status": "404"})


def test_http_is_redirected_to_an_unusual_port(tmp_path: Path) -> None:
    assert "https://{host}:8443{target}" in site(PROXY, tmp_path, "a.org:8443").text


def test_only_sites_with_log_have_an_access_log(tmp_path: Path) -> None:
    made = site(f"log;{PROXY};}};:81 {{;{PROXY}", tmp_path)
    assert made.tree["log"] == {"access": "off"}
    assert [each.get("access_log") for each in made.listeners.values()] == ["stdout", None]


@pytest.mark.parametrize(("text", "size"), [("2MB", "2000000B"), ("2MiB", "2MiB"), ("7", "7B")])
def test_sizes_have_the_units_of_caddy(tmp_path: Path, text: str, size: str) -> None:
    made = site(f"request_body {{;max_size {text};}};{PROXY}", tmp_path)
    assert made.listeners["http"]["limits"] == {"max_body": size}


def test_a_backend_in_a_variable_can_have_a_scheme(tmp_path: Path) -> None:
    assert site("reverse_proxy {$APP:http://a:1}", tmp_path).pools == {"a": {"backends": ["a:1"]}}


def test_one_failure_ejects_only_where_caddy_counts_statuses(tmp_path: Path) -> None:
    made = site(f"{PROXY} {{;fail_duration 9s;}}", tmp_path)
    assert made.pools["a"]["outlier_detection"] == {"base_ejection": "9s"}
    made = site(f"{PROXY} {{;fail_duration 9s;unhealthy_status 5xx;}}", tmp_path)
    assert made.pools["a"]["outlier_detection"]["consecutive_failures"] == "1"


@pytest.mark.parametrize(
    ("lines", "note"),
    [
        ("respond a;};:{$PORT:81} {;respond b", ":$PORT is written as :81"),
        ("file_server", "leading dot"),
        ("file_server;handle_errors {;rewrite /{err.status_code}.html;file_server;}", "`error_pages`"),
        ("try_files /a.html;file_server", "requested file is also sent"),
        ("route {;try_files {path} /a.html;header /a.html A b;file_server;}", "later lines for /a.html"),
        ("route {;uri strip_prefix /a;redir https://b.org{uri};}", "later redirects"),
        ("redir b.org", "no URL"),
        (f"try_files {{path}} /a.html;{PROXY}", "only to files"),
        (f"rewrite * /a{{path}}?;{PROXY}", "query of the client"),
        (f"uri path_regexp /a /b;{PROXY}", "only the beginning"),
        (f"@a path_regexp ^/(a);rewrite @a /{{re.other.1}};{PROXY}", "403"),
        (f"uri strip_prefix /a;request_header A {{uri}};{PROXY}", "not the changed one"),
        (f"log;log {{;output file /a;}};{PROXY}", "one access log"),
        (f"{PROXY} {{;header_up A {{remote}};}}", "without its port"),
        (f"{PROXY} {{;header_up -Upgrade;}}", "WebSockets"),
        (f"{PROXY} {{;unhealthy_status 503;}}", "statuses from 500"),
        (f"{PROXY} {{;trusted_proxies ::1;header_up X-Forwarded-For {{remote_host}};}}", "what the proxy reports"),
    ],
)
def test_a_difference_is_named(tmp_path: Path, lines: str, note: str) -> None:
    made = site(lines, tmp_path)
    assert note in made.omissions + made.remarks
