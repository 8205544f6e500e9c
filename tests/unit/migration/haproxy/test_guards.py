"""Rules of HAProxy that refuse clients: those with too many requests, or without a login at another service."""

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
  default_backend a
backend a
  server s a:1
backend login
  server s login:9091
backend seen
  stick-table type ip size 1m expire 10m store http_req_rate(1m),conn_cur
"""


@pytest.fixture
def site(tmp_path: Path):  # type: ignore[no-untyped-def]
    return lambda *rules: imported(SITE.format(rules="\n".join(f"  {rule}" for rule in rules)), tmp_path, "haproxy.cfg")


@pytest.mark.parametrize(
    ("rules", "limit"),
    [
        (
            [
                "stick-table type ip size 1m expire 30s store http_req_rate(10s)",
                "http-request track-sc0 src",
                "http-request deny deny_status 429 if { sc_http_req_rate(0) gt 20 }",
            ],
            {"requests": "20/10s"},
        ),
        (
            [
                "tcp-request content track-sc1 src table seen",
                "acl fast sc1_http_req_rate ge 101",
                "acl mark sc1_inc_gpc0 ge 0",
                "http-request silent-drop if fast mark",
            ],
            {"requests": "100/1m"},
        ),
        (["http-request deny if { src_http_req_rate(seen) gt 50 }"], {"requests": "50/1m"}),
        (
            [
                "http-request track-sc0 req.hdr(X-Key) table seen",
                "http-request deny if { sc_http_req_rate(0) gt 50 }",
            ],
            {"requests": "50/1m", "by": "{header.X-Key}"},
        ),
    ],
)
def test_rates_of_stick_tables_become_rate_limits(site, rules: list[str], limit: dict[str, str]) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(*rules)
    assert list(made.tree["rate_limits"].values()) == [limit]
    (route,) = made.routes
    assert route["rate_limits"] == list(made.tree["rate_limits"])
    assert made.omissions == ""


def test_limits_for_connections_are_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        "stick-table type ip size 1m store conn_cur,conn_rate(10s)",
        "tcp-request connection track-sc0 src",
        "tcp-request connection reject if { sc0_conn_cur gt 20 }",
        "tcp-request connection reject if { sc0_conn_rate ge 51 }",
    )
    (name,) = made.tree["rate_limits"]
    assert made.tree["rate_limits"][name] == {"connections": "50/10s"}
    assert made.listeners["http"]["rate_limits"] == [name]
    assert made.listeners["http"]["limits"] == {"max_connections_per_client": "20"}
    assert made.omissions == ""


def test_a_rate_limit_can_apply_to_some_paths(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request deny if { path_beg /login/ } { src_http_req_rate(seen) gt 5 }")
    assert [(route.get("match"), "rate_limits" in route) for route in made.routes] == [
        ({"path_prefix": "/login/"}, True),
        (None, False),
    ]


@pytest.mark.parametrize(
    ("rule", "advice"),
    [
        ("tcp-request connection reject if { src_conn_rate(seen) gt 10 }", "its stick table is not in this file"),
        ("http-request deny if { src_http_err_rate(seen) gt 10 }", "not its errors"),
        ("http-request deny if { src_http_req_rate(other) gt 10 }", "its stick table is not in this file"),
        ("http-request deny if { sc_http_req_rate(2) gt 10 }", "no rule has track-sc2"),
    ],
)
def test_other_limits_close_their_part(site, rule: str, advice: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(rule)
    assert advice in made.omissions
    assert "rate_limits" not in made.tree
    assert made.routes[0]["respond"] == {"status": "403"}


def test_refused_networks_are_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("tcp-request connection reject if { src 192.0.2.0/24 }")
    assert made.routes[0]["match"] == {"client": "192.0.2.0/24"}
    assert made.routes[0]["respond"] == {"status": "403"}


INTERCEPT = "http-request lua.auth-intercept login /api/authz/forward-auth HEAD * remote-user,remote-groups -"
REQUEST = "http-request lua.auth-request login /api/verify"
REFUSE = "http-request deny if !{ var(txn.auth_response_successful) -m bool }"


@pytest.mark.parametrize(
    ("rules", "login"),
    [
        (
            [INTERCEPT, REFUSE, "http-request redirect location %[var(txn.auth_response_location)] unless known"],
            {"pool": "login", "path": "/api/authz/forward-auth", "copy_headers": ["remote-user", "remote-groups"]},
        ),
        ([REQUEST, REFUSE], {"pool": "login", "path": "/api/verify"}),
    ],
)
def test_logins_by_another_service_are_imported(site, rules: list[str], login: dict[str, Any]) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("acl known var(txn.auth_response_successful) -m bool", *rules)
    (route,) = made.routes
    assert route["forward_auth"] == login
    assert made.pools["login"] == {"backends": ["login:9091"]}


def test_a_header_set_from_the_login_response_is_removed_and_reported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(REQUEST, "http-request set-header Remote-User %[var(req.auth_response_header.remote_user)]")
    assert made.routes[0]["headers"] == {"request": {"remove": ["Remote-User"]}}
    assert "name it in `copy_headers`" in made.omissions


def test_a_login_can_apply_to_some_hosts(site) -> None:  # type: ignore[no-untyped-def]
    condition = "{ hdr(host) -m reg -i ^(admin|home)\\.example\\.com }"
    made: Result = site("use_backend login if { hdr(host) login.example.com }", f"{INTERCEPT} if {condition}", REFUSE)
    assert [(route["pool"], "forward_auth" in route) for route in made.routes] == [
        ("login", False),
        ("a", True),
        ("a", False),
    ]


@pytest.mark.parametrize(
    "rule",
    [
        INTERCEPT.replace("login", "unknown", 1),
        INTERCEPT.replace("remote-user,remote-groups", "*"),
        f"{INTERCEPT} if {{ nbsrv(a) ge 1 }}",
    ],
)
def test_logins_without_a_counterpart_keep_the_site_closed(site, rule: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(rule, REFUSE)
    assert made.routes[0]["respond"]["status"] == "403"
    assert "stays closed" in made.omissions


@pytest.mark.parametrize(
    ("rules", "refused"),
    [
        (["http-request allow if { src 10.0.0.0/8 }", "http-request deny"], {"not": {"client": "10.0.0.0/8"}}),
        (
            ["tcp-request connection accept if { src 10.0.0.0/8 }", "tcp-request connection reject"],
            {"not": {"client": "10.0.0.0/8"}},
        ),
        # `accept` skips only the later rules in its own list.
        (["tcp-request connection accept if { src 10.0.0.0/8 }", "http-request deny"], None),
        (["tcp-request content accept if { src 10.0.0.0/8 }", "tcp-request connection reject"], None),
        (["http-response allow", "http-request deny"], None),
        (["http-request deny", "http-request allow"], None),
        (["http-request allow if { nbsrv(a) ge 1 }", "http-request deny"], None),
    ],
)
def test_allow_and_accept_skip_only_the_later_rules_of_their_own_list(  # type: ignore[no-untyped-def]
    site, rules: list[str], refused: dict[str, object] | None
) -> None:
    made: Result = site(*rules)
    assert made.routes[0]["respond"] == {"status": "403"}
    assert made.routes[0].get("match") == refused


def test_requests_that_an_allow_rule_accepts_still_get_a_backend(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request allow", "http-request deny", "use_backend a if { path /x }")
    assert [sorted(route) for route in made.routes] == [["name", "pool"]]


@pytest.mark.parametrize(
    ("rules", "match"),
    [
        (["http-request deny unless { src -f missing.lst }"], None),
        (["http-request deny if { path_beg /admin } !{ src -f missing.lst }"], {"path_prefix": "/admin*"}),
        (
            ["acl staff src 10.0.0.0/8", "acl staff src -f missing.lst", "http-request deny if !staff"],
            {"not": {"client": "10.0.0.0/8"}},
        ),
        (["http-request silent-drop unless { ssl_c_sha1,hex -m str AA }"], None),
        (["http-request deny unless { src a.example b.example }"], None),
        (["http-request deny if { path_beg /admin } !{ src a.example }"], {"path_prefix": "/admin*"}),
    ],
)
def test_requests_are_refused_if_a_deny_rule_has_unknown_exceptions(  # type: ignore[no-untyped-def]
    site, rules: list[str], match: dict[str, Any] | None
) -> None:
    made: Result = site(*rules)
    assert made.routes[0].get("match") == match
    assert made.routes[0]["respond"] == {"status": "403"}
    assert "stays closed" in made.omissions or "applies to all requests" in made.omissions


def test_a_network_written_with_host_bits_is_accepted(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request deny unless { src 10.0.0.7/8 }")
    assert made.routes[0]["match"] == {"not": {"client": "10.0.0.0/8"}}
    assert made.omissions == ""


def test_a_path_beg_refusal_also_covers_longer_names_with_the_same_beginning(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request deny if { path_beg /.ht }")
    assert [route.get("match") for route in made.routes if "respond" in route] == [{"path_prefix": "/.ht*"}]


@pytest.mark.parametrize(
    ("criterion", "pattern"), [("path_beg -i /admin", "(?i)/admin.*"), ("path -i /a.b", "(?i)^/a\\.b$")]
)
def test_refused_paths_can_ignore_upper_and_lower_case(site, criterion: str, pattern: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"http-request deny if {{ {criterion} }}")
    assert made.routes[0]["match"] == {"path_regex": pattern}


def test_a_refusal_that_has_no_effect_is_omitted(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request deny unless { hdr_cnt(host) 1 }")
    assert [route.get("pool") for route in made.routes] == ["a"]
    assert made.omissions == ""


def test_a_rate_limit_applies_to_the_requests_that_its_rule_counts(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        "http-request track-sc1 src table seen if { path_beg /login }",
        "http-request deny deny_status 429 if { sc_http_req_rate(1) gt 10 }",
    )
    assert [(route.get("match"), "rate_limits" in route) for route in made.routes] == [
        ({"path_prefix": "/login*"}, True),
        (None, False),
    ]


def test_users_with_a_login_can_be_refused_by_their_network(site) -> None:  # type: ignore[no-untyped-def]
    text = "http-request deny if !{ src 10.0.0.0/8 } { http_auth(people) }"
    made: Result = site(text)
    assert made.routes[0]["match"] == {"not": {"client": "10.0.0.0/8"}}
    assert made.routes[0]["respond"] == {"status": "403"}


@pytest.mark.parametrize("value", ["lua.user", "src,map_ip(users.map)"])
def test_a_request_field_whose_value_cannot_be_imported_is_removed(site, value: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        f"http-request set-header X-User %[{value}]",
        f"http-request set-header X-Forwarded-Proto %[{value}]",  # the balancer writes this field
    )
    assert made.routes[0]["headers"] == {"request": {"remove": ["X-User"]}}
    assert "so the field is not set" in made.omissions


def test_the_header_fields_of_an_answer_are_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        'http-request return hdr X-A 1 status 200 content-type text/plain string "ok" if { path /ping }'
    )
    assert made.routes[0]["respond"] == {"status": "200", "body": "ok", "content_type": "text/plain"}
    assert made.routes[0]["headers"] == {"response": {"set": {"X-A": "1"}}}


@pytest.mark.parametrize(
    ("condition", "match"),
    [
        ("url_sub -i select", {"values_regex": {"{target}": "(?i).*select.*"}}),  # the text can also be in the query
        ("url_beg /staff", {"path_prefix": "/staff*"}),
        ("query -m beg debug", {"values_regex": {"{raw_query}": "debug.*"}}),
        ("hdr(X-Role) guest", {"headers_regex": {"X-Role": r"(?:.*,\s*)?guest(?:\s*,.*)?"}}),  # or in a list
        ("req.fhdr(X-Role) guest", {"headers": {"X-Role": "guest"}}),
    ],
)
def test_a_refusal_can_depend_on_a_substring(site, condition: str, match: dict[str, Any]) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"http-request deny if {{ {condition} }}")
    assert made.routes[0] == {"name": made.routes[0]["name"], "match": match, "respond": {"status": "403"}}


def test_a_refusal_is_kept_if_the_next_refusal_is_omitted(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request deny if { path /staff }", "http-request deny if { path_len gt 50 }")
    assert made.order[:2] == ["staff", "everything-closed"]


def test_a_redirect_with_an_unknown_path_condition_refuses_no_requests(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request redirect location /new if { path,map(moved.map) -m found }")
    assert "has no counterpart" in made.omissions
    assert not any(route["name"] == "everything-closed" for route in made.routes)


def test_short_names_of_values_are_translated(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-request set-header X-DN %{+Q}[ssl_c_s_dn]", "http-request set-header X-B %b")
    assert made.routes[-1]["headers"]["request"] == {"set": {"X-DN": "{tls.subject}"}, "remove": ["X-B"]}
    assert "%b has no counterpart" in made.omissions


def test_redirects_of_backends_use_https(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("http-response replace-header Location ^http://(.*)$ https://\\1")
    assert made.routes[-1]["rewrite_responses"] == "https"
    assert made.omissions == ""


def test_two_login_services_are_asked_in_their_order(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(REQUEST, REFUSE, INTERCEPT, REFUSE)
    assert [each["path"] for each in made.routes[0]["forward_auth"]] == ["/api/verify", "/api/authz/forward-auth"]
