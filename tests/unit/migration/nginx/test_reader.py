"""Configurations of nginx: what each directive becomes."""

from pathlib import Path

import pytest

from balancer.migration.plan import MigrationError
from tests.support.samples.imported import Result, imported


@pytest.fixture
def server(tmp_path: Path):  # type: ignore[no-untyped-def]
    """Import a server with these directives."""
    return lambda text: imported(f"server {{ listen 80; {text} }}", tmp_path, "nginx.conf")


@pytest.fixture
def whole(tmp_path: Path):  # type: ignore[no-untyped-def]
    return lambda text, **environ: imported(text, tmp_path, "nginx.conf", **environ)


def test_locations_keep_the_order_in_which_nginx_selects_them(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        """
        location / { proxy_pass http://rest:1; }
        location /docs { proxy_pass http://docs:1; }
        location /docs/api { proxy_pass http://longer:1; }
        location ~ ^/user/(\\d+)$ { proxy_pass http://first:1; }
        location ~* \\.png$ { proxy_pass http://second:1; }
        location ^~ /static/ { proxy_pass http://static:1; }
        location = /docs { proxy_pass http://exact:1; }
        """
    )
    pools = ["exact", None, "static", "first", "second", "longer", "docs", "rest"]
    assert [route.get("pool") for route in made.routes] == pools
    assert [route.get("match") for route in made.routes] == [
        {"path": "/docs"},
        {"path": "/static"},  # is redirected to /static/
        {"path_prefix": "/static/"},
        {"path_regex": "/user/(\\d+)"},
        {"path_regex": "(?i).*\\.png"},
        {"path_prefix": "/docs/api*"},
        {"path_prefix": "/docs*"},
        None,
    ]


def test_nested_locations_are_imported(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        """
        location /a {
            location = /a/exact { return 201; }
            location ^~ /a/b { return 202; }
            return 203;
        }
        location ~ \\.php$ { return 204; }
        """
    )
    assert [route["respond"]["status"] for route in made.routes] == ["201", "204", "202", "203", "404"]


@pytest.mark.parametrize(
    ("location", "proxy_pass", "rewrite"),
    [
        ("/api/", "http://app:1", None),
        ("/api/", "http://app:1/", {"strip_prefix": "/api"}),
        ("/api/", "http://app:1/v2/", {"strip_prefix": "/api", "replace_prefix": "/v2"}),
        ("/api/", "http://app:1/api/", None),
        ("/", "http://app:1/site/", {"strip_prefix": "/", "replace_prefix": "/site"}),
        ("= /old", "http://app:1/new", {"strip_prefix": "/old", "replace_prefix": "/new"}),
    ],
)
def test_the_path_of_proxy_pass_replaces_the_prefix(
    server, location: str, proxy_pass: str, rewrite: dict[str, str] | None
) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"location {location} {{ proxy_pass {proxy_pass}; }}")
    assert next(route for route in made.routes if "pool" in route).get("rewrite") == rewrite


def test_a_rewrite_that_removes_a_prefix_is_imported(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location /api { rewrite ^/api/(.*)$ /$1 break; proxy_pass http://app:1; }")
    assert [(route["match"], route.get("rewrite")) for route in made.routes[:2]] == [
        ({"path_prefix": "/api/"}, {"strip_prefix": "/api"}),
        ({"path_prefix": "/api*"}, None),  # the pattern does not match it
    ]


@pytest.mark.parametrize(
    "redirect",
    [
        "return 301 https://$host$request_uri;",
        "location / { return 301 https://$host$request_uri; }",
        "if ($scheme = http) { return 301 https://$host$request_uri; }",
        "if ($host = a.example) { return 301 https://$host$request_uri; } return 404;",
        "rewrite ^ https://$host$request_uri? permanent;",
        "rewrite ^(.*)$ https://$host$1 permanent;",
    ],
)
def test_redirects_to_https_are_imported(whole, redirect: str) -> None:  # type: ignore[no-untyped-def]
    secure = "listen 443 ssl; server_name a.example; ssl_certificate a.pem; ssl_certificate_key a.key;"
    made: Result = whole(
        f"server {{ listen 80; server_name a.example; {redirect} }}"
        f"server {{ {secure} location / {{ proxy_pass http://app; }} }}"
    )
    first = made.route(made.listeners["http"]["routes"][0])
    assert first["redirect"] == {"to": "https://{host}{target}", "status": "301"}
    assert made.listeners["https"]["tls"] == {"certificates": [{"cert": "/etc/nginx/a.pem", "key": "/etc/nginx/a.key"}]}
    assert made.listeners["https"]["routes"] == ["app"]


def test_a_condition_can_use_the_result_of_a_lookup_table(whole) -> None:  # type: ignore[no-untyped-def]
    table = "map $scheme $plain { http yes; default no; }"
    made: Result = whole(f"{table}\nserver {{ listen 80; if ($plain = yes) {{ return 403; }} return 200; }}")
    assert made.tree["maps"] == {"plain": {"of": "{scheme}", "values": {"http": "yes"}, "default": "no"}}
    assert made.routes[0]["match"] == {"values": {"{map.plain}": "yes"}}


@pytest.mark.parametrize(
    ("condition", "match"),
    [
        ("$known", {"values_regex": {"{map.known}": ".*[^0].*"}}),
        ('$known != ""', {"values": {"{map.known}": "*"}}),  # also for `0`
    ],
)
def test_the_value_zero_counts_as_false_in_a_condition(whole, condition: str, match: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        f"map $host $known {{ a.example 0; }}\nserver {{ if ({condition}) {{ return 403; }} return 200; }}"
    )
    assert made.routes[0]["match"] == match


def test_an_unsupported_table_for_redirects_refuses_no_requests(whole) -> None:  # type: ignore[no-untyped-def]
    table = "map $host $new { volatile; .a.example /a; }"
    made: Result = whole(f"{table}\nserver {{ if ($new) {{ return 301 $new; }} return 204; }}")
    assert made.routes == [{"name": "everything", "respond": {"status": "204"}}]
    assert "$new has no counterpart" in made.omissions


def test_pages_that_are_exempt_from_a_redirect_to_https_stay_on_http(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        server {
            listen 80;
            location /.well-known/acme-challenge/ { root /var/www/certbot; }
            location / { return 301 https://$host$request_uri; }
        }
        server {
            listen 443 ssl;
            ssl_certificate /a.pem; ssl_certificate_key /a.key;
            location / { proxy_pass http://app; }
        }
        """
    )
    assert made.listeners["http"]["routes"] == ["well-known-acme-challenge", "to-https"]
    assert made.listeners["https"]["routes"] == ["app"]


def test_header_fields_of_a_location_replace_those_of_the_server(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        """
        add_header X-Frame-Options DENY always;
        proxy_set_header X-Real-IP $remote_addr;
        location /own { proxy_pass http://a:1; add_header X-Own yes always; proxy_set_header X-Tenant blue; }
        location / { proxy_pass http://a:1; }
        """
    )
    own = made.route("own")["headers"]
    assert own == {"request": {"set": {"X-Tenant": "blue"}}, "response": {"add": {"X-Own": "yes"}}}
    rest = made.route("a")["headers"]
    assert rest == {"request": {"set": {"X-Real-IP": "{client}"}}, "response": {"add": {"X-Frame-Options": "DENY"}}}


def test_a_request_field_whose_value_cannot_be_imported_is_removed(server) -> None:  # type: ignore[no-untyped-def]
    fields = "proxy_set_header X-User $jwt_claim_sub; proxy_set_header X-Forwarded-Proto $jwt_claim_x;"
    made: Result = server(f"location / {{ {fields} proxy_pass http://app:1; }}")
    assert made.routes[0]["headers"] == {"request": {"remove": ["X-User"]}}


@pytest.mark.parametrize(
    ("field", "host"),
    [
        ("proxy_set_header Host $host;", None),
        ("proxy_set_header Host $http_host;", None),
        ("proxy_set_header Host shop.example;", "shop.example"),
        ("", "backend"),  # nginx sends the host of proxy_pass
    ],
)
def test_the_host_for_backends_is_imported(server, field: str, host: str | None) -> None:  # type: ignore[no-untyped-def]
    assert server(f"location / {{ {field} proxy_pass http://app:1; }}").pools["app"].get("host") == host


@pytest.mark.parametrize("to", ["https://", "$scheme://"])
def test_a_proxy_redirect_from_http_to_https_is_imported(server, to: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"location / {{ proxy_redirect http:// {to}; proxy_pass http://app:1; }}")
    assert made.routes[0]["rewrite_responses"] == "https"
    assert made.omissions == ""


@pytest.mark.parametrize(("listen", "host"), [("8080", "{host}"), ("80; listen 8080", None)])
def test_the_host_is_forwarded_without_its_port(whole, listen: str, host: str | None) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        f"server {{ listen {listen}; location / {{ proxy_set_header Host $host; proxy_pass http://app:1; }} }}"
    )
    assert len(made.routes) == 1
    assert made.routes[0].get("headers", {"request": {"set": {"Host": None}}})["request"]["set"]["Host"] == host


def test_an_upstream_becomes_a_pool(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        upstream shop {
            least_conn; keepalive 32;
            server a:8080 weight=3 max_fails=2 fail_timeout=10s;
            server b:8080 max_conns=100; server c backup; server d down; server unix:/run/shop.sock;
        }
        server { location / { proxy_pass http://shop; proxy_set_header Host $host; proxy_read_timeout 5m; } }
        """
    )
    assert made.pools["shop"] == {
        "strategy": "least_connections",
        "outlier_detection": {"consecutive_failures": "2", "base_ejection": "10s"},
        "backends": [
            {"address": "a:8080", "weight": "3"},
            {"address": "b:8080", "max_connections": "100"},
            {"address": "c:80", "backup": "true"},
            {"address": "d:80", "weight": "0"},
            "unix:/run/shop.sock",
        ],
        "timeouts": {"first_byte": "5m", "body_idle": "5m"},
    }


def test_least_time_becomes_adaptive_with_a_note(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        upstream shop { least_time last_byte inflight; server a:8080 weight=3; server b:8080; }
        server { location / { proxy_pass http://shop; } }
        """
    )
    assert made.pools["shop"]["strategy"] == "adaptive"
    assert made.pools["shop"]["adaptive_concurrency"] == "false"
    assert "`adaptive` replaces `least_time`" in made.text


def test_requests_for_an_exact_host_never_reach_a_wildcard_site(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        server { listen 80 default_server; server_name _; return 404; }
        server { listen 80; server_name *.example.com; location / { proxy_pass http://wild; } }
        server { listen 80; server_name .a.example; location / { proxy_pass http://both; } }
        server { listen 80; server_name www.example.com; location /x { proxy_pass http://x; } }
        """
    )
    hosts = [(route.get("match", {}).get("hosts"), route.get("pool")) for route in made.routes]
    assert hosts == [
        (["www.example.com"], "x"),
        (["www.example.com"], None),  # other paths get 404, and not the site for *.example.com
        (["*.example.com"], "wild"),
        (["a.example", "*.a.example"], "both"),
        (None, None),
    ]


def test_the_first_server_gets_requests_for_unknown_hosts(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        server { server_name a.example; location /x { proxy_pass http://x; } location / { proxy_pass http://a; } }
        server { server_name b.example; location / { proxy_pass http://b; } }
        """
    )
    matches = [(route.get("match"), route["pool"]) for route in made.routes]
    assert matches == [({"hosts": ["b.example"]}, "b"), ({"path_prefix": "/x*"}, "x"), (None, "a")]


@pytest.mark.parametrize(
    ("names", "match"),
    [
        ("*.example.com", {"hosts": ["*.example.com"], "not": {"hosts": ["www.example.com"]}}),
        (
            "~^[a-z]+\\.example\\.com$",
            {"values_regex": {"{host}": "(?i)[a-z]+\\.example\\.com"}, "not": {"hosts": ["www.example.com"]}},
        ),
        ("*.example.org", {"hosts": ["*.example.org"]}),
        ("www.example.com b.example", {"hosts": ["b.example"]}),  # the first server with a name gets its requests
    ],
)
def test_the_default_server_becomes_a_route_without_a_condition(whole, names: str, match: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        f"server {{ server_name www.example.com; return 201; }}server {{ server_name {names}; return 202; }}"
    )
    assert [route.get("match") for route in made.routes] == [match, None]


@pytest.mark.parametrize(("tries", "index"), [("$uri $uri/ /index.html", {}), ("$uri /index.html =404", {"index": []})])
def test_a_single_page_application_is_imported(server, tries: str, index: dict[str, object]) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"root /srv/app; location / {{ try_files {tries}; }}")
    files = {"root": "/srv/app", "fallback_file": "/index.html", **index}
    assert made.routes == [{"name": "everything", "files": files}]


def test_the_settings_for_symbolic_links_are_imported(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "root /srv; location /a { } location /b { disable_symlinks on; }"
        " location /c { disable_symlinks if_not_owner; } location /d { disable_symlinks off; }"
    )
    assert "files: {root: /srv, links: owner}" in made.text
    assert made.route("b")["files"] == {"root": "/srv", "links": "inside"}
    assert "nginx follows all symbolic links" in made.remarks
    assert "links of root are followed" in made.omissions


def test_requests_without_a_file_go_to_the_application(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "root /srv/app; location / { try_files $uri @app; }"
        "location @app { proxy_set_header Host $host; proxy_pass http://app:1; }"
    )
    files = {"root": "/srv/app", "index": []}
    assert made.routes == [{"name": "app", "files": files, "pool": "app", "rewrite_responses": "on"}]


def test_nested_locations_inherit_the_alias(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "root /srv; location /s/ { alias /srv/static/; location ~ [.]js$ { expires 1y; }"
        " location /s/own/ { root /own; } } location /t/ { alias /old/t/; location ~ [.]js$ { expires 1y; } }"
    )
    found = [(route["files"]["root"], route.get("rewrite", {}).get("strip_prefix")) for route in made.routes]
    assert sorted(found, key=str) == [
        ("/old", None),
        ("/old", None),
        ("/own", None),
        ("/srv", None),
        ("/srv/static", "/s"),
        ("/srv/static", "/s"),
    ]


def test_redirects_to_the_backend_are_translated_where_nginx_translates_them(server) -> None:  # type: ignore[no-untyped-def]
    """nginx translates these redirects if `proxy_pass` has the address. If a route changes the path, the balancer
    always translates them.
    """
    made: Result = server(
        """
        proxy_set_header Host $host;
        location /a { proxy_pass http://app:1; }
        location /b { proxy_pass http://app:1; proxy_redirect off; }
        location /c { proxy_pass http://unix:/run/app; }
        location /d/ { proxy_pass http://app:1/; }
        location /e { proxy_pass http://app:1; proxy_set_header X-A b; }
        """
    )
    assert [route["name"] for route in made.routes if "rewrite_responses" in route] == ["a"]


def test_an_alias_becomes_a_folder(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location /static/ { alias /srv/static/; } location /media/ { alias /srv/uploads/; }")
    assert made.route("static")["files"] == {"root": "/srv"}
    assert made.route("media")["files"] == {"root": "/srv/uploads"}
    assert made.route("media")["rewrite"] == {"strip_prefix": "/media"}


def test_a_php_application_is_imported_together_with_its_static_files(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        """
        root /var/www; index index.php;
        location / { try_files $uri $uri/ /index.php?$args; }
        location ~ /\\.ht { deny all; }
        location ~ \\.php$ { include fastcgi_params; fastcgi_pass unix:/run/php/php-fpm.sock; }
        """
    )
    assert made.order == ["hidden-files", "php", "php-2"]
    assert made.route("hidden-files")["respond"] == {"status": "403"}
    assert made.route("php-2")["files"] == {"root": "/var/www", "index": ["index.php"], "php": "php"}
    assert made.pools["php"] == {"backends": ["unix:/run/php/php-fpm.sock"], "fastcgi": "/var/www"}


def test_scripts_that_are_rewritten_to_another_script_are_imported(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        """
        root /srv; index index.php;
        location ~ \\.php$ { rewrite ^/(?!index|cron) /index.php$request_uri; fastcgi_pass php:9000; }
        location / { try_files $uri $uri/ /index.php$request_uri; }
        """
    )
    others = made.routes[0]
    assert others["match"] == {"path_regex": ".*\\.php", "not": {"path_regex": "/(?:index|cron).*"}}
    assert others["rewrite"] == {"strip_prefix": "/", "replace_prefix": "/index.php"}
    assert others["pool"] == made.routes[1]["pool"] == "php"


def test_an_internal_script_answers_only_requests_from_other_locations(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        """
        root /srv/public;
        location / { try_files $uri /index.php$is_args$args; }
        location ~ ^/index\\.php(/|$) { internal; fastcgi_pass php:9000; }
        """
    )
    assert made.routes[0]["respond"] == {"status": "404"}
    assert made.routes[1]["respond"] == {"status": "404"}  # for all other scripts
    assert made.routes[2]["files"] == {"root": "/srv/public", "index": [], "php": "php"}
    assert made.routes[2]["pool"] == "php"


def test_an_alias_to_a_file_is_imported(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location = /favicon.ico { alias /srv/img/icon.png; }")
    assert made.routes[0]["files"] == {"root": "/srv/img"}
    assert made.routes[0]["rewrite"] == {"strip_prefix": "/favicon.ico", "replace_prefix": "/icon.png"}


def test_a_location_with_an_incomplete_login_answers_403(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "location /admin { auth_basic Staff; proxy_pass http://admin:1; } location / { proxy_pass http://app:1; }"
    )
    assert made.order == ["admin-closed", "admin", "app"]
    assert made.route("admin-closed")["respond"]["status"] == "403"
    assert made.route("admin")["enabled"] == "false"
    assert "nginx.conf:1 auth_basic Staff: there is no auth_basic_user_file" in made.omissions


@pytest.mark.parametrize(
    ("text", "limits"),
    [("", "1MiB"), ("client_max_body_size 20m;", "20MiB"), ("client_max_body_size 0;", None)],
)
def test_the_size_limit_of_bodies_is_imported(server, text: str, limits: str | None) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"{text} location / {{ proxy_pass http://app:1; }}")
    assert made.listeners["http"].get("limits", {}).get("max_body") == limits


def test_included_files_are_imported(tmp_path: Path) -> None:
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d" / "site.conf").write_text(
        "server { location / { include proxy.conf; proxy_pass http://app:1; } }"
    )
    (tmp_path / "proxy.conf").write_text("proxy_set_header Host $host;")
    made = imported(
        "http { include /etc/nginx/mime.types; include /etc/nginx/conf.d/*.conf; include absent-headers.conf; }",
        tmp_path,
        "nginx.conf",
    )
    assert made.pools["app"] == {"backends": ["app:1"]}
    assert "conf.d/site.conf:1 location /" in made.text
    assert made.omissions == "nginx.conf:1 include absent-headers.conf: there is no such file; add it, and import again"


def test_an_include_that_cannot_be_read_is_left_out(tmp_path: Path) -> None:
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d" / "a.conf").write_text("server { listen {{ port }}; }")
    (tmp_path / "conf.d" / "b.conf").write_text("server { return 200; }")
    made = imported("include conf.d/*.conf;", tmp_path, "nginx.conf")
    assert made.order == ["everything"]
    assert "this file is left out: conf.d/a.conf:1: {{ port }} belongs to a template" in made.omissions


def test_a_server_for_local_clients_stays_local(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("server { listen 127.0.0.1:80; return 201; } server { listen 80; return 202; }")
    assert made.listeners["http"]["bind"] == "0.0.0.0:80"
    local = {"client": ["127.0.0.0/8", "::1"]}
    assert [route.get("match") for route in made.routes][:2] == [local, None]


@pytest.mark.parametrize(
    ("location", "to", "rewrite"),
    [
        ("~ ^/app/(.*)$", "/$1", {"strip_prefix": "/app"}),
        ("~ /app/(?<rest>.*)", "/$rest$is_args$args", {"strip_prefix": "/app"}),
        ("~ ^/app/(.*)$", "/v2/$1", {"strip_prefix": "/app", "replace_prefix": "/v2"}),
        ("~ ^/app/(.*)$", "$request_uri", None),
    ],
)
def test_a_path_can_contain_a_group_of_the_pattern(server, location: str, to: str, rewrite: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"location {location} {{ proxy_pass http://app:1{to}; }}")
    assert made.routes[0].get("rewrite") == rewrite
    assert not made.omissions


def test_includes_are_followed_only_below_known_folders(tmp_path: Path) -> None:
    folder = tmp_path / "site"
    folder.mkdir()
    (tmp_path / "secret").write_text("password hunter2;")
    made = imported(f"include {tmp_path}/secret; server {{ location / {{ return 200; }} }}", folder, "nginx.conf")
    assert "hunter2" not in made.text
    assert "the file is in a foreign folder" in made.omissions


def test_a_file_that_includes_itself_is_read_once(tmp_path: Path) -> None:
    (tmp_path / "a.conf").write_text("include a.conf; server { location / { return 200; } }")
    assert imported("include a.conf;", tmp_path, "nginx.conf").order == ["everything"]


def test_constants_are_replaced_and_template_variables_kept(whole) -> None:  # type: ignore[no-untyped-def]
    text = """
        server {
            server_name ${SITE};
            set $app grafana;
            location / { proxy_set_header Host $host; proxy_pass http://$app:3000; }
        }
    """
    default = "server { return 204; }"
    made: Result = whole(f"{default} {text}")
    assert made.pools["grafana"] == {"backends": ["grafana:3000"]}
    assert made.routes[0]["match"] == {"hosts": ["${SITE:-site.invalid}"]}
    assert "SITE is not set" in made.remarks
    assert whole(f"{default} {text}", SITE="a.example").routes[0]["match"] == {"hosts": ["${SITE}"]}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("server { listen 80;", 'nginx.conf:1: unexpected end of file, expecting "}"'),
        ("server { listen {{ port }}; }", "nginx.conf:1: {{ port }} belongs to a template"),
        ("events { } http { sendfile on; }", "there is no `server` in this file"),
        ("stream { server { listen 1 udp; proxy_pass $to; } }", "there is no `server` in this file"),
    ],
)
def test_an_unusable_file_is_refused_with_the_reason(whole, text: str, message: str) -> None:  # type: ignore[no-untyped-def]
    with pytest.raises(MigrationError) as caught:
        whole(text)
    assert message in str(caught.value)


STAFF = "auth_basic Staff; auth_basic_user_file staff;"


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        ("allow 10.0.0.0/8; deny all;", {"allow": ["10.0.0.0/8"]}),
        ("deny 192.0.2.1; deny unix:; allow all;", {"deny": ["192.0.2.1", "unix"]}),
        # The first rule that matches decides, so the second rule has no effect.
        (
            "deny 10.1.0.0/16; allow 10.1.2.0/24; allow 10.0.0.0/8; deny all;",
            {"allow": ["10.0.0.0/8"], "deny": ["10.1.0.0/16"]},
        ),
        ("allow 10.1.2.3; deny 10.0.0.7/8;", {"allow": ["10.1.2.3", "all"], "deny": ["10.0.0.0/8"]}),
        ("allow 10.0.0.0/8;", {}),
        (STAFF, {"basic_auth": {"file": "/etc/nginx/staff", "realm": "Staff"}}),
        ("auth_basic off;", {}),
        (f"{STAFF} deny all; satisfy any;", {"basic_auth": {"file": "/etc/nginx/staff", "realm": "Staff"}}),
        # With `satisfy any`, only clients that a rule allows need no login.
        (f"{STAFF} deny 10.0.0.1; satisfy any;", {"basic_auth": {"file": "/etc/nginx/staff", "realm": "Staff"}}),
        (
            f"{STAFF} deny 10.0.0.1; allow all; satisfy any;",
            {
                "allow": ["all"],
                "deny": ["10.0.0.1"],
                "satisfy": "any",
                "basic_auth": {"file": "/etc/nginx/staff", "realm": "Staff"},
            },
        ),
        (
            f"{STAFF} allow 10.0.0.0/8; satisfy any;",
            {
                "allow": ["10.0.0.0/8"],
                "satisfy": "any",
                "basic_auth": {"file": "/etc/nginx/staff", "realm": "Staff"},
            },
        ),
        (
            f"{STAFF} allow 10.0.0.0/8; deny all; satisfy any;",
            {
                "allow": ["10.0.0.0/8"],
                "satisfy": "any",
                "basic_auth": {"file": "/etc/nginx/staff", "realm": "Staff"},
            },
        ),
    ],
)
def test_networks_and_passwords_are_imported(server, text: str, settings: dict[str, object]) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"location / {{ {text} proxy_pass http://app:1; }}")
    (route,) = made.routes
    assert {key: value for key, value in route.items() if key not in ("name", "pool")} == settings


def test_as_in_nginx_redirects_need_no_login_even_if_their_site_needs_a_login(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"{STAFF} location /old {{ return 301 /new; }} location / {{ proxy_pass http://app:1; }}")
    assert [sorted(route) for route in made.routes] == [
        ["match", "name", "redirect"],
        ["basic_auth", "name", "pool"],
    ]


def test_php_scripts_keep_the_login_of_their_location(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        f"root /srv; index index.php; location / {{ }} location ~ [.]php$ {{ {STAFF} fastcgi_pass php:9000; }}"
    )
    assert [route["basic_auth"]["realm"] for route in made.routes if "files" in route] == ["Staff"]


@pytest.mark.parametrize(
    "table", ['$hostname $suffix { "" ""; }', '$host $suffix { volatile; .a.example ", immutable"; }']
)
def test_a_table_without_a_counterpart_is_reported(whole, table: str) -> None:  # type: ignore[no-untyped-def]
    field = 'add_header Cache-Control "public$suffix" always;'
    made: Result = whole(f"map {table}\nserver {{ location / {{ {field} return 204; }} }}")
    assert "$suffix has no counterpart, so the field is not set" in made.omissions


def test_a_table_with_texts_becomes_a_lookup_table(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        map $host $tenant { default none; a.example blue; }
        server { location / { proxy_set_header X-Tenant $tenant; proxy_pass http://app:1; } }
        """
    )
    assert made.tree["maps"] == {"tenant": {"of": "{host}", "values": {"a.example": "blue"}, "default": "none"}}
    assert made.routes[0]["headers"]["request"]["set"] == {"X-Tenant": "{map.tenant}"}


def test_a_table_with_only_a_default_becomes_its_text(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        map $host $tenant { default none; }
        map $request_uri $moved { default ""; }
        map $remote_addr $known { default 0; }
        server {
            if ($moved) { return 301 $moved; }
            location /staff { if ($known = 0) { return 403; } proxy_pass http://app:1; }
            location / { proxy_set_header X-Tenant $tenant; proxy_pass http://app:1; }
        }
        """
    )
    assert "maps" not in made.tree
    assert [route.get("respond") for route in made.routes] == [{"status": "403"}, None]
    assert made.routes[1]["headers"]["request"]["set"] == {"X-Tenant": "none"}


def test_a_table_with_patterns_becomes_a_lookup_table(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        r"""
        map $host $tenant {
            default public;
            shop.example shop;
            ~^(?<name>[a-z]+)\.customers\.example$ $name;
        }
        map $http_user_agent $kind { ~*(bot|spider) bot; default ""; }
        server { location / { proxy_set_header X-Kind $tenant-$kind; proxy_pass http://app:1; } }
        """
    )
    assert made.tree["maps"] == {
        "tenant": {
            "of": "{host}",
            "values": {"shop.example": "shop"},
            "values_regex": {r"(?P<name>[a-z]+)\.customers\.example": "{name}"},
            "default": "public",
        },
        "kind": {"of": "{header.user-agent}", "values_regex": {"(?i).*(bot|spider).*": "bot"}},
    }
    assert not made.omissions


def test_access_logs_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        map $request_uri $is_logged { ~^/healthz 0; default 1; }
        log_format short '$remote_addr "$request" '
                         '$status $pipe';
        log_format same '$remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent '
                        '"$http_referer" "$http_user_agent"';
        access_log /tmp/all.log same if=$is_logged;
        server {
            location / { proxy_pass http://app:1; }
            location /b { proxy_pass http://app:1; }
            location /quiet { access_log off; proxy_pass http://app:1; }
            location /own { access_log /dev/stdout short buffer=32k; proxy_pass http://app:1; }
        }
        """
    )
    assert made.listeners["http"]["access_log"] == {"path": "/tmp/all.log", "format": "combined"}
    assert "all requests are logged; `skip` of an access log can leave some out" in made.omissions
    logs = {route["match"]["path_prefix"]: route["access_log"] for route in made.routes if "access_log" in route}
    assert logs == {"/quiet*": "off", "/own*": {"path": "stdout", "format": '{client} "{request}" {status} -'}}
    assert "$pipe has no counterpart" in made.omissions


def test_error_pages_of_a_location_are_imported(server, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    (tmp_path / "oops.json").write_text("{}")
    (tmp_path / "oops.html").write_text("Oops")
    made: Result = server(
        f"""
        root {tmp_path};
        error_page 502 /oops.html;
        location / {{ proxy_pass http://app:1; }}
        location /api {{ root /x; proxy_pass http://app:1; proxy_intercept_errors on; error_page 500 502 /oops.json; }}
        """
    )
    own = str(tmp_path / "oops.json")
    assert [route["error_pages"] for route in made.routes] == [
        {"500": own, "502": own, "backend_errors": "on"},
        {"502": str(tmp_path / "oops.html")},
    ]


def test_rate_limits_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        limit_req_zone $binary_remote_addr zone=each:10m rate=10r/s;
        limit_req_zone $http_x_api_key zone=keys:10m rate=30r/m;
        limit_req_zone $msec zone=odd:1m rate=1r/s;
        server {
            listen 80;
            limit_req zone=each burst=20 nodelay;
            location / { proxy_pass http://app:1; }
            location /also { proxy_pass http://other:1; }
            location /slow { limit_req zone=each; limit_req zone=keys burst=5; proxy_pass http://app:1; }
            location /part { limit_req zone=each burst=20 delay=8; limit_req zone=odd; proxy_pass http://app:1; }
            location /fixed { return 204; }
        }
        """
    )
    assert made.tree["rate_limits"] == {
        "each": {"requests": "10/s", "burst": "21"},
        "each-burst-0": {"requests": "10/s", "burst": "1"},
        "keys": {"requests": "30/m", "burst": "1", "by": "{header.x-api-key}", "wait": "10s"},
        "each-burst-20": {"requests": "10/s", "burst": "9", "wait": "1.2s"},
    }
    assert {route.get("match", {}).get("path_prefix"): route.get("rate_limits") for route in made.routes} == {
        None: ["each"],
        "/also*": ["each"],
        "/slow*": ["each-burst-0", "each", "keys"],
        "/part*": ["each-burst-20", "each"],
        "/fixed*": None,  # nginx answers before it looks at limits
    }
    assert "requests cannot be limited by $msec" in made.omissions


def test_a_rate_limit_of_all_locations_belongs_to_the_listener(whole) -> None:  # type: ignore[no-untyped-def]
    locations = "location / { proxy_pass http://a:1; } location /b { proxy_pass http://b:1; }"
    zone = "limit_req_zone $binary_remote_addr zone=one:10m rate=10r/s;"
    made: Result = whole(f"{zone}\nserver {{ listen 80; limit_req zone=one; {locations} }}")
    assert made.listeners["http"]["rate_limits"] == ["one"]
    assert [route.get("rate_limits") for route in made.routes] == [None, None]


def test_everything_that_is_left_out_is_listed(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        server {
            listen 80 http2;
            sendfile on;
            location / { proxy_pass http://app:1; proxy_cookie_path / /app; proxy_read_timeout 5s; image_filter off; }
        }
        """
    )
    reason = "cookies are translated only by `rewrite_responses` of a route"
    assert made.omissions == f"nginx.conf:5 proxy_cookie_path / /app: {reason}"
    assert [name for names in made.imported.needless.values() for name in names] == ["sendfile"]


def test_the_user_of_the_original_processes_stays(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("user daemon;\nhttp { server { location / { return 204; } } }")
    assert made.tree["user"] == "daemon"


def test_a_line_break_in_a_name_does_not_end_a_comment(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("server {\n location / {\n ${UNKNOWN_PART}\n return 204;\n }\n}\n")
    assert "is unknown, and may keep clients out" in made.text
    assert "\nUNKNOWN_PART" not in made.text


def test_the_proxy_protocol_is_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "server { listen 80 proxy_protocol; set_real_ip_from 10.0.0.0/8; real_ip_header proxy_protocol; return 204; }"
    )
    assert made.listeners["http"]["proxy_protocol"] == ["10.0.0.0/8"]
    assert "trusted_proxies" not in made.listeners["http"]


def test_the_limit_except_directive_restricts_only_methods_that_it_does_not_list(server) -> None:  # type: ignore[no-untyped-def]
    limited = "limit_except GET POST { allow 10.0.0.0/8; deny all; }"
    made: Result = server(f"location / {{ {limited} proxy_pass http://app:1; }}")
    assert [(route.get("match"), route.get("allow")) for route in made.routes] == [
        ({"not": {"methods": ["GET", "POST"]}}, ["10.0.0.0/8"]),
        (None, None),
    ]
    made = server("location / { limit_except get { deny all; } proxy_pass http://app:1; }")
    assert made.routes[0]["match"] == {"not": {"methods": "GET"}}
    assert made.routes[0]["respond"] == {"status": "403"}


@pytest.mark.parametrize(
    ("geo", "condition", "match"),
    [
        (
            "$ok { default 0; 10.0.0.0/8 1; 192.0.2.1 1; }",
            "$ok = 0",
            {"not": {"client": ["192.0.2.1", "10.0.0.0/8"]}},
        ),
        ("$remote_addr $bad { 192.0.2.0/24 yes; }", "$bad", {"client": "192.0.2.0/24"}),
        (
            "$ok { default 0; 10.0.0.0/8 1; 10.1.0.0/16 1; }",
            "$ok != 1",
            {"not": {"client": ["10.1.0.0/16", "10.0.0.0/8"]}},
        ),
        (
            "$ok { default 0; 10.0.0.0/8 1; 10.1.0.0/16 0; }",
            "$ok = 0",
            {"not": {"client": "10.0.0.0/8", "not": {"client": "10.1.0.0/16"}}},
        ),
        ("$ok { ranges; 10.0.0.0-10.0.0.9 1; }", "$ok = 0", None),
        ("$http_x_real_ip $ok { 10.0.0.0/8 1; }", "$ok = 0", None),
    ],
)
def test_conditions_for_networks_are_imported(whole, geo: str, condition: str, match: object) -> None:  # type: ignore[no-untyped-def]
    refuse = f"if ({condition}) {{ return 403; }}"
    made: Result = whole(f"server {{ listen 80; location / {{ {refuse} proxy_pass http://app:1; }} }} geo {geo}")
    assert made.routes[0].get("match") == match
    assert ("this part answers with 403 and stays closed" in made.omissions) == (match is None)


def test_the_proxy_protocol_applies_only_to_the_port_with_this_option(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "server { listen 80; listen 8080 proxy_protocol; set_real_ip_from 10.0.0.0/8; real_ip_header proxy_protocol;"
        " location / { proxy_pass http://a:1; } }"
    )
    assert made.listeners["port-8080"]["proxy_protocol"] == ["10.0.0.0/8"]
    assert not {"proxy_protocol", "trusted_proxies"} & set(made.listeners["http"])


def test_a_named_location_stays_protected(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "root /srv; location @app { deny all; proxy_pass http://a:1; }"
        "location @jwt { auth_jwt a; proxy_pass http://a:1; }"
        "location / { try_files $uri @app; } location /jwt { try_files $uri @jwt; }"
    )
    assert [route["enabled"] for route in made.routes if "pool" in route] == ["false"]


def _refusals(made: Result) -> list[object]:
    return [route.get("match") for route in made.routes if route.get("respond", {}).get("status") == "403"]


@pytest.mark.parametrize(
    ("text", "refused"),
    [
        (
            """set $ok 0; if ($remote_addr = 192.0.2.1) { set $ok 1; } if ($http_x_key = a) { set $ok 1; }
            if ($ok = 0) { return 403; }""",
            {"not": [{"client": "192.0.2.1"}, {"headers": {"x-key": "a"}}]},
        ),
        (
            """if ($request_method = POST) { set $test P; } if ($http_x_key = "") { set $test "${test}K"; }
            if ($test = PK) { return 403; }""",
            {"methods": "POST", "not": {"headers": {"x-key": "*"}}},
        ),
    ],
)
def test_conditions_collected_in_a_variable_are_imported(server, text: str, refused: dict[str, object]) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"{text} location / {{ proxy_pass http://a:1; }}")
    assert _refusals(made) == [refused]
    assert made.omissions == ""


@pytest.mark.parametrize(
    ("condition", "closed"),
    [
        ("$geoip_country_code != NL) { return 403", True),
        ("$geoip_country_code = XX) { return 403", True),
        ("$geoip_country_code = XX) { return 302 /blocked", True),
        ("$http_user_agent ~ (?=phone)) { return 302 /phone", False),  # a redirect to another page refuses no client
    ],
)
def test_requests_are_refused_if_a_condition_for_access_is_unknown(server, condition: str, closed: bool) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"if ({condition}; }} location / {{ proxy_pass http://a:1; }}")
    assert bool(_refusals(made)) is closed
    assert ("stays closed" in made.omissions) is closed


@pytest.mark.parametrize(
    "text",
    [
        "map $uri $realm { ~^/free/ off; default Staff; } server {",
        "server { set $realm Staff; if ($uri ~ ^/free/) { set $realm off; }",
    ],
)
def test_a_server_whose_login_depends_on_a_variable_answers_403(whole, text: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        f"{text}\nlisten 80;\nauth_basic $realm; auth_basic_user_file /p; location / {{ proxy_pass http://a:1; }} }}"
    )
    assert made.routes[0]["respond"]["status"] == "403"
    assert "the login depends on the request; write `basic_auth` at the routes that need it" in made.omissions


def test_networks_can_be_excluded_from_a_rate_limit(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """
        geo $limited { default 1; 10.0.0.0/8 0; 172.16.0.0/15 0; 192.0.2.1 0; }
        map $limited $key { 0 ""; 1 $binary_remote_addr; }
        limit_req_zone $key zone=one:10m rate=10r/s;
        server { listen 80; location / { limit_req zone=one; proxy_pass http://a:1; } }
        """
    )
    assert "rate_limits" not in made.tree
    assert "requests cannot be limited by $key; choose another `by`" in made.omissions


def test_client_certificates_can_be_required_for_some_sites(whole) -> None:  # type: ignore[no-untyped-def]
    tls = "listen 443 ssl; ssl_certificate /a.pem; ssl_certificate_key /a.key; location / { proxy_pass http://a:1; }"
    made: Result = whole(
        f"server {{ server_name open.example; {tls} }}"
        f"server {{ server_name staff.example; ssl_verify_client on; ssl_client_certificate /ca.pem; {tls} }}"
        f"server {{ server_name other.example; ssl_verify_client on; ssl_client_certificate /b.pem; {tls} }}"
    )
    assert made.listeners["https"]["tls"]["client_auth"] == "optional"
    assert [route["match"] for route in made.routes if "respond" in route] == [
        {"hosts": ["staff.example"], "not": {"values": {"{tls.verify}": "SUCCESS"}}},
        {"hosts": ["other.example"]},
    ]
    assert "stays closed" in made.omissions


@pytest.mark.parametrize(("name", "closed"), [("snippets/auth.conf", True), ("options-ssl.conf", False)])
def test_requests_are_refused_if_a_missing_include_may_contain_a_login(server, name: str, closed: bool) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"location / {{ include {name}; proxy_pass http://a:1; }}")
    assert bool(_refusals(made)) is closed


def test_a_protected_prefix_also_protects_longer_names_that_begin_with_it(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "location /admin { allow 10.0.0.0/8; deny all; proxy_pass http://a:1; } location / { proxy_pass http://b:1; }"
    )
    assert [(route.get("match"), route.get("allow")) for route in made.routes] == [
        ({"path_prefix": "/admin*"}, ["10.0.0.0/8"]),  # also /admin.php
        (None, None),
    ]


def test_switching_off_proxy_pass_request_headers_causes_a_note(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location / { proxy_pass_request_headers off; proxy_pass http://a:1; }")
    assert "all header fields are sent to backends" in made.omissions


def test_a_question_mark_inside_yaml_braces_is_quoted(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location ~ (/app)?/api { proxy_pass http://a:1; }")
    assert 'match: {path_regex: ".*(/app)?/api.*"}' in made.text


def test_with_satisfy_any_one_of_two_logins_is_enough(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "location = /check { proxy_pass http://auth:1; }"
        "location / { satisfy any; auth_basic A; auth_basic_user_file /p; auth_request /check; proxy_pass http://a:1; }"
    )
    assert {"basic_auth", "forward_auth"} <= set(made.route("a"))
    assert "clients need all logins here" in made.omissions


def test_certificate_files_for_backends_are_imported(server) -> None:  # type: ignore[no-untyped-def]
    files = "proxy_ssl_trusted_certificate ca.pem; proxy_ssl_certificate me.pem; proxy_ssl_certificate_key /me.key;"
    made: Result = server(f"location / {{ proxy_ssl_verify on; {files} proxy_pass https://a; }}")
    assert made.pools["a"]["tls"] == {"ca": "/etc/nginx/ca.pem", "cert": "/etc/nginx/me.pem", "key": "/me.key"}


def test_backends_get_the_requested_host_as_the_tls_server_name_as_in_nginx(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server("location / { proxy_ssl_server_name on; proxy_ssl_name $host; proxy_pass https://a; }")
    assert made.pools["a"]["tls"] == {"verify": "false", "server_name": "{host}"}


def test_sites_with_the_same_backend_can_send_different_hosts(whole) -> None:  # type: ignore[no-untyped-def]
    location = "location / { proxy_pass http://10.0.0.1:1; }"
    made: Result = whole(
        f"server {{ listen 80; server_name a.example; proxy_set_header Host $host; {location} }}"
        f"server {{ listen 80; server_name b.example; {location} }}"
    )
    assert [route.get("headers") for route in made.routes] == [{"request": {"set": {"Host": "10.0.0.1:1"}}}, None]
    assert [pool.get("host") for pool in made.pools.values()] == [None]


def test_the_first_matching_pattern_of_a_map_wins(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "map $http_user_agent $bad { default 1; ~curl 1; ~chrome 0; }\n"
        "server { if ($bad) { return 403; } location / { proxy_pass http://a:1; } }"
    )
    assert made.routes[0]["match"] == {"values_regex": {"{map.bad}": ".*[^0].*"}}
    assert list(made.tree["maps"]["bad"]["values_regex"].items()) == [(".*curl.*", "1"), (".*chrome.*", "0")]
