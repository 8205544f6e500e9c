"""Configurations of HAProxy: the result for each line."""

from pathlib import Path
from typing import Any

import pytest

from balancer.migration.plan import MigrationError
from tests.support.samples.imported import Result, imported

DEFAULTS = "defaults\n  mode http\n  timeout server 5m\n"


@pytest.fixture
def whole(tmp_path: Path):  # type: ignore[no-untyped-def]
    return lambda text, **environ: imported(DEFAULTS + text, tmp_path, "haproxy.cfg", **environ)


@pytest.fixture
def routed(whole):  # type: ignore[no-untyped-def]
    """Return the conditions of the first route of a frontend with these lines. It leads to the pool `a`."""

    def match(lines: str) -> Any:
        made: Result = whole(
            f"frontend web\n  bind :80\n  {lines}\n  default_backend b\n"
            "backend a\n  server s a:1\nbackend b\n  server s b:1\n"
        )
        assert made.routes[0]["pool"] == "a", made.text
        return made.routes[0].get("match")

    return match


@pytest.mark.parametrize(
    ("lines", "match"),
    [
        ("use_backend a if { path_beg /api }", {"path_prefix": "/api*"}),
        ("use_backend a if { path /api } || { path_beg /api/ }", {"path_prefix": "/api"}),
        ("use_backend a if { hdr(host) -i a.example b.example:80 }", {"hosts": ["a.example", "b.example"]}),
        ("use_backend a if { hdr_end(host) .a.example }", {"hosts": ["*.a.example"]}),
        (
            "acl one hdr(host) a.example\n  acl one hdr(host) b.example\n  use_backend a if one",
            {"hosts": ["a.example", "b.example"]},
        ),
        (
            "use_backend a if { method POST } { path_end .php .cgi }",
            {"path_regex": "(?:\\.php|\\.cgi)", "methods": "POST"},
        ),
        ("use_backend a if METH_GET { src 10.0.0.0/8 }", {"methods": "GET", "client": "10.0.0.0/8"}),
        ("use_backend a if { path_reg ^/v[0-9]+/ }", {"path_regex": "/v[0-9]+/.*"}),
        ("use_backend a if { hdr(X-Tenant) blue }", {"headers": {"X-Tenant": "blue"}}),
        ("use_backend a unless { ssl_fc }", None),
    ],
)
def test_access_lists_become_conditions(routed, lines: str, match: Any) -> None:  # type: ignore[no-untyped-def]
    found = routed(lines)
    if match and match.get("path_regex", "").startswith("(?:"):
        match = {**match, "path_regex": ".*" + match["path_regex"]}
    assert found == match


def test_a_redirect_to_https_can_apply_to_one_of_two_addresses(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
frontend web
  bind :80
  bind *:443 ssl crt /etc/ssl/site.pem alpn h2,http/1.1
  http-request redirect scheme https code 308 unless { ssl_fc }
  http-request set-header X-Forwarded-Proto https if { ssl_fc }
  http-response set-header X-Frame-Options DENY
  default_backend app
backend app
  server one 10.0.0.1:80 check
"""
    )
    assert made.listeners["http"] == {"bind": "0.0.0.0:80", "redirect_to_https": "true"}
    assert made.listeners["https"]["tls"]["certificates"] == [{"cert": "/etc/ssl/site.pem", "key": "/etc/ssl/site.pem"}]
    assert made.routes == [
        {"name": "app", "pool": "app", "headers": {"response": {"set": {"X-Frame-Options": "DENY"}}}},
    ]
    assert made.pools["app"] == {
        "backends": ["10.0.0.1:80"],
        "health_check": {"type": "tcp", "interval": "2s", "fast_interval": "2s"},
        "panic_threshold": "off",
        "timeouts": {"first_byte": "5m", "body_idle": "5m"},
    }


@pytest.mark.parametrize(
    ("rule", "rewrite"),
    [
        ("http-request set-path %[path,regsub(^/api/,/)]", {"strip_prefix": "/api"}),
        ("http-request replace-path /api/(.*) /\\1", {"strip_prefix": "/api"}),
        ("http-request replace-path ^/api(/.*)?$ /v2\\1", {"strip_prefix": "/api", "replace_prefix": "/v2"}),
        ("http-request replace-path /api/v1/(.*)? /\\1", {"strip_prefix": "/api/v1"}),
        ("http-request set-path /site%[path]", {"strip_prefix": "/", "replace_prefix": "/site"}),
    ],
)
def test_changes_of_paths_are_imported(whole, rule: str, rewrite: dict[str, str]) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f"frontend web\n  bind :80\n  default_backend a\nbackend a\n  {rule}\n  server s a:1\n")
    assert made.routes[-1]["rewrite"] == rewrite


@pytest.mark.parametrize(("pattern", "bare"), [("^/api/,/", True), ("^/api,/", False), ("^/api(/|$),/", False)])
def test_a_path_that_the_pattern_does_not_match_is_not_changed(whole, pattern: str, bare: bool) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "frontend web\n  bind :80\n  use_backend a if { path_beg /api }\n  default_backend b\n"
        f"backend a\n  http-request set-path %[path,regsub({pattern})]\n  server s a:1\nbackend b\n  server s b:1\n"
    )
    routes = [(route.get("match"), route.get("rewrite")) for route in made.routes if route["pool"] == "a"]
    rewritten = ({"path_prefix": "/api*"}, {"strip_prefix": "/api"})
    assert routes == ([({"path": "/api"}, None)] if bare else []) + [rewritten]


def test_servers_and_their_checks_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
listen shop
  bind 0.0.0.0:8080
  balance leastconn
  cookie SRV insert
  option httpchk
  http-check send meth GET uri /healthz hdr Host shop.example
  http-check expect status 200
  default-server inter 5s rise 3
  server a a:80 check weight 3 maxconn 50 cookie a
  server b b:443 check backup
"""
    )
    assert made.pools["shop"] == {
        "queue_timeout": "1h",
        "sticky": {"cookie": "SRV"},
        "strategy": "least_connections",
        "backends": [
            {"name": "a", "address": "a:80", "weight": "3", "max_connections": "50"},
            {"name": "b", "address": "b:443", "backup": "true"},
        ],
        "health_check": {
            "path": "/healthz",
            "host": "shop.example",
            "expect_status": "200",
            "interval": "5s",
            "fast_interval": "5s",
            "timeout": "5s",
            "healthy_after": "3",
        },
        "panic_threshold": "off",
        "timeouts": {"first_byte": "5m", "body_idle": "5m"},
    }
    assert "cookie SRV" not in made.omissions


def test_answers_keep_the_order_of_their_rules(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
frontend web
  bind :80
  use_backend a if { path_beg /a }
  http-request deny deny_status 429 if { path /slow }
  http-request return status 200 content-type text/plain string "ok" if { path /live }
  http-request redirect location https://new.example%[path] code 301 if { path_beg /old }
  default_backend a
backend a
  server s a:1
"""
    )
    assert [route.get("respond") or route.get("redirect") or route["pool"] for route in made.routes] == [
        {"status": "429"},
        {"status": "200", "body": "ok", "content_type": "text/plain"},
        {"to": "https://new.example{path}", "status": "301"},
        "a",
    ]


def test_variables_and_map_files_are_imported(whole, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    (tmp_path / "hosts.map").write_text("# host backend\na.example a\nb.example b\n")
    made: Result = whole(
        """
frontend web
  bind :"${PORT}"
  use_backend %[req.hdr(host),lower,map(/etc/haproxy/hosts.map,b)]
backend a
  server s "$HOST":1
backend b
  server s b:1
""",
        PORT="8080",
    )
    assert made.listeners["web"]["bind"] == "0.0.0.0:${PORT}"
    assert [(route.get("match"), route["pool"]) for route in made.routes] == [
        ({"hosts": ["a.example"]}, "a"),
        (None, "b"),
    ]
    assert made.pools["a"]["backends"] == ["${HOST:-host.invalid}:1"]


def test_sections_for_other_protocols_are_omitted(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "listen stats\n  bind :9000\n  stats enable\n"
        "frontend web\n  bind :80\n  default_backend a\nbackend a\n  server s a:1\n"
    )
    assert list(made.listeners) == ["http"]
    assert "listen stats: this listener is left out; `balancer status`" in made.omissions


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("backend a\n  server s a:1\n", "there is no frontend with a backend"),
        ("frontend web\n  bind :{{ port }}\n", "haproxy.cfg:5: {{ port }} belongs to a template"),
    ],
)
def test_an_unusable_file_is_refused_with_the_reason(whole, text: str, message: str) -> None:  # type: ignore[no-untyped-def]
    with pytest.raises(MigrationError) as caught:
        whole(text)
    assert message in str(caught.value)


def test_server_templates_are_imported_beside_statistics(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("listen app\n  bind :80\n  stats enable\n  server-template web 1-2 app.example:8080\n")
    assert made.routes[0]["pool"] == "app"
    assert "app.example:8080" in str(made.pools["app"]["backends"])


def test_error_files_become_error_pages(whole, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    page = tmp_path / "503.http"
    page.write_text("HTTP/1.0 503 Service Unavailable\r\nContent-Type: text/html\r\n\r\n<h1>Sorry</h1>")
    made: Result = whole(
        f"  errorfile 503 {page}\n  errorfile 502 /missing/502.http\n  errorfile 408 /dev/null\n"
        "frontend web\n  bind :80\n  use_backend a if { path /a }\n  default_backend b\n"
        f"backend a\n  server s a:1\n  errorfile 504 {page}\nbackend b\n  server s b:1\n"
    )
    assert made.listeners["http"]["error_pages"] == {"503": str(page)}
    assert [route.get("error_pages") for route in made.routes] == [{"503": str(page), "504": str(page)}, None]
    assert "there is no file /missing/502.http here" in made.omissions


def test_requests_without_a_backend_get_503(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "frontend web\n  bind :80\n  use_backend a if { hdr(host) a.example }\nbackend a\n  server s a:1\n"
    )
    assert [(route.get("match"), route.get("respond")) for route in made.routes] == [
        ({"hosts": ["a.example"]}, None),
        (None, {"status": "503"}),
    ]


def test_the_proxy_protocol_is_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "frontend web\n  bind :80 accept-proxy\n  use_backend b if { path /b }\n  default_backend a\n"
        "backend a\n  server s a:1 send-proxy-v2-ssl\nbackend b\n  server s b:1 send-proxy check\n"
    )
    assert made.listeners["http"]["proxy_protocol"] == ["0.0.0.0/0", "::/0"]
    assert "write only the addresses of the load balancers" in made.text
    assert {name: pool["proxy_protocol"] for name, pool in made.pools.items()} == {"a": "v2", "b": "v1"}


USERS = """
userlist staff
  group admins users ann
  group others
  user ann password $5$RKVOPx0w4WctJl/H$PSjoWP0Vww5JYaogTcBNuhBn7vMbNPqAf6hBPqQmUB4
  user bob insecure-password pw groups others
userlist odd
  user ann password $7$unknown
"""
SITE = "frontend web\n  bind :80\n{rules}\n  default_backend a\nbackend a\n  server s a:1\n"


@pytest.mark.parametrize(
    ("rules", "users", "realm"),
    [
        ("  acl known http_auth(staff)\n  http-request auth realm Staff unless known", ["ann", "bob"], "Staff"),
        ("  http-request auth if !{ http_auth_group(staff) admins }", ["ann"], "web"),
        ("  http-request deny unless { http_auth_group(staff) others }", ["bob"], "web"),
    ],
)
def test_passwords_are_imported(whole, rules: str, users: list[str], realm: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(USERS + SITE.format(rules=rules))
    (route,) = made.routes
    assert [line.partition(":")[0] for line in route["basic_auth"]["users"]] == users
    assert route["basic_auth"]["realm"] == realm


def test_a_password_can_apply_to_some_paths(whole) -> None:  # type: ignore[no-untyped-def]
    rules = "  http-request auth if { path_beg /admin/ } !{ http_auth(staff) }"
    made: Result = whole(USERS + SITE.format(rules=rules))
    assert [(route.get("match"), "basic_auth" in route) for route in made.routes] == [
        ({"path_prefix": "/admin/"}, True),
        (None, False),
    ]


def test_all_clients_need_a_password_if_the_exceptions_have_no_counterpart(whole) -> None:  # type: ignore[no-untyped-def]
    rules = "  http-request auth unless { src a.example } or { http_auth(staff) }"
    made: Result = whole(USERS + SITE.format(rules=rules))
    assert "basic_auth" in made.routes[0]
    assert "match" not in made.routes[0]
    assert "it applies to all requests" in made.omissions


def test_a_site_with_an_unknown_password_hash_answers_403(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(USERS + SITE.format(rules="  http-request auth unless { http_auth(odd) }"))
    assert [route["respond"]["status"] for route in made.routes if "enabled" not in route] == ["403"]
    assert "no hash that the balancer can read" in made.omissions


@pytest.mark.parametrize("rule", ["auth unless { nbsrv(a) ge 1 }", "deny if { http_auth(staff) }", "auth"])
def test_logins_without_a_counterpart_keep_a_site_closed(whole, rule: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(USERS + SITE.format(rules=f"  http-request {rule}"))
    assert made.routes[0]["respond"]["status"] == "403"
    assert made.routes[-1]["enabled"] == "false"


def test_variables_in_addresses_need_no_quotes(whole) -> None:  # type: ignore[no-untyped-def]
    text = "frontend web\n  bind $LISTEN_IP:$PORT\n  default_backend a\nbackend a\n  server s $APP_HOST:81\n"
    made = whole(text, PORT="8000")
    assert made.listeners["web"]["bind"] == "${LISTEN_IP:-127.0.0.1}:${PORT}"
    assert made.pools["a"]["backends"] == ["${APP_HOST:-app-host.invalid}:81"]


def test_hop_by_hop_header_fields_are_left_out_and_other_fields_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    rules = "  http-response set-header Keep-Alive timeout=5\n  http-response set-header X-Frame-Options DENY\n"
    made = whole(f"frontend web\n  bind :80\n{rules}  default_backend a\nbackend a\n  server s a:1\n")
    assert made.routes[0]["headers"] == {"response": {"set": {"X-Frame-Options": "DENY"}}}


def test_header_fields_can_contain_variables(whole) -> None:  # type: ignore[no-untyped-def]
    rules = (
        "  http-request set-var(txn.origin) req.hdr(Origin)\n"
        "  http-response set-header Access-Control-Allow-Origin %[var(txn.origin)]\n"
    )
    made = whole(f"frontend web\n  bind :80\n{rules}  default_backend a\nbackend a\n  server s a:1\n")
    assert made.routes[0]["headers"]["response"]["set"] == {"Access-Control-Allow-Origin": "{header.Origin}"}
    assert not made.omissions


@pytest.mark.parametrize(("path", "role"), [("/replica", "replica"), ("/status", "active")])
def test_sessions_end_when_their_server_is_marked_down(whole, path: str, role: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        f"""
listen db
  bind 127.0.0.1:5000
  mode tcp
  option httpchk OPTIONS {path}
  default-server inter 3s on-marked-down shutdown-sessions
  server pg1 127.0.0.1:5432 check port 8008
  server pg2 127.0.0.1:5433 check port 8009
  server pg3 127.0.0.1:5434 check
"""
    )
    pool = made.pools["db"]
    check = {"path": path, "method": "OPTIONS", "interval": "3s", "role": role}
    assert pool["health_check"] == check | {"fast_interval": "3s", "timeout": "3s", "healthy_after": "2"}
    assert "panic_threshold" not in pool, "a role has no panic"
    assert pool["backends"] == [
        {"name": "pg1", "address": "127.0.0.1:5432", "check_port": "8008"},
        {"name": "pg2", "address": "127.0.0.1:5433", "check_port": "8009"},
        {"name": "pg3", "address": "127.0.0.1:5434"},
    ]


def test_a_check_that_only_connects_does_not_wait_for_an_answer(whole) -> None:  # type: ignore[no-untyped-def]
    text = "listen web\n  bind :80\n  timeout check 10s\n  server s a:1 check inter 1s\n"
    assert whole(text).pools["web"]["health_check"] == {"type": "tcp", "interval": "1s", "timeout": "1s"}


def test_certificate_files_for_backends_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    servers = "backend a\n  server s a:1 ssl verify required ca-file ca.pem crt me.pem\n"
    bases = "global\n  ca-base /etc/ca\n  crt-base /etc/crt\n"
    made: Result = whole(f"{bases}frontend web\n  bind :80\n  default_backend a\n{servers}")
    assert made.pools["a"]["tls"] == {"ca": "/etc/ca/ca.pem", "cert": "/etc/crt/me.pem", "key": "/etc/crt/me.pem"}


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("", None),
        ("ssl", None),
        ("ssl check-ssl port 8008", None),
        ("check-sni db.test", None),
        ("ssl no-check-ssl", "off"),
        ("ssl port 8008", "off"),
        ("check-ssl port 8008 verify none", {"verify": "false"}),
        ("check-ssl ca-file /ca.pem crt /me.pem", {"ca": "/ca.pem", "cert": "/me.pem", "key": "/me.pem"}),
        ("ssl ca-file /ca.pem sni str(a.test) check-sni db.test", {"ca": "/ca.pem", "server_name": "db.test"}),
    ],
)
def test_health_checks_use_tls_if_those_of_haproxy_do(whole, words: str, expected: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f"listen a\n  bind :80\n  server s a:1 check {words}\n")
    assert made.pools["a"]["health_check"].get("tls") == expected
    assert "Left out" not in made.text


def test_health_checks_with_different_tls_get_a_note(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("listen a\n  bind :80\n  server s a:1 check check-ssl\n  server t b:1 check\n")
    assert "all health checks of a pool get the same `tls`" in made.text


def test_an_option_of_a_server_wins_over_its_negation_in_the_defaults(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "listen a\n  bind :80\n  default-server no-ssl no-check-ssl\n  server s a:1 ssl check check-ssl\n"
    )
    assert made.pools["a"]["tls"] == {}
    assert "tls" not in made.pools["a"]["health_check"]
