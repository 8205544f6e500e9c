"""If the import has no counterpart for a protection by HAProxy, the part stays closed."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.samples.imported import Result, imported

SITE = """
defaults
  mode http
frontend web
  bind :80
{rules}
  use_backend b if {{ path_beg /b/ }}
  default_backend a
backend a
  server s a:1
backend b
  server s b:1
{after}
"""


@pytest.fixture
def site(tmp_path: Path):  # type: ignore[no-untyped-def]
    def read(*rules: str, after: str = "") -> Result:
        text = SITE.format(rules="\n".join(f"  {rule}" for rule in rules), after=after)
        return imported(text, tmp_path, "haproxy.cfg")

    return read


def refused(made: Result) -> list[Any]:
    """Return the conditions of all routes that answer with 403."""
    return [route.get("match") for route in made.routes if route.get("respond", {}).get("status") == "403"]


@pytest.mark.parametrize("named", ["defaults base", "defaults"])
def test_rules_of_the_defaults_apply_before_those_of_a_section(tmp_path: Path, named: str) -> None:
    text = f"""
{named}
  mode http
  acl inside src 10.0.0.0/8
  http-request deny unless inside
frontend web
  bind :80
  acl inside src 192.0.2.0/24
  use_backend b if inside
  default_backend a
defaults
  mode http
backend a
  server s a:1
backend b
  server s b:1
"""
    made = imported(text, tmp_path, "haproxy.cfg")
    assert refused(made) == [{"not": {"client": "10.0.0.0/8"}}]
    assert made.routes[1]["match"] == {"client": "192.0.2.0/24"}


@pytest.mark.parametrize(
    ("rule", "match"),
    [
        ("filter spoe engine coraza config coraza.cfg", None),
        ("http-request lua.check_token if { path_beg /admin/ }", {"path_prefix": "/admin/"}),
        ("http-request use-service lua.hello if { path /hello }", {"path": "/hello"}),
        ("http-request send-spoe-group waf check", None),
        ("http-request future-action if { path /x }", {"path": "/x"}),
        ("future-keyword 1", None),
        ("http-request return status 404 if { path /x } { rand(100) lt 50 }", {"path": "/x"}),
        ("http-request deny if { path /x } { src -f missing.lst }", {"path": "/x"}),
        ("http-request deny if missing-acl", None),
        ("http-request deny if { baseq -m beg a.example/x }", None),
        ("reqirep ^([^\\ ]*)\\ /api/(.*) \\1\\ /\\2", None),
        ("http-request redirect location /login if !{ req.cook(id),map(ids.map) -m found }", None),
        ("http-response deny if { res.hdr(X-Internal) -m found }", None),
        ("tcp-request session reject if { path /x } !{ ssl_c_sha1,hex AA }", {"path": "/x"}),
        ("tcp-request content reject if { req.payload(0,4) -m bin 00 }", None),
        ("tcp-request connection expect-netscaler-cip layer4", None),
        ("http-request add-acl(banned.lst) %[src] if { path /trap }", {"path": "/trap"}),
    ],
)
def test_requests_behind_an_unsupported_access_rule_are_refused(site, rule: str, match: Any) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(rule)
    assert refused(made) == [match]
    assert "stays closed" in made.omissions


@pytest.mark.parametrize(
    "rule",
    [
        "filter compression",
        "option httpclose",
        "no option httpclose",
        "tcp-request inspect-delay 5s",
        "tcp-request content accept if WAIT_END",
        "http-request capture req.hdr(Host) len 20",
        "http-request wait-for-body time 5s",
        "http-request deny if { src_conn_cur ge 100 }",
        "http-request redirect location /sorry if { nbsrv(a) lt 1 }",
        "http-request redirect scheme https if { rand(2) 1 }",
    ],
)
def test_unsupported_rules_close_no_route_if_they_cannot_refuse_clients(site, rule: str) -> None:  # type: ignore[no-untyped-def]
    assert refused(site(rule)) == []


def test_all_requests_are_refused_if_a_refusal_tests_an_unknown_variable(site) -> None:  # type: ignore[no-untyped-def]
    deny = "http-request deny unless { var(txn.known) -m found }"
    known: Result = site("http-request set-var(txn.known) req.hdr(X-Key)", deny)
    assert refused(known) == [{"not": {"headers": {"X-Key": "*"}}}]
    unknown: Result = site("http-request set-var(txn.known) req.hdr(X-Key) if { path /x }", deny)
    assert refused(unknown) == [None]


def test_requests_are_refused_if_the_condition_for_their_backend_is_unknown(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("use_backend b if { path_beg /x/ } !{ src -f staff.lst }")
    assert refused(made) == [{"path_prefix": "/x/"}]
    assert made.routes[-1] == {"name": "a", "pool": "a"}


@pytest.mark.parametrize("criterion", ["path_beg", "hdr(host) -i", "hdr(X-Key)"])
@pytest.mark.parametrize(("word", "refusals"), [("if", []), ("unless", [None])])
def test_an_empty_pattern_file_matches_no_request(  # type: ignore[no-untyped-def]
    site, tmp_path: Path, criterion: str, word: str, refusals: list[None]
) -> None:
    (tmp_path / "empty.lst").write_text("# nobody yet\n")
    assert refused(site(f"http-request deny {word} {{ {criterion} -f empty.lst }}")) == refusals


@pytest.mark.parametrize(("word", "refusals"), [("if", []), ("unless", [None])])
def test_a_criterion_without_patterns_matches_no_request(site, word: str, refusals: list[None]) -> None:  # type: ignore[no-untyped-def]
    assert refused(site(f"http-request deny {word} {{ src }}")) == refusals
    assert refused(site(f"http-request deny {word} {{ path_beg }}")) == refusals


def test_an_unsupported_rule_of_a_backend_closes_only_requests_to_this_backend(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(after="  http-request lua.check_token")
    assert refused(made) == [{"path_prefix": "/b/"}]


def test_a_deny_rule_for_a_path_or_a_rate_becomes_a_refusal_and_a_rate_limit(site) -> None:  # type: ignore[no-untyped-def]
    table = "stick-table type ip size 1m expire 30s store http_req_rate(10s)"
    made: Result = site(table, "http-request deny if { path /x } || { src_http_req_rate gt 20 }")
    assert refused(made) == [{"path": "/x"}]
    assert all("rate_limits" in route for route in made.routes if "pool" in route)


def test_fixed_answers_after_a_login_rule_still_require_the_login(site) -> None:  # type: ignore[no-untyped-def]
    users = "userlist staff\n  user ann insecure-password pw\n"
    rules = ("http-request auth unless { http_auth(staff) }", "http-request return status 200 if { path /secret }")
    made: Result = site(*rules, after=users)
    assert all("basic_auth" in route for route in made.routes)


def test_a_header_is_always_removed_if_the_exceptions_to_its_removal_are_unknown(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request del-header X-User unless { src -f staff.lst }")
    assert made.listeners["http"]["headers"] == {"request": {"remove": ["X-User"]}}


LISTENERS = """
defaults
  mode {mode}
listen internal
  bind 127.0.0.1:81 {option}
  server s a:1
listen public
  bind 127.0.0.1:82
  server s b:1
"""


@pytest.mark.parametrize(
    "option",
    ["interface eth1", "accept-netscaler-cip 1", "ssl crt a.pem ca-file ca.pem verify required crl-file x.pem"],
)
def test_unsupported_options_of_an_address_close_its_listener(tmp_path: Path, option: str) -> None:
    made = imported(LISTENERS.format(mode="http", option=option), tmp_path, "haproxy.cfg")
    assert refused(made) == [None]
    assert [len(each["routes"]) for each in made.listeners.values()] == [2, 1]
    made = imported(LISTENERS.format(mode="tcp", option=option), tmp_path, "haproxy.cfg")
    assert [each.get("deny") for each in made.listeners.values()] == [["all"], None]


def test_the_proxy_protocol_can_be_limited_to_some_peers(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("tcp-request connection expect-proxy layer4 if { src 10.0.0.0/8 }")
    assert made.listeners["http"]["proxy_protocol"] == ["10.0.0.0/8"]


def test_a_disabled_frontend_stays_off(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(after="listen old\n  bind :81\n  disabled\n  server s c:1\n")
    assert list(made.listeners) == ["http"]


SECURE = """
defaults
  mode http
frontend web
  bind :80
  bind :443 ssl {options}
  redirect scheme https code 301 if !{{ ssl_fc }}
  default_backend a
backend a
  server s a:1
"""


@pytest.mark.parametrize(("site", "refusals"), [("verify required ca-file ca.pem", [None]), ("alpn h2", [])])
def test_single_sites_can_require_client_certificates(tmp_path: Path, site: str, refusals: list[None]) -> None:
    (tmp_path / "sites.txt").write_text(f"# certificates\nopen.pem open.example\nstaff.pem [{site}] staff.example\n")
    made = imported(SECURE.format(options="crt-list sites.txt"), tmp_path, "haproxy.cfg")
    tls = made.listeners["https"]["tls"]
    assert [Path(each["cert"]).name for each in tls["certificates"]] == ["open.pem", "staff.pem"]
    assert refused(made) == refusals
    assert ("give these sites a listener of their own" in made.omissions) == bool(refusals)


@pytest.mark.parametrize("options", ["crt-list missing.txt", "crt /missing/ ca-file ca.pem verify required"])
def test_a_site_is_closed_if_it_may_verify_clients_but_its_certificates_are_missing(
    tmp_path: Path, options: str
) -> None:
    made = imported(SECURE.format(options=options), tmp_path, "haproxy.cfg")
    assert refused(made) == [{"values": {"{scheme}": "http"}}, None]


def test_one_address_can_require_client_certificates(tmp_path: Path) -> None:
    options = "crt a.pem ca-file ca.pem verify required\n  bind :8443 ssl crt a.pem ca-file ca.pem verify optional"
    made = imported(SECURE.format(options=options), tmp_path, "haproxy.cfg")
    found = {each["bind"]: each["tls"].get("client_auth") for each in made.listeners.values() if "tls" in each}
    assert found == {"0.0.0.0:443": None, "0.0.0.0:8443": "optional"}


def test_refusals_after_a_closed_part_are_kept_as_disabled_routes(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request lua.check_token", "http-request deny if { path_beg /x/ }")
    assert [(route.get("match"), route.get("enabled")) for route in made.routes[:2]] == [
        (None, None),
        ({"path_prefix": "/x/"}, "false"),
    ]


def test_requests_are_refused_if_the_map_file_for_their_backend_is_missing(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("use_backend %[req.hdr(host),lower,map(missing.map,b)] if { path_beg /x/ }")
    assert refused(made) == [{"path_prefix": "/x/"}]


@pytest.mark.parametrize("rule", ["accept if { src_http_req_rate(t) lt 10 }", "accept if { src -f missing.lst }"])
def test_a_tcp_listener_accepts_no_clients_if_the_allowed_clients_are_unknown(tmp_path: Path, rule: str) -> None:
    rules = f"  tcp-request connection {rule}\n  tcp-request connection reject\n"
    text = f"defaults\n  mode tcp\nlisten db\n  bind :5432\n{rules}  server s a:1\n"
    assert imported(text, tmp_path, "haproxy.cfg").listeners["db"]["deny"] == ["all"]


@pytest.mark.parametrize(
    ("rule", "deny"),
    [
        ("use_backend b if { src 10.0.0.0/8 }", ["all"]),
        ("use_backend a if { src 10.0.0.0/8 }", None),
        ("filter spoe engine waf", ["all"]),
    ],
)
def test_a_tcp_frontend_accepts_no_clients_if_their_backend_is_unknown(
    tmp_path: Path, rule: str, deny: list[str] | None
) -> None:
    text = SITE.replace("mode http", "mode tcp").replace("use_backend b if", "# ").format(rules=f"  {rule}", after="")
    made = imported(text, tmp_path, "haproxy.cfg")
    assert made.listeners["web"].get("deny") == deny


def test_a_tcp_frontend_can_use_backends_for_http(tmp_path: Path) -> None:
    text = (
        "defaults\n  mode tcp\nfrontend web\n  bind :80\n  default_backend a\nbackend a\n  mode http\n  server s a:1\n"
    )
    assert imported(text, tmp_path, "haproxy.cfg").routes == [{"name": "a", "pool": "a"}]


def test_optional_client_certificates_for_one_site_do_not_open_other_sites(tmp_path: Path) -> None:
    (tmp_path / "sites.txt").write_text("open.pem [verify optional] open.example\nstaff.pem staff.example\n")
    options = "crt-list sites.txt ca-file ca.pem verify required"
    made = imported(SECURE.format(options=options), tmp_path, "haproxy.cfg")
    assert "client_auth" not in made.listeners["https"]["tls"]
    assert refused(made) == [None]


def test_certificates_that_haproxy_orders_cause_a_note(tmp_path: Path) -> None:
    lines = " alpn http/1.1\n  ssl-f-use crt a.pem acme LE domains a.example,b.example"
    made = imported(f"{SECURE.format(options=lines)}acme LE\n  contact me@a.example\n", tmp_path, "haproxy.cfg")
    assert refused(made) == [{"values": {"{scheme}": "http"}}, None]
    assert "write `tls.acme`" in made.omissions


@pytest.mark.parametrize(
    ("rules", "match"),
    [
        (["http-request set-path /site%[path]", "http-request deny if { path_beg /site/x }"], {"path_prefix": "/x*"}),
        (["http-request set-header X-Key 1 if { src 10.0.0.1 }", "http-request deny unless { hdr(X-Key) 1 }"], None),
        (["http-request set-src hdr(X-Forwarded-For)", "http-request deny unless { src 10.0.0.0/8 }"], None),
        (
            ["http-request return status 200", "tcp-request connection reject if { src 10.0.0.0/8 }"],
            {"client": "10.0.0.0/8"},
        ),
        (["redirect location /new", "http-request deny if { path /x }"], {"path": "/x"}),
        (["http-request deny if { path,lower /x }"], {"path_regex": "(?i)^/x$"}),
        (
            ["http-request deny if { path_beg /x } { path_end .php }"],
            {"path_prefix": "/x*", "path_regex": ".*\\.php"},
        ),
        (["http-request deny unless { src_conn_cur gt 9 }"], None),
    ],
)
def test_rules_have_the_same_order_and_values_as_in_haproxy(  # type: ignore[no-untyped-def]
    site, rules: list[str], match: Any
) -> None:
    made: Result = site(*rules)
    assert made.routes[0].get("match") == match
    assert made.routes[0]["respond"]["status"] == "403"


@pytest.mark.parametrize("accepted", ["connection accept if { src 10.0.0.0/8 }", "connection accept"])
def test_a_tcp_connection_accept_rule_does_not_skip_the_content_reject_rules(tmp_path: Path, accepted: str) -> None:
    rules = f"  tcp-request content reject if {{ src 10.1.0.0/16 }}\n  tcp-request {accepted}\n"
    text = f"defaults\n  mode tcp\nlisten db\n  bind :5432\n{rules}  server s a:1\n"
    assert imported(text, tmp_path, "haproxy.cfg").listeners["db"]["deny"] == ["10.1.0.0/16"]
