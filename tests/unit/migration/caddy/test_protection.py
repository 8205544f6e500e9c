"""Caddyfiles: if Caddy refuses clients, the result does the same, or the part stays closed."""

import pytest

from tests.support.samples.imported import Result

_CLIENTS = """
tls {
  client_auth {
    mode MODE
    trusted_ca_cert_file FILE
  }
}
"""


def _demanding(mode: str, file: str = "/ca.pem") -> str:
    return _CLIENTS.replace("MODE", mode).replace("FILE", file)


def test_client_certificates_can_be_required_for_one_site(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        f"a.example.com {{\n{_demanding('require_and_verify')}\nreverse_proxy a:1\n}}\n"
        "b.example.com {\nreverse_proxy b:1\n}\n"
    )
    tls = made.listeners["https"]["tls"]
    assert (tls["client_ca"], tls["client_auth"]) == ("/ca.pem", "optional")
    first = made.routes[0]
    assert first["match"] == {"hosts": ["a.example.com"], "not": {"values": {"{tls.verify}": "SUCCESS"}}}
    assert first["respond"]["status"] == "403"
    assert [route.get("pool") for route in made.routes[1:]] == ["a", "b"]


def test_a_site_with_optional_client_certificates_stays_open(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f"a.example.com {{\n{_demanding('verify_if_given')}\nreverse_proxy a:1\n}}\n")
    assert [route.get("pool") for route in made.routes] == ["a"]


def test_a_site_that_needs_a_second_client_certificate_authority_answers_403(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        f"a.example.com {{\n{_demanding('require_and_verify')}\nreverse_proxy a:1\n}}\n"
        f"b.example.com {{\n{_demanding('require_and_verify', '/other.pem')}\nreverse_proxy b:1\n}}\n"
    )
    assert "pool" not in next(route for route in made.routes if route["match"]["hosts"] == ["b.example.com"])
    assert "this part answers with 403 and stays closed" in made.omissions


@pytest.mark.parametrize(
    "refusal", ["abort @out", "respond @out 403", "error @out 401", "handle @out {\nrespond 404\n}"]
)
def test_a_refusal_is_kept_even_if_a_part_of_its_condition_is_unknown(whole, refusal: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        f":80 {{\n@out {{\npath /admin/*\nexpression `size({{path}}) > 9`\n}}\n{refusal}\nreverse_proxy a:1\n}}\n"
    )
    assert made.routes[0]["match"] == {"path_regex": "(?i)/admin/.*"}
    assert made.routes[0]["respond"]["status"] == "403"
    assert "stays closed" in made.omissions
    assert made.routes[-1]["pool"] == "a"


def test_a_network_written_with_host_bits_is_accepted(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\n@out not remote_ip 10.0.0.7/8\nrespond @out 403\nreverse_proxy a:1\n}\n")
    assert made.routes[0]["match"] == {"not": {"client": "10.0.0.0/8"}}


def test_protected_paths_match_in_upper_and_lower_case(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nrespond /admin/* 403\nrespond /x.y 403\nreverse_proxy a:1\n}\n")
    refused = [route["match"] for route in made.routes if "respond" in route]
    assert {"path_regex": "(?i)/admin/.*"} in refused
    assert {"path_regex": "(?i)^/x\\.y$"} in refused


def test_a_site_with_a_login_of_an_unknown_plugin_answers_403(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\ntailscale_auth\nreverse_proxy a:1\n}\n")
    assert made.routes[0]["respond"]["status"] == "403"


def test_passwords_in_variables_stay_variables(whole) -> None:  # type: ignore[no-untyped-def]
    text = ":80 {\nbasic_auth {\n{$NAME} {$HASH}\n}\nreverse_proxy a:1\n}\n"
    stored = "$2a$14$" + "a" * 53
    made: Result = whole(text, NAME="ann", HASH=stored)
    login = made.routes[0].get("basic_auth") or made.listeners["http"]["basic_auth"]
    assert login["users"] == ["${NAME}:${HASH}"]
    closed: Result = whole(text)
    assert closed.routes[0]["respond"]["status"] == "403"
    assert "$HASH has no hash of a password here; set it and import again" in closed.omissions


def test_clients_cannot_replace_fields_of_the_login(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        ":80 {\nforward_auth login:1 {\nuri /check\ncopy_headers Remote-User\n}\n"
        "reverse_proxy a:1 {\nheader_up Remote-User {http.request.header.Remote-User}\n}\n}\n"
    )
    assert "Remote-User: " not in made.text


def test_a_request_field_whose_value_cannot_be_imported_is_removed(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        ":80 {\nrequest_header X-User {http.auth.x.y}\n"
        "reverse_proxy a:1 {\nheader_up X-Group {http.auth.x.z}\nheader_up X-Forwarded-Proto {http.vars.x}\n}\n}\n"
    )
    assert made.routes[0]["headers"] == {"request": {"remove": ["X-User", "X-Group"]}}


def test_hop_by_hop_header_fields_are_left_out_and_other_fields_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nheader {\nConnection close\nX-Frame-Options DENY\n}\nreverse_proxy a:1\n}\n")
    assert made.routes[0]["headers"] == {"response": {"add": {"X-Frame-Options": "DENY"}}}


def test_other_certificate_authorities_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    site = "a.example.com {\nreverse_proxy a:1\n}\n"
    made: Result = whole("{\nacme_ca https://ca.example/dir\nacme_ca_root /root.pem\n}\n" + site)
    acme = made.listeners["https"]["tls"]["acme"]
    assert (acme["authority"], acme["authority_ca"]) == ("https://ca.example/dir", "/root.pem")
    customers: Result = whole("{\nacme_ca https://acme.zerossl.com/v2/DV90\n}\n" + site)
    assert "authority" not in customers.listeners["https"]["tls"]["acme"]
    assert "Let's Encrypt is used" in customers.omissions
    internal: Result = whole("{\nlocal_certs\n}\n" + site)
    assert "acme:" not in internal.text


def test_variables_and_imports_can_contain_whole_lines(whole) -> None:  # type: ignore[no-untyped-def]
    text = "{\n{$OPTIONS}\n}\n{$MORE}\n(app) {\nreverse_proxy {args[0]} {\n{block}\n}\n}\n"
    text += ":80 {\nimport app a:1 {\nlb_policy cookie\n}\n}\n"
    made: Result = whole(text)
    assert made.pools["a"]["sticky"] == "cookie"
    assert len(made.routes) == 1
    more: Result = whole(text, MORE=":81 {\nreverse_proxy b:1\n}")
    assert set(more.pools) == {"a", "b"}


def test_the_status_after_a_multiline_response_text_is_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nrespond <<END\n  Closed\n  today\n  END 503\n}\n")
    assert made.routes[0]["respond"] == {"status": "503", "body": "Closed\ntoday"}


def test_requests_to_a_block_without_a_handler_do_not_reach_other_blocks(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nhandle /internal/* {\nmetrics\n}\nhandle {\nreverse_proxy a:1\n}\n}\n")
    assert made.routes[0]["match"] == {"path_regex": "(?i)/internal/.*"}
    assert made.routes[0]["respond"] == {"status": "404"}
    shared: Result = whole(
        ":80 {\nhandle_path /docs/* {\nroot * /docs\n}\nhandle /x/* {\nreverse_proxy a:1\n}\nfile_server\n}\n"
    )
    files = {route.get("match", {}).get("path_prefix", ""): route.get("files") for route in shared.routes}
    assert files == {"/docs/": {"root": "/docs"}, "/x/": None, "": {"root": "/srv"}}
    assert shared.routes[0]["rewrite"] == {"strip_prefix": "/docs"}


def test_a_path_pattern_can_end_in_the_middle_of_a_name(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nrespond /admin* 403\nreverse_proxy a:1 b:1 {\nlb_policy first\n}\n}\n")
    assert made.routes[0]["match"] == {"path_regex": "(?i)/admin.*"}
    assert (made.pools["a"]["strategy"], made.pools["a"]["backends"]) == ("first", ["a:1", "b:1"])


def test_a_folder_for_some_paths_does_not_apply_to_other_paths(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nroot /a/* /first\nroot * /second\nfile_server\n}\n")
    assert [route["files"] for route in made.routes] == [{"root": "/first"}, {"root": "/second"}]


def test_redirects_use_the_path_without_the_prefix_of_their_block(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nhandle_path /old/* {\nredir https://new.example{uri}\n}\nreverse_proxy a:1\n}\n")
    assert made.routes[0]["match"] == {"path_regex": "/old(/.*)"}
    assert made.routes[0]["redirect"]["to"] == "https://new.example{1}{query}"


def test_a_named_route_answers_403_because_it_may_contain_a_login(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        ":80 {\nhandle /admin {\ninvoke secret\n}\nreverse_proxy a:1\n}\n&(secret) {\nreverse_proxy b:1\n}\n"
    )
    assert made.routes[0]["match"] == {"path_regex": "(?i)^/admin$"}
    assert made.routes[0]["respond"]["status"] == "403"


def test_no_route_for_upper_case_paths_is_added_if_all_paths_are_protected(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        ":80 {\nforward_auth login:1 {\nuri /check\n}\nreverse_proxy /admin/* a:1\nreverse_proxy b:1\n}\n"
    )
    assert [route["pool"] for route in made.routes] == ["a", "b"]


def test_requests_are_refused_if_the_condition_for_a_login_redirect_is_unknown(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\n@new expression `size({path}) > 9`\nredir @new /login\nreverse_proxy a:1\n}\n")
    assert made.routes[0]["respond"]["status"] == "403"


def test_a_site_that_replaces_errors_of_backends_stays_open(whole) -> None:  # type: ignore[no-untyped-def]
    text = ":80 {\nreverse_proxy a:1 {\n@x MATCHER\nhandle_response @x {\nrespond 404\n}\n}\n}\n"
    errors: Result = whole(text.replace("MATCHER", "status 404 5xx"))
    assert [route.get("pool") for route in errors.routes] == ["a"]
    others: Result = whole(text.replace("MATCHER", "header X-Private *"))
    assert others.routes[0]["respond"]["status"] == "403"


def test_hosts_for_which_no_authority_issues_certificates_cause_a_note(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("localhost {\nreverse_proxy a:1\n}\na.com {\nreverse_proxy a:1\n}\n")
    assert made.omissions.count("the balancer is no authority") == 1
    assert "make a certificate for localhost" in made.omissions


@pytest.mark.parametrize("condition", ["header x-key 1", "vars {header.X-KEY} 1", "header_regexp X-Key ^1"])
def test_a_client_cannot_pass_a_condition_by_sending_a_field_that_caddy_removes(whole, condition: str) -> None:  # type: ignore[no-untyped-def]
    """Caddy removes this field before it tests the condition. Otherwise, the field would open this part."""
    made: Result = whole(
        f":80 {{\nrequest_header -X-Key\n@admin {condition}\nhandle @admin {{\nreverse_proxy admin:1\n}}\n"
        f"@others not {condition}\nrespond @others 403\nreverse_proxy a:1\n}}\n"
    )
    assert made.routes[0]["match"] == {"headers": {"X-Key": "*"}}
    assert made.routes[0]["respond"]["status"] == "403"
    assert "conditions behind it must not see X-Key of clients" in made.omissions


@pytest.mark.parametrize(
    ("text", "match"),
    [
        ("`!remote_ip('10.0.0.0/8')`", {"not": {"client": "10.0.0.0/8"}}),
        ("expression {method} == 'POST'", {"values_regex": {"{method}": "POST"}}),
        ("expression `path('/a/*') && !(method('PUT') || {host} != 'b')`", None),
    ],
)
def test_expressions_become_conditions(whole, text: str, match: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f":80 {{\n@out {text}\nrespond @out 403\nreverse_proxy a:1\n}}\n")
    several = {"path_regex": "(?i)/a/.*", "not": [{"methods": "PUT"}, {"not": {"values_regex": {"{host}": "b"}}}]}
    assert made.routes[0]["match"] == (match or several)
    assert not made.omissions


@pytest.mark.parametrize(
    ("refused", "fallback"),
    [("not path /public/*", None), ("path *.php /admin/*", "/index.html"), ("not remote_ip 10.0.0.0/8", "/index.html")],
)
def test_a_protected_page_is_not_used_as_the_fallback_for_missing_files(whole, refused: str, fallback: object) -> None:  # type: ignore[no-untyped-def]
    """Caddy tests the conditions after `try_files` with the path of this page."""
    made: Result = whole(f":80 {{\n@a {refused}\nrespond @a 403\ntry_files {{path}} /index.html\nfile_server\n}}\n")
    assert made.routes[-1]["files"].get("fallback_file") == fallback


@pytest.mark.parametrize("block", ["trust_pool file /ca.pem", "trust_pool file {\npem_file /ca.pem\n}"])
def test_authorities_of_client_certificates_are_imported(whole, block: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f"a.example.com {{\ntls {{\nclient_auth {{\n{block}\n}}\n}}\nreverse_proxy a:1\n}}")
    assert made.listeners["https"]["tls"]["client_ca"] == "/ca.pem"


@pytest.mark.parametrize(
    ("condition", "answer", "status"),
    [
        ("file", "respond @some 403", "403"),
        ("file", "error @some 404", "403"),
        ("file /off.html", "respond @some 503", None),  # a notice protects nothing
        ("not file", "respond @some 410", None),
    ],
)
def test_refusals_that_depend_on_files_are_imported_or_reported(
    whole, condition: str, answer: str, status: str | None
) -> None:  # type: ignore[no-untyped-def]
    text = f"http://a.example {{\n@some {{\npath /docs/*\n{condition}\n}}\n{answer}\nfile_server\n}}"
    made: Result = whole(text)
    assert made.routes[0].get("respond", {}).get("status") == status
    assert "@some" in made.omissions


def test_static_files_are_not_imported_if_this_would_bypass_a_login(whole) -> None:  # type: ignore[no-untyped-def]
    login = "basic_auth {\nanna $2a$14$Zkx19XLiW6VYouLHR5NmfOFU0z2GTNmpkT/5qqR7hx4IjWJPDhjvG\n}"
    static = "@static file\nhandle @static {\nfile_server\n}"
    made: Result = whole(f"http://a.example {{\n{static}\nhandle {{\n{login}\nreverse_proxy a:1\n}}\n}}")
    assert [("basic_auth" in route, "files" in route) for route in made.routes] == [(True, False)]
    assert "a route can have `files`, and a `pool` for requests without a file" in made.omissions


def test_an_import_directive_can_pass_named_blocks_to_its_snippet(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "(site) {\n{blocks.guard}\n{blocks.none}\nreverse_proxy a:1\n}\n"
        "http://a.example {\nimport site {\nguard {\nrespond /x 403\n}\n}\n}"
    )
    assert [route.get("respond", {}).get("status") for route in made.routes] == ["403", None]
    assert not made.omissions


def test_a_redirect_that_keeps_some_clients_out_matches_paths_in_any_case(whole) -> None:  # type: ignore[no-untyped-def]
    text = "@out {{\npath /admin/*\n{}\n}}\nredir @out /sorry\nreverse_proxy a:1\n"
    made: Result = whole(f"http://a.example {{\n{text.format('not remote_ip 10.0.0.0/8')}}}")
    assert made.routes[0]["match"]["path_regex"] == "(?i)/admin/.*"


def test_the_different_meaning_of_wildcards_causes_a_note(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("http://*.a.example {\nreverse_proxy a:1\n}")
    assert "*.example.com is not a.b.example.com" in made.remarks


def test_paths_keep_their_capital_letters(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "http://a.example {\nrespond /x/* 403\nhandle /X/* {\nreverse_proxy a:1\n}\nreverse_proxy b:1\n}"
    )
    assert made.routes[0]["match"]["path_regex"] == "(?i)/X/.*"


def test_a_login_service_does_not_get_fields_that_were_removed_before(whole) -> None:  # type: ignore[no-untyped-def]
    """Otherwise, clients could forge this field for the login service."""
    login = "forward_auth auth:1 {\nuri /check\n}\n"
    made: Result = whole(f"http://a.example {{\nroute {{\nrequest_header -X-Key\n{login}reverse_proxy a:1\n}}\n}}\n")
    assert made.routes[0]["forward_auth"]["headers"] == {"remove": ["X-Key"]}
    # Outside of `route`, Caddy asks the login service first.
    made = whole(f"http://a.example {{\nrequest_header -X-Key\n{login}reverse_proxy a:1\n}}\n")
    assert "headers" not in made.routes[0]["forward_auth"]


def test_several_login_services_keep_their_order(whole) -> None:  # type: ignore[no-untyped-def]
    first, second = (f"forward_auth {name}:1 {{\nuri /{name}\n}}\n" for name in ("bouncer", "login"))
    between = "request_header -X-Key\n"
    made: Result = whole(f"http://a.example {{\nroute {{\n{first}{between}{second}reverse_proxy a:1\n}}\n}}\n")
    assert made.routes[0]["forward_auth"] == [
        {"pool": "bouncer", "path": "/bouncer"},
        {"pool": "login", "path": "/login", "headers": {"remove": ["X-Key"]}},
    ]
