"""No word of a translated directive of nginx is lost: it reaches the result or a note, or it closes its part."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from balancer.migration.plan import MigrationError
from tests.support.samples.imported import Result, imported

type Import = Callable[..., Result]
APP = "proxy_pass http://a:1;"
CLOSED = {"status": "403"}


@pytest.fixture
def server(tmp_path: Path) -> Import:
    """Import a server with these directives. `http` has the directives around it."""
    return lambda text, http="": imported(f"{http}\nserver {{ listen 80; {text} }}", tmp_path, "nginx.conf")


def _response(made: Result) -> dict[str, Any]:
    """Return the changes of responses in a file with one route."""
    return dict({**made.listeners["http"], **made.routes[-1]}["headers"]["response"])


@pytest.mark.parametrize(
    "text", ["allow 10.0.0.0/8 staff;", "satisfy ${MODE};", "more_clear_input_headers X-Auth-*;", "listen 81 staff;"]
)
def test_an_unused_word_that_may_restrict_access_closes_its_part(server: Import, text: str) -> None:
    made = server(f"{text} location / {{ {APP} }}")
    assert made.routes[0]["respond"] == CLOSED
    assert f"of `{text.split()[0]}` is not translated" in made.omissions


def test_an_unused_word_closes_only_its_own_location(server: Import) -> None:
    made = server(f"location /a {{ deny 10.0.0.1 staff; {APP} }} location / {{ {APP} }}")
    assert [route.get("respond") for route in made.routes if "enabled" not in route] == [CLOSED, None]


@pytest.mark.parametrize(
    ("text", "note"),
    [
        ("expires modified +1h;", "`modified +1h` is left out"),
        ("client_max_body_size ${MAX};", "write `max_body`"),
        ("error_page 500 =301 /sorry;", "`500 =301 /sorry` is left out"),
        ("more_set_headers -s 404 'X-A: b';", "`-s 404 X-A: b` is left out"),
        ("try_files /maintenance.html $uri;", "`/maintenance.html $uri` is left out"),
        ("if ($arg_quiet) { access_log off; }", "`off` is left out"),
        ("set $limit_rate 4k;", "$limit_rate cannot be changed"),
        ('proxy_set_header Upgrade "";', "pass WebSocket upgrades on"),
        ("underscores_in_headers off;", "fields with `_`"),
        ("gzip on; gzip_types css;", "`css` is left out"),
        ("fancyindex on;", "are not listed"),
        ("send_timeout 10m;", "share this setting"),
        ("proxy_set_header Host $tenant;", "backends get the client's Host"),
        ("add_header Set-Cookie a=1; add_header Set-Cookie b=2;", "only one Set-Cookie"),
        ("if ($arg_a) { break; } rewrite ^/a$ /b permanent;", "`break` is left out"),
        ("proxy_cache c; proxy_ignore_headers X-Accel-Expires;", "obeys X-Accel-Expires"),
        ("proxy_cache c; proxy_cache_use_stale error http_404;", "`http_404` is left out"),
    ],
)
def test_another_unused_word_causes_a_note(server: Import, text: str, note: str) -> None:
    made = server(f"location / {{ {text} {APP} }}")
    assert note in made.omissions
    assert "pool" in made.routes[-1]
    assert "stays closed" not in made.omissions


def test_directives_that_nginx_ignores_are_not_needed(server: Import) -> None:
    made = server(f"root /srv; deny all; location /a {{ allow ::1; return 204; }} location / {{ allow all; {APP} }}")
    assert made.omissions == ""
    assert made.imported.needless == {"no imported part depends on it": ["allow ::1", "deny all", "root /srv"]}


def test_a_directive_without_its_parameters_is_refused(server: Import) -> None:
    with pytest.raises(MigrationError, match="`location` needs at least one parameter"):
        server("location { return 204; }")


@pytest.mark.parametrize(
    ("text", "changes"),
    [
        (f"add_header X-A b; {APP}", {"add": {"X-A": "b"}}),
        (f"add_header X-A b; proxy_hide_header x-a; {APP}", {"set": {"x-a": "b"}}),
        (f"proxy_hide_header Cache-Control; {APP}", {"remove": ["Cache-Control"]}),
        (f"more_set_headers 'X-A: b' 'X-B: c' X-C; {APP}", {"set": {"X-A": "b", "X-B": "c"}, "remove": ["X-C"]}),
        ("add_header X-A b; fastcgi_pass php:9000;", {"add": {"X-A": "b"}}),
        ("add_header X-A b; root /srv;", {"set": {"X-A": "b"}}),
    ],
)
def test_a_field_replaces_that_of_the_backend_only_if_nginx_replaced_it(
    server: Import, text: str, changes: dict[str, Any]
) -> None:
    assert _response(server(f"location / {{ {text} }}")) == changes


def test_an_application_behind_files_keeps_its_fields(server: Import) -> None:
    made = server(f"root /srv; location / {{ try_files $uri @app; }} location @app {{ add_header X-A b; {APP} }}")
    assert _response(made) == {"add": {"X-A": "b"}}


@pytest.mark.parametrize(
    ("inner", "other"),
    [
        ("allow 192.0.2.0/24; deny all;", ""),
        ("auth_basic Staff; auth_basic_user_file users;", ""),
        ("auth_request /auth;", "location = /auth { internal; proxy_pass http://login:1; }"),
        ("auth_pam Staff;", ""),
        ("add_header Content-Security-Policy sandbox;", ""),
        ("add_header Cache-Control private;", ""),
        ("if ($http_x_key != k3y) { return 403; }", ""),
    ],
)
def test_a_folder_that_nginx_protects_further_is_not_released(server: Import, inner: str, other: str) -> None:
    made = server(f"location / {{ {APP} }} location /files/ {{ internal; alias /srv/files/; {inner} }} {other}")
    assert [route["internal_deny"] for route in made.routes if "internal_files" in route] == [["/files/.*"]]
    assert re.search("stays? closed", made.omissions)


@pytest.mark.parametrize(
    ("other", "pattern"),
    [
        ("location /files/secret/ { internal; deny all; }", "/files/secret/.*"),
        (r"location ~ /\. { deny all; }", r".*/\..*"),
    ],
)
def test_only_the_files_that_nginx_refuses_are_denied(server: Import, other: str, pattern: str) -> None:
    made = server(f"location / {{ {APP} }} location /files/ {{ internal; alias /srv/files/; }} {other}")
    assert [route["internal_deny"] for route in made.routes if "internal_files" in route] == [[pattern]]
    assert "stay closed" not in made.omissions


def test_a_folder_is_released_to_the_routes_that_have_its_checks(server: Import) -> None:
    made = server(
        f"""
        deny 192.0.2.0/24; add_header X-Frame-Options DENY;
        location ^~ /files/ {{ internal; alias /srv/files/; }}
        location ~ /\\. {{ deny all; }}
        location /public {{ allow all; {APP} }}
        location /other {{ proxy_ignore_headers X-Accel-Redirect; {APP} }}
        location / {{ {APP} }}
        """
    )
    released = [route["name"] for route in made.routes if "internal_files" in route and "internal_deny" not in route]
    assert released == [made.order[-1]]


def test_a_location_that_only_backends_can_name_causes_a_note(server: Import) -> None:
    made = server(f"location / {{ {APP} }} location /s3/ {{ internal; {APP} }} location @later {{ {APP} }}")
    assert made.omissions.count("`X-Accel-Redirect` can name only files") == 2


def test_a_location_with_further_checks_is_no_fallback(server: Import) -> None:
    text = f"error_page 502 = @b; location / {{ {APP} }} location @b {{ GUARD proxy_pass http://b:1; }}"
    assert server(text.replace("GUARD", "")).routes[0]["fallback"] == "b"
    made = server(text.replace("GUARD", "deny 10.0.0.0/8;"))
    assert "fallback" not in made.routes[0]
    assert "`502 = @b` is left out" in made.omissions


def test_a_protected_script_cannot_be_run_with_a_longer_path(server: Import) -> None:
    site = r"root /srv; index index.php; location ~ \.php$ { fastcgi_pass php:9000; }"
    assert "/info.php/x runs info.php" in server(site).remarks
    made = server(f"{site} location = /setup.php {{ deny all; }}")
    assert made.routes[-2]["match"] == {"path_regex": r"(?i).*\.php/.*", "not": {"path_prefix": "/index.php/"}}
    assert made.routes[-2]["respond"] == {"status": "404"}


def test_the_locations_of_a_zone_share_one_limit(server: Import) -> None:
    places = "".join(f"location /{n} {{ limit_req zone=z burst={n} nodelay; {APP} }}" for n in (3, 5))
    made = server(places, "limit_req_zone $binary_remote_addr zone=z:1m rate=1r/m;")
    assert {name: limit["burst"] for name, limit in made.tree["rate_limits"].items()} == {"z": "6", "z-burst-3": "4"}
    assert [made.route(name)["rate_limits"] for name in "35"] == [["z-burst-3", "z"], ["z"]]


@pytest.mark.parametrize(
    ("text", "noted"),
    [
        ("proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;", True),
        ("", False),
        ("proxy_set_header X-Forwarded-For $remote_addr;", False),
        ("set_real_ip_from 10.0.0.0/8;", False),
    ],
)
def test_a_cut_chain_of_addresses_causes_a_remark(server: Import, text: str, noted: bool) -> None:
    assert ("`trusted_proxies`" in server(f"{text} location / {{ {APP} }}").remarks) is noted


def test_a_site_whose_rules_would_test_its_proxy_stays_closed(server: Import) -> None:
    site = f"server_name a; set_real_ip_from 10.0.0.1; location / {{ allow 10.0.0.0/8; deny all; {APP} }}"
    assert server(site, "server { return 444; }").listeners["http"]["trusted_proxies"] == ["10.0.0.1"]
    made = server(site, f"server {{ deny 192.0.2.1; location / {{ {APP} }} }}")
    assert "trusted_proxies" not in made.listeners["http"]
    assert made.routes[0]["respond"] == CLOSED


@pytest.mark.parametrize(
    ("servers", "text", "settings"),
    [
        (
            "max_fails=3 fail_timeout=30s",
            "",
            {"outlier_detection": {"consecutive_failures": "3", "base_ejection": "30s"}},
        ),
        ("max_fails=0 slow_start=5s", "", {"outlier_detection": "off", "slow_start": "5s"}),
        ("", "proxy_next_upstream error http_500;", {"retry": {"when": ["connect_failure", "reset", "500"]}}),
        ("", "proxy_next_upstream off;", {"retry": "off"}),
        ("", "proxy_next_upstream_tries 2;", {"retry": {"attempts": "2"}}),
        ("", "proxy_request_buffering on;", {}),
    ],
)
def test_settings_for_backends_are_written_into_the_pool(
    server: Import, servers: str, text: str, settings: dict[str, Any]
) -> None:
    made = server(f"location / {{ {text} proxy_pass http://u; }}", f"upstream u {{ server a {servers}; server b; }}")
    assert made.pools["u"] == {"backends": ["a:80", "b:80"], "host": "u", **settings}
    assert made.omissions == ""


def test_settings_for_clients_are_written_into_the_listener(server: Import) -> None:
    made = server("send_timeout 2m; large_client_header_buffers 4 32k; return 204;", "keepalive_timeout 65;")
    assert made.listeners["http"]["timeouts"] == {"keepalive_idle": "65s", "send": "2m"}
    assert made.listeners["http"]["limits"] == {"uri_bytes": "32KiB", "head_bytes": "128KiB"}
    assert made.omissions == ""


def test_the_resolver_is_written_or_named(server: Import) -> None:
    pool = "resolver 10.0.0.2:8600; upstream u { server web.consul service=http resolve; }"
    assert server("location / { proxy_pass http://u; }", pool).tree["dns"] == {"servers": ["10.0.0.2:8600"]}
    made = server("location / { set $to app:1; proxy_pass http://$to; }", "resolver 10.0.0.2;")
    assert "looked up by the system" in made.omissions


def test_a_plain_proxy_has_no_remarks(server: Import) -> None:
    made = server(f"location / {{ chunked_transfer_encoding off; {APP} }}")
    assert (made.remarks, made.omissions) == ("", "")


def test_a_comment_between_parameters_is_no_directive(server: Import) -> None:
    made = server(f"server_name a.example # old\n b.example; location / {{ {APP} }}")
    assert made.omissions == ""
    assert "pool" in made.routes[0]


@pytest.mark.parametrize(
    ("text", "compress"),
    [
        ("gzip on;", "on"),
        ("gzip_types text/css;", None),
        ("gzip on; gzip_types text/css image/png;", {"types": ["text/html", "text/css"]}),
        ("gzip on; gzip_types *; gzip_min_length 0;", {"types": ["*"], "min_size": "1B"}),
        ("brotli on; brotli_types font/ttf; gzip_types text/css;", {"types": ["text/html", "font/ttf"]}),
    ],
)
def test_only_the_named_types_are_compressed(server: Import, text: str, compress: object) -> None:
    assert server(f"{text} location / {{ {APP} }}").routes[0].get("compress") == compress


@pytest.mark.parametrize(("count", "workers"), [("auto", "auto"), ("4", "4"), ("1", None)])
def test_the_number_of_workers_is_imported(tmp_path: Path, count: str, workers: str | None) -> None:
    made = imported(f"worker_processes {count}; http {{ server {{ return 204; }} }}", tmp_path, "nginx.conf")
    assert (made.tree.get("workers"), made.omissions) == (workers, "")


@pytest.mark.parametrize(("time", "noted"), [("5s", True), ("300", False), ("1h", True)])
def test_a_time_for_sending_is_noted_unless_it_is_the_time_for_reading(server: Import, time: str, noted: bool) -> None:
    made = server(f"location / {{ proxy_read_timeout 5m; proxy_send_timeout {time}; {APP} }}")
    assert ("`proxy_send_timeout`" in made.remarks) is noted


def test_the_redirect_that_adds_a_slash_has_the_fields_of_its_location(server: Import) -> None:
    made = server(f"add_header Strict-Transport-Security max-age=9 always; location /a/ {{ {APP} }}")
    assert _response(made) == {"add": {"Strict-Transport-Security": "max-age=9"}}
    assert "headers" not in made.route("add-slash")


def test_a_slash_that_backends_do_not_get_is_noted(server: Import) -> None:
    assert "get /v2 instead of /v2/" in server("location = /a { proxy_pass http://a:1/v2/; }").omissions
    assert server("location /a/ { proxy_pass http://a:1/v2/; }").omissions == ""


def test_sites_beside_the_main_file_are_no_modules_or_parts_of_a_server(tmp_path: Path) -> None:
    (tmp_path / "other.conf").write_text("server { listen 81; return 204; }")
    site = f"server {{ include /absent/default.d/*.conf; location / {{ {APP} }} }}"
    made = imported(f"include /absent/modules/*.conf; http {{ {site} }}", tmp_path, "nginx.conf")
    assert "other.conf" not in made.text
    assert "pool" in made.routes[0]
