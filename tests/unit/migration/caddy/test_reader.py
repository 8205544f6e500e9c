"""Caddyfiles: the result for each directive."""

import base64
from pathlib import Path

import pytest

from balancer.migration.plan import MigrationError
from tests.support.samples.imported import Result


def test_directives_are_imported_in_the_order_of_caddy(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
        reverse_proxy app:3000
        handle_path /api/* {
            reverse_proxy api:8000
        }
        handle /api/v2/* {
            reverse_proxy new:8000
        }
        redir /old /new permanent
        respond /live ok
        """
    )
    assert [(route.get("match"), route.get("pool"), route.get("rewrite")) for route in made.routes] == [
        ({"path": "/old"}, None, None),
        ({"path_prefix": "/api/v2/"}, "new", None),
        ({"path_prefix": "/api/"}, "api", {"strip_prefix": "/api"}),
        ({"path": "/live"}, None, None),
        (None, "app", None),
    ]
    assert made.routes[0]["redirect"] == {"to": "/new", "status": "301"}
    assert made.routes[3]["respond"] == {"body": "ok"}


def test_matchers_become_conditions(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
        @posts {
            method POST
            path /forms/*
        }
        @tenant header X-Tenant blue
        respond @posts 403
        handle @tenant {
            reverse_proxy blue:1
        }
        handle {
            reverse_proxy green:1
        }
        """
    )
    assert [route.get("match") for route in made.routes] == [
        {"headers": {"X-Tenant": "blue"}},
        None,
    ]
    # `handle` comes before `respond` in Caddy's order, so the answer is never reached.


def test_header_fields_can_be_limited_to_some_paths(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        "header /assets/* Cache-Control max-age=600\nheader X-Frame-Options DENY\nreverse_proxy app:1\n"
    )
    sent = [route.get("headers", {}).get("response") for route in made.routes]
    assert sent == [{"add": {"Cache-Control": "max-age=600"}}, None]
    assert made.listeners["http"]["headers"]["response"]["add"] == {"X-Frame-Options": "DENY"}


def test_a_route_block_keeps_the_order_of_its_changes(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
        route {
            header Cache-Control no-cache
            header /static/* Cache-Control max-age=60
        }
        reverse_proxy app:1
        """
    )
    sent = [route["headers"]["response"]["add"]["Cache-Control"] for route in made.routes]
    assert sent == ["max-age=60", "no-cache"]


def test_snippets_are_imported_with_their_arguments(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
(app) {
    reverse_proxy {args[0]}:{args[1]} {
        header_up X-Real-IP {remote_host}
        header_up Host {upstream_hostport}
    }
}
http://a.example {
    import app one 8001
}
http://b.example, http://c.example {
    import app two 8002
}
"""
    )
    assert [route["match"]["hosts"] for route in made.routes] == [["a.example"], ["b.example", "c.example"]]
    assert made.pools["one"] == {"backends": ["one:8001"], "host": "backend"}
    assert made.listeners["http"]["headers"] == {"request": {"set": {"X-Real-IP": "{client}"}}}


def test_file_servers_and_php_are_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("root * /srv/app\ntry_files {path} /index.html\nfile_server\nencode gzip\n")
    assert made.routes[0]["files"] == {"root": "/srv/app", "fallback_file": "/index.html", "index": []}
    assert made.routes[0]["compress"] == {"algorithms": ["gzip"]}
    made = site("root * /srv/blog\nphp_fastcgi unix//run/php/php-fpm.sock\nfile_server\n")
    files = {"index": ["index.php", "index.html"], "php": "php", "fallback_file": "/index.php"}
    assert made.routes[0]["files"] == {"root": "/srv/blog", **files}
    assert made.pools["php"] == {"backends": ["unix:/run/php/php-fpm.sock"], "fastcgi": "/srv/blog"}


def test_certificate_files_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("a.example {\n  tls /etc/a.pem /etc/a.key\n  reverse_proxy app:1\n}\n")
    assert made.listeners["http"] == {"bind": "0.0.0.0:80", "redirect_to_https": "true"}
    assert made.listeners["https"]["tls"] == {"certificates": [{"cert": "/etc/a.pem", "key": "/etc/a.key"}]}


def test_automatic_certificates_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("{\n  email me@a.com\n}\na.com, www.a.com {\n  reverse_proxy app:1\n}\n")
    assert made.listeners["http"] == {"bind": "0.0.0.0:80", "redirect_to_https": "true"}
    assert made.listeners["https"]["tls"] == {"acme": {"agree_to_terms": "true", "email": "me@a.com"}}
    made = whole("a.com {\n  tls /a.pem /a.key\n  respond a\n}\nb.com, *.b.com {\n  respond b\n}\n")
    assert made.listeners["https"]["tls"] == {
        "certificates": [{"cert": "/a.pem", "key": "/a.key"}],
        "acme": {"hosts": ["b.com"], "agree_to_terms": "true"},
    }
    assert "certificates for names such as *.example.com need a DNS challenge" in made.omissions
    made = whole("*.b.com {\n  tls {\n    dns cloudflare {env.TOKEN}\n  }\n  respond b\n}\n")
    acme = made.listeners["https"]["tls"]["acme"]
    assert (acme["hosts"], acme["challenge"]) == (["*.b.com"], "dns")
    assert acme["dns_provider"] == {"name": "cloudflare", "settings": {"auth_token": {"env": "TOKEN"}}}


@pytest.mark.parametrize("text", ["a.example\nreverse_proxy app:1\n", "a.com {\n  tls internal\n  respond a\n}\n"])
def test_sites_with_certificates_from_the_internal_ca_of_caddy_stay_closed(whole, text: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(text)
    assert [made.route(name)["redirect"] for name in made.listeners["http"]["routes"]] == ["https://{host}{target}"]
    assert made.listeners["https"]["routes"][0] == "no-certificate"
    assert "#   tls: {certificates: [{cert: site.pem, key: site.key}]}" in made.text


@pytest.mark.parametrize(
    "start",
    [
        "{\nauto_https off\n}\na.example {",
        "{\nauto_https off\n}\na.example:8080 {",
        ":8443 {\ntls {\non_demand\n}",
        ":8443 {\ntls {\nclient_auth {\nmode require\n}\n}",
        "localhost:8443 {",
    ],
)
def test_a_site_for_https_is_never_served_in_plain_text(whole, start: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f"{start}\nreverse_proxy a:1\n}}\n")
    closed = {"name": "no-certificate", "match": {"values": {"{scheme}": "http"}}, "respond": {"status": "403"}}
    assert made.routes[0] == closed
    assert all("redirect" in made.route(name) for name in made.listeners.get("http", {}).get("routes", ()))


def test_a_port_from_a_variable_is_no_part_of_the_name_of_its_listener(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("{\nhttp_port {$PORT:8080}\n}\nhttp://a.example {\nrespond a\n}\n")
    assert made.listeners == {"port-8080": {"bind": "0.0.0.0:${PORT:-8080}"}}


def test_a_site_with_an_unusable_password_hash_stays_closed(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("basic_auth {\n  alice $2a$14$x\n}\nreverse_proxy app:1\n")
    assert made.order == ["everything-closed", "app"]
    assert made.route("app")["enabled"] == "false"


HASH = "$2a$14$Zkx19XLiW6VYouLHR5NmfOFU0z2GTNmpkT/5qqR7hx4IjWJPDhjvG"


@pytest.mark.parametrize("stored", [HASH, base64.b64encode(HASH.encode()).decode()])
def test_passwords_are_imported_with_their_paths(site, stored: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"basic_auth /admin/* bcrypt Staff {{\n  alice {stored}\n}}\nreverse_proxy app:1\n")
    protected, others = made.routes
    assert protected["match"] == {"path_regex": "(?i)/admin/.*"}
    assert protected["basic_auth"] == {"users": [f"alice:{HASH}"], "realm": "Staff"}
    assert "basic_auth" not in others


def test_environment_variables_stay_variables(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("{$SITE:localhost} {\n  reverse_proxy {$APP}\n}\n", APP="app:1", SITE="shop.org")
    assert made.routes[0]["match"] == {"hosts": ["${SITE:-localhost}"]}
    assert made.pools["app"] == {"backends": ["${APP}"]}


def test_a_file_of_caddy_1_is_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "http://a.example {\n  gzip\n  proxy /api api:1 {\n    transparent\n    without /api\n  }\n  proxy / app:1\n}\n"
    )
    assert made.routes[0]["match"] == {"hosts": ["a.example"], "path_prefix": "/api/"}
    assert made.routes[0]["rewrite"] == {"strip_prefix": "/api"}
    assert made.pools["app"]["host"] == "backend"
    assert made.listeners["http"]["compress"] == {"algorithms": ["gzip"]}


def test_a_variable_in_the_name_of_a_snippet_is_replaced(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "(kind-acme) {\n  encode gzip\n}\nhttp://a.example {\n  import kind-{$KIND:acme}\n  respond x\n}\n"
    )
    assert made.routes[0]["compress"] == {"algorithms": ["gzip"]}


def test_php_of_caddy_1_also_sends_files(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("root /var/www\nfastcgi / php:9000 php")
    assert made.routes[0]["files"]["root"] == "/var/www"
    assert made.routes[0]["files"]["php"] == "php"


def test_a_login_of_caddy_1_for_a_path_also_protects_all_paths_below_it(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("http://a.example\nbasicauth / ann pw\nproxy / app:1\n")
    assert made.routes[0]["match"] == {"hosts": ["a.example"]}
    assert made.routes[0]["respond"]["status"] == "403"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a.example {\n  reverse_proxy app:1\n", "Caddyfile:1: this block has no closing brace"),
        ("a.example {\n  respond a\n}\n}\n", "Caddyfile:4: this brace closes no block"),
        ("a.example {\n  import missing\n}\n", "Caddyfile:2: there is no snippet or file missing"),
        ("(a) {\n  import a\n}\n:80 {\n  import a\n}\n", "Caddyfile:2: a imports itself"),
        ("{\n  debug\n}\n", "there is no site in this file"),
    ],
)
def test_an_unusable_file_is_refused_with_the_reason(whole, text: str, message: str) -> None:  # type: ignore[no-untyped-def]
    with pytest.raises(MigrationError) as caught:
        whole(text)
    assert message in str(caught.value)


def test_a_wildcard_site_can_have_parts_for_single_hosts(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        http://*.a.example {
            @one host one.a.example
            handle @one {
                reverse_proxy one:1
            }
            handle {
                respond 404
            }
        }
        """
    )
    assert [route["match"] for route in made.routes] == [{"hosts": ["one.a.example"]}, {"hosts": ["*.a.example"]}]


def test_a_relative_folder_of_php_becomes_absolute(site, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("root * ./public\nphp_fastcgi php:9000")
    assert made.pools["php"]["fastcgi"] == f"{tmp_path}/public"


@pytest.mark.parametrize("login", ["jwtauth {\nsign_key x\n}", "authorize with users"])
def test_a_site_whose_login_needs_a_plugin_answers_403(site, login: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"{login}\nreverse_proxy app:1")
    assert made.routes[0]["respond"]["status"] == "403"
    assert made.routes[1]["enabled"] == "false"


@pytest.mark.parametrize(
    "text", ["header +Set-Cookie a=1\nreverse_proxy a:1", "reverse_proxy a:1 {\nheader_down +Set-Cookie a=1\n}"]
)
def test_an_added_cookie_does_not_replace_the_cookies_of_the_backend(whole, text: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f":80 {{\n{text}\n}}\n")
    assert made.routes[0]["headers"] == {"response": {"add": {"Set-Cookie": "a=1"}}}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("header X-A 1\nreverse_proxy a:1 {\nheader_down -X-A\n}", {"set": {"X-A": "1"}}),
        ("header X-A 1\nreverse_proxy a:1 {\nheader_down X-A 2\n}", {"set": {"X-A": "1"}, "add": {"X-A": "2"}}),
        ("header +X-A 1\nreverse_proxy a:1 {\nheader_down X-A 2\n}", {"set": {"X-A": "1"}, "add": {"X-A": "2"}}),
        ("header X-A 1\nheader X-A 2\nreverse_proxy a:1", {"add": {"X-A": "2"}}),
        ("header X-A 1\nheader +X-A 2\nreverse_proxy a:1", {"add": {"X-A": "1, 2"}}),
        ("header >X-A 1\nreverse_proxy a:1", {"set": {"X-A": "1"}}),
        ("header {\nX-A: 1\ndefer\n}\nreverse_proxy a:1", {"set": {"X-A": "1"}}),
        ("header ?X-A 1\nreverse_proxy a:1", {"default": {"X-A": "1"}}),
        ("header ?X-A 1\nheader ?X-A 2\nreverse_proxy a:1", {"default": {"X-A": "2"}}),
        ("header X-A 1\nheader ?X-A 2\nreverse_proxy a:1", {"add": {"X-A": "1"}}),
        ("header {\nX-A 1\n?X-B 2\n}\nreverse_proxy a:1", {"add": {"X-A": "1"}, "default": {"X-B": "2"}}),
        ("header {\n-X-A\n?X-A 2\n}\nreverse_proxy a:1", {"remove": ["X-A"]}),
        ("header Referrer-Policy origin\nreverse_proxy a:1", {"default": {"Referrer-Policy": "origin"}}),
        ("header Content-Type text/css\nfile_server", {"set": {"Content-Type": "text/css"}}),
        ("header {\n-Server\nX-A 1\n}\nheader X-A 2\nreverse_proxy a:1", {"set": {"X-A": "1"}, "remove": ["Server"]}),
        ("header X-A 1\nroute {\nheader -X-A\nreverse_proxy a:1\n}", {"remove": ["X-A"]}),
    ],
)
def test_changes_of_one_field_keep_their_order(site, text: str, expected: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(text)
    assert made.routes[0]["headers"] == {"response": expected}


def test_notes_name_the_right_lines_after_an_import(whole, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    (tmp_path / "a.conf").write_text("http://a.example {\nreverse_proxy a:1\n}\n")
    made: Result = whole("import a.conf\n\nhttp://b.example {\nreverse_proxy b:1\n}\n")
    assert "# Site a.example (a.conf:1)" in made.text
    assert "# Site b.example (Caddyfile:3)" in made.text
