"""What keeps clients out in nginx also keeps them out after an import, or its part answers with 403."""

from pathlib import Path
from typing import Any

import pytest

from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain
from balancer.migration.equivalence import config_of
from tests.support.samples.imported import Result, imported


@pytest.fixture
def server(tmp_path: Path):  # type: ignore[no-untyped-def]
    """Import a server with these directives."""
    return lambda text: imported(f"server {{ listen 80; {text} }}", tmp_path, "nginx.conf")


def _open(made: Result) -> list[str]:
    """Return the names of the routes that serve clients without 403 before them."""
    served = []
    for route in made.routes:
        if route.get("respond", {}).get("status") == "403" and "match" not in route:
            break
        if route.get("enabled") != "false" and not {"respond", "redirect"} & set(route):
            served.append(str(route["name"]))
    return served


@pytest.mark.parametrize(
    "guard",
    [
        *("auth_pam x;", "auth_ldap x;", "auth_gss on;", "auth_digest x;", "auth_oidc x;", "auth_require $x;"),
        *("js_access a.b;", "access_by_lua_block { x }", "rewrite_by_lua_file x;", "modsecurity on;"),
        *("of_a_module_without_a_name;", "secure_link $arg_a;", "proxy_allow_upstream $x;", "include snippets/x.conf;"),
        "satisfy any; allow 10.0.0.0/8; deny all; auth_basic Staff;",  # without a file for the passwords
    ],
)
def test_requests_behind_an_access_rule_without_a_counterpart_are_refused(server, guard: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"location / {{ {guard} proxy_pass http://a:1; }}")
    assert _open(made) == []
    assert "answers with 403 and stays closed" in made.omissions
    made = server(f"{guard} location /x/ {{ proxy_pass http://a:1; }} location / {{ proxy_pass http://b:1; }}")
    assert _open(made) == []


def test_the_value_off_switches_an_inherited_access_rule_off(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "auth_pam Staff; location /free/ { auth_pam off; proxy_pass http://free:1; }"
        "location / { proxy_pass http://staff:1; }"
    )
    assert _open(made) == ["free"]


def test_a_location_with_satisfy_any_and_an_unknown_access_rule_stays_closed(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location / { satisfy any; allow 10.0.0.0/8; js_access a.b; proxy_pass http://a:1; }")
    assert _open(made) == []


def test_an_access_rule_in_a_condition_closes_only_matching_requests(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location / { if ($http_x_key) { js_access a.b; } proxy_pass http://a:1; }")
    assert made.routes[0]["match"] == {"headers": {"x-key": "*"}}
    assert made.routes[0]["respond"]["status"] == "403"


def test_clients_do_not_get_the_answers_of_internal_locations(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location /x { internal; return 200 secret; } location / { proxy_pass http://a:1; }")
    assert made.routes[0]["respond"] == {"status": "404"}


def test_conditions_of_a_named_location_are_imported(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        'root /srv; location @app { if ($cookie_key = "") { return 403; } proxy_pass http://a:1; }'
        "location / { try_files $uri @app; }"
    )
    assert [(route.get("match"), route.get("pool")) for route in made.routes] == [
        ({"not": {"cookies": {"key": "*"}}}, None),  # these clients only get files
        (None, "a"),
    ]


@pytest.mark.parametrize(
    ("outer", "inner", "keys"),
    [
        ("allow 10.0.0.0/8; deny all;", "auth_basic A; auth_basic_user_file /a;", ["allow", "basic_auth"]),
        ("allow 10.0.0.0/8; deny all;", "allow 192.0.2.0/24; deny all;", None),
        ("auth_basic A; auth_basic_user_file /a;", "auth_basic B; auth_basic_user_file /b;", None),
    ],
)
@pytest.mark.parametrize("behind", ["@app", "/index.php"])
def test_a_request_that_passes_two_protected_locations_needs_both_logins(
    server, outer: str, inner: str, keys: object, behind: str
) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        f"root /srv; location / {{ {outer} try_files $uri {behind}; }}"
        f"location @app {{ {inner} proxy_pass http://a:1; }} location ~ \\.php$ {{ {inner} fastcgi_pass php:1; }}"
    )
    last = made.routes[-1]
    if keys is None:
        assert "pool" not in last or last["enabled"] == "false"
        assert "stays closed" in made.omissions
    else:
        assert [key for key in ("allow", "basic_auth") if key in last] == keys


def test_all_requests_are_refused_if_a_protected_pattern_has_no_counterpart(server) -> None:  # type: ignore[no-untyped-def]
    rest = "location / { proxy_pass http://a:1; }"
    made: Result = server(f"location ~ ^/staff/(?<!x)a {{ deny all; }} {rest}")
    assert made.routes[0] == {"name": "everything-closed", "respond": {"status": "403"}}  # its paths are unknown
    made = server(f"location ~* (?<!min)\\.js$ {{ expires 1d; }} {rest}")
    assert made.order == ["a"]


def test_locations_with_patterns_come_before_a_route_for_files(server) -> None:  # type: ignore[no-untyped-def]
    """The static route would take photos of the application, and let caches keep them."""
    made: Result = server(
        r"""
        root /srv; index index.php;
        location ~ \.php(?:$|/) { fastcgi_pass php:1; }
        location ~ \.(?:css|jpg)$ { try_files $uri /index.php; add_header Cache-Control "public, max-age=9"; }
        location / { try_files $uri $uri/ /index.php; }
        """
    )
    assert [route.get("match") for route in made.routes] == [
        {"path_regex": r".*\.php(?:/.*)?"},
        {"path_regex": r".*\.(?:css|jpg)"},
        None,
    ]
    # The balancer adds a line, so the Cache-Control of the application stays.
    assert made.routes[1]["headers"] == {"response": {"add": {"Cache-Control": "public, max-age=9"}}}


def test_a_denied_prefix_with_priority_over_patterns_also_denies_matching_paths(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(r"location ^~ / { deny all; } location ~ \.jpg$ { proxy_pass http://a:1; }")
    assert _open(made) == []


def test_servers_that_reject_handshakes_serve_no_requests(tmp_path: Path) -> None:
    made = imported(
        "server { listen 443 ssl default_server; ssl_reject_handshake on; root /srv; }"
        "server { listen 443 ssl; server_name a.example; ssl_certificate a; ssl_certificate_key b; return 204; }",
        tmp_path,
        "nginx.conf",
    )
    assert made.routes[-1] == {"name": "everything", "respond": {"status": "403"}}


def test_access_rules_of_tcp_servers_close_their_listener(tmp_path: Path) -> None:
    made = imported(
        "stream { js_access a.b; server { listen 1234; proxy_pass a:1; }"
        "server { listen 1235; js_access off; proxy_pass b:1; } }",
        tmp_path,
        "nginx.conf",
    )
    assert {name: listener.get("deny") for name, listener in made.listeners.items()} == {"a": ["all"], "b": None}
    assert "the listener accepts no client" in made.omissions


@pytest.mark.parametrize(("verify", "closed"), [("on", True), ("off", False)])
def test_requests_are_refused_if_a_list_of_revoked_certificates_is_set(
    tmp_path: Path, verify: str, closed: bool
) -> None:
    made = imported(
        f"server {{ listen 443 ssl; ssl_certificate a; ssl_certificate_key b; ssl_verify_client {verify};"
        "ssl_client_certificate c; ssl_crl d; location / { proxy_pass http://a:1; } }",
        tmp_path,
        "nginx.conf",
    )
    assert (_open(made) == []) is closed


def test_client_certificates_stay_required_if_the_server_certificate_is_unknown(tmp_path: Path) -> None:
    made = imported(
        "server { listen 443 ssl; ssl_verify_client on; ssl_client_certificate c; ssl_certificate $ssl_server_name.pem;"
        "ssl_certificate_key $ssl_server_name.key; location / { proxy_pass http://a:1; } }",
        tmp_path,
        "nginx.conf",
    )
    assert made.order[0] == "no-certificate"
    assert made.routes[1]["match"] == {"not": {"values": {"{tls.verify}": "SUCCESS"}}}
    assert made.routes[1]["respond"]["status"] == "403"


def test_locations_inside_an_internal_one_stay_internal(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "location /a { internal; proxy_pass http://a:1; location /a/b { proxy_pass http://b:1; } }"
        "location / { proxy_pass http://rest:1; }"
    )
    assert _open(made) == ["rest"]
    assert {"path_prefix": "/a*"} in [route.get("match") for route in made.routes]  # /a-old is internal, too


def test_a_nested_pattern_does_not_match_paths_below_longer_prefixes(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "location / { deny all; location ~ x { allow all; proxy_pass http://a:1; } }"
        "location /staff { deny all; } location ~ y { return 204; }"
    )
    assert made.routes[0]["match"] == {"path_regex": ".*x.*", "not": {"path_regex": "/staff.*"}}


def test_the_limit_except_directive_refuses_other_methods_even_before_a_return(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location / { limit_except GET { deny all; } return 200 open; }")
    assert made.routes[0]["respond"] == {"status": "403"}
    assert made.routes[0]["match"] == {"not": {"methods": "GET"}}


@pytest.mark.parametrize(
    ("index", "match"),
    [
        ("location = /index.html { deny all; }", {"path": "/"}),
        ("location ~ [.]html$ { deny all; }", {"path_regex": ".*/"}),  # any folder
    ],
)
def test_a_protected_index_file_stays_protected(server, index: str, match: dict[str, str]) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"root /srv; location / {{ }} {index}")
    closed = [route["match"] for route in made.routes if route.get("respond", {}).get("status") == "403"]
    assert match in closed


@pytest.mark.parametrize(
    "content",
    [
        "rewrite ^ /staff/page.html last;",
        "error_page 418 = @staff; return 418;",
        "GUARD proxy_pass http://app:1;",
        "GUARD root /other;",
    ],
)
@pytest.mark.parametrize(("guard", "key"), [("deny all;", "respond"), ("allow 10.0.0.0/8; deny all;", "allow")])
def test_an_index_file_that_is_served_elsewhere_protects_all_folders(
    server, content: str, guard: str, key: str
) -> None:
    text = f"location ~ [.]html$ {{ {content} }} location ^~ /staff/ {{ GUARD }} location @staff {{ GUARD }}"
    made: Result = server(f"root /srv; {text}".replace("GUARD", guard))
    assert key in guard_of_index(made, "/docs/")


def guard_of_index(made: Result, folder: str) -> dict[str, Any]:
    """Return the route whose guards decide about the index of a folder."""
    config = config_of(made.text, {})
    assert config is not None
    found = explain(config, checked(Question(method="GET", url=f"http://a.test{folder}")))
    further = [route for route in made.routes if f"the route {route['name']} apply too" in " ".join(found.notes)]
    return further[0] if further else made.route(found.route or "")


@pytest.mark.parametrize(("guard", "key"), [("deny all;", "respond"), ("allow 10.0.0.0/8; deny all;", "allow")])
def test_a_second_index_file_keeps_its_protection(server, guard: str, key: str) -> None:
    made: Result = server(f"root /srv; index a.html b.htm; location ~ [.]htm$ {{ {guard} }}")
    assert key in guard_of_index(made, "/docs/")
    assert not made.omissions


@pytest.mark.parametrize(
    ("rest", "is_noted"), [("try_files $uri $uri/ /index.html;", True), ("autoindex on;", True), ("", False)]
)
def test_a_note_names_folders_that_are_protected_without_an_index_file(  # type: ignore[no-untyped-def]
    server, rest: str, is_noted: bool
) -> None:
    """Without a fallback or a listing, nginx refuses such folders too."""
    made: Result = server(f"root /srv; location / {{ {rest} }} location ~ ^/docs/.*[.]html$ {{ deny all; }}")
    [folders] = [route for route in made.routes if route.get("match") == {"path_regex": "/docs/(?:.*/)?"}]
    assert "respond" in folders
    assert ("also protects folders that have no index.html" in made.omissions) == is_noted


def test_a_protected_page_for_missing_files_stays_protected(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "root /srv; location / { try_files $uri /staff/index.html; } location /staff/ { deny all; }"
        "location /old { rewrite ^ /staff/$arg_page last; }"
    )
    assert made.routes[-1]["files"] == {"root": "/srv", "index": []}
    assert made.route("old-closed")["respond"] == {"status": "403"}


@pytest.mark.parametrize(
    ("condition", "match"),
    [
        ('$request_uri ~* "select"', {"values_regex": {"{target}": "(?i).*select.*"}}),  # also in the query
        ('$request_uri ~ "^/staff"', {"path_regex": "/staff.*"}),
        ('$args ~ "^debug"', {"values_regex": {"{raw_query}": "debug.*"}}),
        ('$query_string = "a=1"', {"values": {"{raw_query}": "a=1"}}),
    ],
)
def test_a_condition_for_the_query_is_imported(server, condition: str, match: dict[str, object]) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"if ({condition}) {{ return 403; }} location / {{ proxy_pass http://a:1; }}")
    assert made.routes[0]["match"] == match
    assert made.routes[0]["respond"] == {"status": "403"}


@pytest.mark.parametrize("test", ["-f $request_filename", "!-e $request_filename", "-f /srv/closed"])
def test_requests_are_refused_if_a_file_decides_about_access(server, test: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"root /srv; location / {{ if ({test}) {{ return 403; }} proxy_pass http://a:1; }}")
    assert _open(made) == []


@pytest.mark.parametrize(
    "text",
    [
        "if (-f /srv/closed) { return 503; }",
        "if (-f /srv/closed) { rewrite ^ /closed.html break; }",
        "if (-f /srv/closed) { set $closed 1; } if ($closed) { return 503; }",
    ],
)
def test_a_maintenance_page_that_depends_on_a_file_causes_a_note(server, text: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"root /srv; {text} location / {{ proxy_pass http://a:1; }}")
    assert _open(made) == ["a"]
    assert "file" in made.omissions


def test_the_name_pattern_of_the_default_server_is_tested_first(tmp_path: Path) -> None:
    text = "".join(
        f"server {{ listen 80; server_name {name}; location / {{ {content} }} }}"
        for name, content in (("~^staff", "deny all;"), ("~[.]org$", "proxy_pass http://a:1;"))
    )
    made = imported(text, tmp_path, "nginx.conf")
    assert made.routes[0]["match"]["not"] == {"values_regex": {"{host}": "(?i)staff.*"}}


def test_each_address_has_its_own_default_server(tmp_path: Path) -> None:
    text = """
        server { listen 443 ssl default_server; listen 80; server_name a.example; root /srv; }
        server { listen 80 default_server; return 444; }
    """
    made = imported(text, tmp_path, "nginx.conf")
    *_, site, others = map(made.route, made.listeners["http"]["routes"])
    assert site["match"] == {"hosts": ["a.example"]}
    assert others["respond"] == {"status": "403"}  # for unknown hosts


def test_a_server_that_is_listed_twice_is_imported_once(tmp_path: Path) -> None:
    text = "upstream a { server b:1; server b:1 weight=2; } server { location / { proxy_pass http://a; } }"
    made = imported(text, tmp_path, "nginx.conf")
    assert made.pools["a"]["backends"] == ["b:1"]
    assert "the pool has this backend already" in made.omissions


def test_conditions_for_impossible_methods_are_omitted(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "if ($request_method ~ ^(TRACE|TRACK)$) { return 405; } location / { proxy_pass http://a:1; }"
    )
    assert not any("match" in route for route in made.routes)


def test_a_condition_for_get_does_not_include_head(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("if ($request_method != GET) { return 403; } location / { proxy_pass http://a:1; }")
    assert made.routes[0]["match"] == {"not": {"methods": "GET", "not": {"methods": "HEAD"}}}


def test_patterns_also_match_escaped_characters(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location ~ <script { deny all; } location / { proxy_pass http://a:1; }")
    assert made.routes[0]["match"] == {"path_regex": ".*(?:<|%3C)script.*"}


def test_a_second_way_to_a_guarded_page_stays_open_with_the_explicit_word_and_a_note(server) -> None:
    made = server("""
        location /admin/ { allow 10.0.0.0/8; deny all; proxy_pass http://10.0.0.1; }
        location /v1/ { proxy_pass http://10.0.0.1/; }
    """)
    [guard] = (route["name"] for route in made.routes if "allow" in route)
    assert [route["bypasses"] for route in made.routes if "bypasses" in route] == [[guard]]
    assert config_of(made.text, {}) is not None
    assert "replace `bypasses` by `guarded_paths: refuse`" in made.remarks
