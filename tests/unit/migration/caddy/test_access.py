"""Caddyfiles: addresses, the order of directives, and the case of paths decide who can use a site."""

import pytest

from tests.support.samples.imported import Result

USERS = "{\nann $2a$14$Zkx19XLiW6VYouLHR5NmfOFU0z2GTNmpkT/5qqR7hx4IjWJPDhjvG\n}"


@pytest.mark.parametrize(
    ("bind", "expected"),
    [
        ("127.0.0.1", "127.0.0.1:8080"),
        ("localhost", "127.0.0.1:8080"),
        ("tcp/10.0.0.1 [fd00::1]", ["10.0.0.1:8080", "[fd00::1]:8080"]),
        ("::", ["0.0.0.0:8080", "[::]:8080"]),
        ("{$ADDRESS}", "${ADDRESS}:8080"),
    ],
)
def test_a_site_keeps_its_addresses(whole, bind: str, expected: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f"http://a.example:8080 {{\nbind {bind}\nreverse_proxy a:1\n}}\n", ADDRESS="10.0.0.2")
    assert made.listeners["port-8080"]["bind"] == expected


def test_sites_without_an_address_get_the_default_addresses(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "{\ndefault_bind 10.0.0.1\n}\na.example.com {\nrespond a\n}\n"
        "http://b.example:81 {\nbind 127.0.0.1\nrespond b\n}\n"
    )
    assert [each["bind"] for each in made.listeners.values()] == ["10.0.0.1:80", "10.0.0.1:443", "127.0.0.1:81"]


def test_private_sites_stay_private_if_they_share_a_port_with_a_public_site(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "http://a.example {\nreverse_proxy a:1\n}\n"
        "http://b.example {\nbind 10.0.0.1\nreverse_proxy b:1\n}\n"
        "http://c.example {\nbind 127.0.0.1\nreverse_proxy c:1\n}\n"
    )
    assert [each["bind"] for each in made.listeners.values()] == ["0.0.0.0:80"]
    assert made.route("c.example")["match"] == {"hosts": ["c.example"], "client": ["127.0.0.0/8", "::1"]}
    assert made.route("b.example-closed")["respond"]["status"] == "403"
    assert made.route("b.example")["enabled"] == "false"
    assert "another listener needs the port of 10.0.0.1" in made.omissions


def test_private_sites_without_certificates_stay_private(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "http://a.example {\nreverse_proxy a:1\n}\nb.internal {\nbind 10.0.0.1\ntls internal\nreverse_proxy b:1\n}\n"
    )
    assert made.listeners["https"] == {"bind": "10.0.0.1:443", "routes": ["no-certificate", "b.internal"]}
    assert "b.internal" not in made.listeners["http"]["routes"]


def test_a_site_at_an_unknown_address_answers_403(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("http://a.example {\nbind unix//run/caddy.sock\nreverse_proxy a:1\n}\n")
    assert made.routes[0]["respond"]["status"] == "403"
    assert "unix//run/caddy.sock in `bind` is no IP address" in made.omissions


def test_handle_blocks_keep_their_order_unless_each_has_exactly_one_path(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        "@metrics path /api/metrics /api/metrics/*\nhandle @metrics {\nrespond 404\n}\n"
        "handle /api/* {\nreverse_proxy api:1\n}\nhandle /api/v2/* {\nreverse_proxy new:1\n}\n"
        "handle {\nreverse_proxy web:1\n}\n"
    )
    first, *others = made.routes
    assert (first["match"], first["respond"]) == ({"path_regex": "(?i)/api/metrics(?:/.*)?"}, {"status": "404"})
    assert [route["pool"] for route in others] == ["new", "api", "web"]


@pytest.mark.parametrize("refusal", ["respond MATCH 403", "respond MATCH 404", "error MATCH 401", "abort MATCH"])
@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/admin*", {"(?i)/admin.*"}),
        ("/admin/*", {"(?i)/admin/.*"}),
        ("*.php", {r"(?i).*\.php"}),
        ("/a/*/b", {"(?i)^/a/[^/]*/b$"}),
        ("/one /two/*", {"(?i)^/one$", "(?i)/two/.*"}),
    ],
)
def test_refusals_ignore_the_case_of_paths(site, refusal: str, path: str, expected: set[str]) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"@staff path {path}\n{refusal.replace('MATCH', '@staff')}\nreverse_proxy a:1\n")
    matches = [route["match"] for route in made.routes if "respond" in route]
    assert expected <= {each.get("path_regex") for match in matches for each in (match, *match.get("any", ()))}


def test_logins_and_client_lists_ignore_the_case_of_paths(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"basic_auth /admin/* {USERS}\nreverse_proxy a:1\n")
    protected = [route["match"] for route in made.routes if "basic_auth" in route]
    assert protected == [{"path_regex": "(?i)/admin/.*"}]
    listed: Result = site("@out {\npath /x/*\nnot remote_ip 10.0.0.0/8\n}\nrespond @out 403\nreverse_proxy a:1\n")
    assert listed.routes[0]["match"] == {"path_regex": "(?i)/x/.*", "not": {"client": "10.0.0.0/8"}}


def test_exceptions_ignore_the_case_of_paths(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("@open not path /admin/*\nreverse_proxy @open a:1\nfile_server\n")
    assert made.routes[0]["match"] == {"not": {"path_regex": "(?i)/admin/.*"}}


def test_regular_expressions_keep_the_case_of_paths(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("@staff path_regexp ^/admin\nrespond @staff 403\nreverse_proxy a:1\n")
    assert [route.get("match") for route in made.routes] == [{"path_regex": "/admin.*"}, None]


def test_a_login_in_a_handle_path_block_protects_only_its_paths(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"handle_path /admin* {{\nbasic_auth {USERS}\nreverse_proxy a:1\n}}\nreverse_proxy b:1\n")
    protected, others = made.routes
    assert (protected["match"], protected["pool"]) == ({"path_regex": "(?i)/admin.*"}, "a")
    assert "basic_auth" in protected
    assert others["pool"] == "b"


@pytest.mark.parametrize(
    ("hidden", "pattern"),
    [
        ("secret", ".*/secret(?:/.*)?"),
        ("*.bak", r".*/[^/]*\.bak(?:/.*)?"),
        ("/srv/www/private/*", ".*/private/[^/]*(?:/.*)?"),
        ("./private", ".*/private(?:/.*)?"),
    ],
)
def test_hidden_files_stay_hidden(site, hidden: str, pattern: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"root * /srv/www\nfile_server {{\nhide {hidden} .git *.php\n}}\n")
    assert made.routes[0]["match"] == {"path_regex": pattern}
    assert made.routes[0]["respond"] == {"status": "404"}
    assert made.routes[1]["files"] == {"root": "/srv/www"}


def test_a_php_site_sends_static_files_only_if_it_has_a_file_server(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("root * /srv/a\nphp_fastcgi php:9000\n")
    assert [(route["pool"], "files" in route) for route in made.routes] == [("php", False)]
    partly: Result = site("root * /srv/a\nphp_fastcgi php:9000\nfile_server /static/* {\nhide x.txt\n}\n")
    served = [(route.get("match"), "files" in route) for route in partly.routes if "respond" not in route]
    assert served == [({"path_prefix": "/static/"}, True), (None, False)]


def test_sites_that_share_a_php_backend_keep_their_own_folders(whole) -> None:  # type: ignore[no-untyped-def]
    site = "http://NAME.example {\nroot * /srv/NAME\nphp_fastcgi unix//run/php.sock\nfile_server\n}\n"
    made: Result = whole(site.replace("NAME", "a") + site.replace("NAME", "b"))
    folders = [(route["files"]["root"], made.pools[route["files"]["php"]]["fastcgi"]) for route in made.routes]
    assert folders == [("/srv/a", "/srv/a"), ("/srv/b", "/srv/b")]


def test_php_in_a_container_has_a_folder_of_its_own(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("root * /srv/a\nphp_fastcgi php:9000 {\nroot /var/www/html\n}\nfile_server\n")
    assert (made.routes[0]["files"]["root"], made.pools["php"]["fastcgi"]) == ("/srv/a", "/var/www/html")


@pytest.mark.parametrize("plugin", ["authorize with users", "crowdsec", "geoip", "something_new"])
def test_requests_to_a_part_with_an_unknown_directive_are_refused(site, plugin: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"handle /x {{\n{plugin}\nreverse_proxy a:1\n}}\nreverse_proxy b:1\n")
    assert (made.routes[0]["match"], made.routes[0]["respond"]["status"]) == ({"path_regex": "(?i)^/x$"}, "403")
    assert made.routes[-1]["pool"] == "b"


def test_a_login_in_a_block_also_protects_the_later_directives(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"handle /admin/* {{\nbasic_auth {USERS}\nredir /admin/old /admin/new\n}}\nreverse_proxy a:1\n")
    protected = [route for route in made.routes if "basic_auth" in route and route.get("pool") == "a"]
    assert protected[0]["match"] == {"path_regex": "(?i)/admin/.*"}
    assert made.routes.index(protected[0]) < made.order.index("a")


def test_patterns_after_a_rewrite_are_compared_with_the_new_path(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("@no path /a/*/c *.php\nrewrite * /x{uri}\nrespond @no 403\nreverse_proxy a:1\n")
    assert made.routes[0]["match"] == {"path_regex": r"(?i)(?:.*\.php)"}


def test_a_login_in_the_second_of_two_equal_handle_blocks_is_kept(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"handle {{\nheader X-A 1\n}}\nhandle {{\nbasic_auth {USERS}\n}}\nreverse_proxy a:1\n")
    assert ["basic_auth" in route for route in made.routes] == [True]


def test_a_refusal_after_a_handle_path_block_applies_to_the_changed_path(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("handle_path /app/* {\nheader X-A 1\n}\nrespond /admin/* 403\nreverse_proxy a:1\n")
    assert made.routes[0]["match"] == {"path_regex": "(?i)/app/admin/.*"}
    assert made.routes[0]["respond"] == {"status": "403"}


@pytest.mark.parametrize(
    "sign",
    [
        "reverse_proxy a:1 {\nheader_up X-Forwarded-Proto {http.request.header.X-Forwarded-Proto}\n}",
        "@http header X-Forwarded-Proto http\nredir @http https://{host}{uri} 301\nreverse_proxy a:1",
        "request_header X-Real-IP {header.CF-Connecting-IP}\nreverse_proxy a:1",
    ],
)
def test_a_proxy_in_front_causes_a_note(site, whole, sign: str) -> None:  # type: ignore[no-untyped-def]
    assert "write its network into `trusted_proxies`" in site(sign).omissions
    known = f"{{\nservers {{\ntrusted_proxies static 10.0.0.0/8\n}}\n}}\n:80 {{\n{sign}\n}}\n"
    assert "trusted_proxies" not in whole(known).omissions
    assert not site("reverse_proxy a:1 {\nheader_up X-Forwarded-For {remote_host}\n}").omissions


def test_a_site_with_two_addresses_has_one_listener(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("a.example {\nbind 127.0.0.1 ::1\nreverse_proxy a:1\n}\n")
    assert made.listeners["http"]["bind"] == ["127.0.0.1:80", "[::1]:80"]
    assert [route["pool"] for route in made.routes if "pool" in route] == ["a"]
