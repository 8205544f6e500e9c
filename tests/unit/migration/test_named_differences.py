"""Differences that no single word of the original causes. Each needs a note."""

from pathlib import Path

import pytest

from tests.support.samples.imported import Result, imported


@pytest.mark.parametrize(
    ("router", "is_named"),
    [
        ("rule: Path(`/`)", True),
        ("rule: Host(`a.example`), priority: 1", True),
        ("rule: Host(`a.example`)", False),
        ("rule: Path(`/`), priority: 1000", False),
    ],
)
def test_a_router_that_now_outranks_containers_is_named(tmp_path: Path, router: str, is_named: bool) -> None:
    (tmp_path / "routes.yml").write_text(f"http:\n  routers:\n    rest: {{{router}, service: noop@internal}}\n")
    own = "entryPoints: {web: {address: ':80'}}\nproviders: {docker: {}, file: {filename: routes.yml}}\n"
    assert ("comes before all containers" in imported(own, tmp_path, "traefik.yml").omissions) is is_named


def test_the_fields_that_a_redirect_to_https_loses_are_named(tmp_path: Path) -> None:
    text = """
    server { listen 80; add_header Access-Control-Allow-Origin *; return 308 https://$host$request_uri; }
    server { listen 443 ssl; ssl_certificate a.pem; ssl_certificate_key a.key; return 204; }
    """
    assert "do not have these fields: Access-Control-Allow-Origin." in imported(text, tmp_path, "nginx.conf").remarks


@pytest.mark.parametrize(("change", "cuts_names"), [(r"/api(/)?(.*) /\2", True), (r"/api/(.*) /\1", False)])
def test_the_differences_of_a_removed_prefix_are_named(tmp_path: Path, change: str, cuts_names: bool) -> None:
    text = f"listen web\n  mode http\n  bind :80\n  http-request replace-path {change}\n  server a 127.0.0.1:3000\n"
    remarks = imported(text, tmp_path, "haproxy.cfg").remarks
    assert "gets the removed prefix back" in remarks
    assert ("longer names such as /apix" in remarks) is cuts_names


def test_a_filtered_log_of_caddy_is_not_written_unfiltered(tmp_path: Path) -> None:
    text = ":80 {\n respond hello\n log {\n format filter {\n request>uri delete\n }\n }\n}\n"
    result = imported(text, tmp_path, "Caddyfile")
    assert "stdout" not in result.text
    assert "the log is off" in result.omissions


def test_a_restored_prefix_is_named_for_caddy_too(tmp_path: Path) -> None:
    text = ":80 {\n  handle_path /api/* {\n    reverse_proxy 127.0.0.1:3000\n  }\n}\n"
    assert "gets the removed prefix back, unlike in Caddy" in imported(text, tmp_path, "Caddyfile").remarks


@pytest.mark.parametrize(("action", "sample"), [("set-uri", "url"), ("set-pathq", "pathq"), ("set-uri", "path")])
def test_a_new_prefix_keeps_the_query(tmp_path: Path, action: str, sample: str) -> None:
    text = f"listen web\n mode http\n bind :80\n http-request {action} %[{sample},regsub(^/api,/,)]\n server a a:80\n"
    result = imported(text, tmp_path, "haproxy.cfg")
    assert result.routes[0]["rewrite"] == {"strip_prefix": "/api"}
    assert ("still get the client's query" in result.omissions) is (sample == "path")


def test_a_backend_in_another_mode_is_named(tmp_path: Path) -> None:
    text = "frontend web\n mode http\n bind :80\n default_backend b\nbackend b\n mode tcp\n server a a:80\n"
    assert "it has `mode tcp`" in imported(text, tmp_path, "haproxy.cfg").omissions


@pytest.mark.parametrize("value", ["%[src]", "%[other]-%[]-{host}", "{port}"])
def test_values_of_caddy_keep_their_meaning_or_get_a_note(tmp_path: Path, value: str) -> None:
    result = imported(f":80 {{\nheader X-A {value}\nrespond ok\n}}", tmp_path, "Caddyfile")
    assert f"'X-A': '{value}'" in str(result.tree)
    assert ("{port} is empty" in result.remarks) is (value == "{port}")


def of_traefik(folder: Path, http: str, providers: str = "") -> Result:
    (folder / "routes.yml").write_text(f"http: {{{http}}}\n")
    own = "entryPoints: {web: {address: ':80'}, secure: {address: ':443'}}\n"
    own += "certificatesResolvers: {le: {acme: {tlsChallenge: {}}}}\n"
    return imported(f"{own}providers: {{file: {{filename: routes.yml}}, {providers}}}\n", folder, "traefik.yml")


@pytest.mark.parametrize("tls", ["{}", "{certResolver: le}"])
def test_hosts_that_newly_get_certificates_are_named(tmp_path: Path, tls: str) -> None:
    routers = ", ".join(
        f"{name}: {{rule: Host(`{name}.shop.org`), entryPoints: [secure], service: noop@internal, tls: {own}}}"
        for name, own in (("www", "{certResolver: le}"), ("staff", tls))
    )
    result = of_traefik(tmp_path, f"routers: {{{routers}}}")
    assert ("public logs list their hosts: staff.shop.org. " in result.remarks) is (tls == "{}")
    assert result.imported.needless["no router for HTTP uses it"] == ["entry point web"]
    assert "`//` in a path" not in str(result.imported.remarks), "there are no backends"


@pytest.mark.parametrize("host", ["a:8080", r"a:\d+", "a:([0-9]+)", "a:(?:80|81)", "(?:1a|b)"])
def test_the_limits_of_a_redirect_by_pattern_are_named(tmp_path: Path, host: str) -> None:
    redirect = f"regex: '^http://{host}/(.*)', replacement: 'http://b/$1'"
    result = of_traefik(tmp_path, f"middlewares: {{m: {{redirectRegex: {{{redirect}}}}}}}", "docker: {}")
    assert "it can loop" in result.remarks
    assert ("has no port here" in result.omissions) is host.startswith("a:")


def test_the_secrets_of_a_plugin_are_not_copied(tmp_path: Path) -> None:
    result = of_traefik(tmp_path, "middlewares: {m: {plugin: {bouncer: {key: hunter2}}}}", "docker: {}")
    assert result.tree["containers"]["file_labels"] == {"traefik.http.middlewares.m.plugin.bouncer": "true"}
    assert "answer with 403" in result.omissions


@pytest.mark.parametrize(
    ("name", "text", "word", "other", "note"),
    [
        ("nginx.conf", "server { location / { proxy_pass %s://a; } }", "https", "http", "(SNI)"),
        ("haproxy.cfg", "listen web\n bind :80\n server a a:443 %s\n", "ssl verify none", "", "(SNI)"),
        ("nginx.conf", "server { include mime.types; location / { %s; } }", "root /srv", "return 204", "mime.types"),
        ("Caddyfile", ":80 {\n reverse_proxy a:1 b:1 {\n lb_policy %s\n }\n}\n", "uri_hash", "ip_hash", "assigns"),
        (
            "haproxy.cfg",
            "listen w\n mode http\n bind :80\n balance %s\n server a a:1\n",
            "uri",
            "source",
            "assigns",
        ),
    ],
)
def test_a_difference_is_named_only_where_it_applies(
    tmp_path: Path, *, name: str, text: str, word: str, other: str, note: str
) -> None:
    assert note in imported(text % word, tmp_path, name).remarks
    assert note not in imported(text % other, tmp_path, name).remarks


def test_the_missing_http3_of_caddy_is_named(tmp_path: Path) -> None:
    result = imported("example.com {\n respond 204\n}\n", tmp_path, "Caddyfile")
    assert any("no HTTP/3" in each for each in result.imported.remarks)


def _site(lines: str, before: str = "") -> str:
    return f"{before}\nserver {{ root /srv; {lines} location / {{ proxy_pass http://app:1; }} }}"


@pytest.mark.parametrize(
    ("source", "lines", "is_closed"),
    [("", "", False), ("$realip_remote_addr", "", False), ("$realip_remote_addr", "set_real_ip_from 10.0.0.1;", True)],
)
def test_a_copy_of_a_geo_variable_tests_the_client(tmp_path: Path, source: str, lines: str, is_closed: bool) -> None:
    table = f"geo {source} $office {{ default 0; 10.0.0.0/8 1; }}"
    made = imported(_site(lines + "set $ok $office; if ($ok = 0) { return 403; }", table), tmp_path, "nginx.conf")
    assert made.routes[0]["respond"]["status"] == "403"
    assert ("10.0.0.0/8" not in str(made.routes[0].get("match"))) is is_closed


@pytest.mark.parametrize("change", ["set $bad $http_NAME;", "set $bad 0; if ($http_NAME) { set $bad 1; }"])
def test_a_later_set_does_not_change_an_earlier_refusal(tmp_path: Path, change: str) -> None:
    lines = "".join(change.replace("NAME", name) + "if ($bad = 1) { return 403; }" for name in ("first", "second"))
    routes = imported(_site(lines), tmp_path, "nginx.conf").routes
    refusals = str([each["match"] for each in routes if "respond" in each]).lower()
    assert "first" in refusals
    assert "second" in refusals


@pytest.mark.parametrize(
    ("of_server", "of_scripts", "is_internal"),
    [
        (r"if ($request_uri ~ \.php) { return 410; }", "", True),
        ("", r"if ($request_uri ~ ^/index\.php) { return 410; }", True),
        ("", "if ($request_uri ~ page=admin) { return 410; }", False),
    ],
)
def test_a_hidden_name_keeps_its_script(tmp_path: Path, of_server: str, of_scripts: str, is_internal: bool) -> None:
    scripts = rf"location ~ \.php$ {{ {of_scripts} fastcgi_pass php:1; }}"
    text = f"server {{ root /srv; {of_server} {scripts} location / {{ try_files $uri /index.php; }} }}"
    answer = imported(text, tmp_path, "nginx.conf").routes[0]["respond"]
    assert (answer["status"], "internal" in answer) == ("410", is_internal)


def test_a_page_before_the_application_is_named(tmp_path: Path) -> None:
    lines = "location /a { try_files /page.html @app; } location @app { proxy_pass http://app:1; }"
    assert "`/page.html` is left out" in imported(_site(lines), tmp_path, "nginx.conf").omissions


@pytest.mark.parametrize(("port", "passes"), [(4000, True), (80, False)])
def test_an_inner_haproxy_passes_on_the_address_of_the_visitor(tmp_path: Path, port: int, passes: bool) -> None:
    made = imported(f"listen web\n mode http\n bind :{port}\n server a 10.0.0.1:80\n", tmp_path, "haproxy.cfg")
    assert ('X-Forwarded-For: "{header.X-Forwarded-For}"' in made.text) is passes


@pytest.mark.parametrize(
    "line", ["option forwardfor", "http-request set-header X-Forwarded-For %[src]", "http-request del-header X-Real-IP"]
)
def test_an_inner_haproxy_that_changes_the_address_needs_trusted_proxies(tmp_path: Path, line: str) -> None:
    text = f"defaults\n mode http\nfrontend web\n bind :4000\n default_backend a\nbackend a\n {line}\n server a a:1\n"
    made = imported(text, tmp_path, "haproxy.cfg")
    assert "{header." not in made.text
    assert "trusted_proxies" in made.remarks
