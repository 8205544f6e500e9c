"""Harmless variants of usual lines neither close a site nor get lost."""

import re
from pathlib import Path

import pytest

from tests.support.samples.imported import imported

HAPROXY = "defaults\n mode http\nbackend a\n server a a:1\nbackend b\n server b b:1\n"
HAPROXY += "frontend f\n {}\n default_backend a\n"
TRAEFIK = """
entryPoints: {web: {address: "%s:80"}}
http:
  routers: {a: {rule: "PathPrefix(`/`)", service: a}}
  services: {a: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
"""


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("haproxy.cfg", HAPROXY.format("bind edge:80")),
        ("a.conf", "server { listen edge:80; location / { proxy_pass http://a:1; } }"),
        ("Caddyfile", ":80 {\nbind edge\nreverse_proxy a:1\n}\n"),
        ("traefik.yml", TRAEFIK % "edge"),
    ],
)
def test_a_listener_with_a_host_name_serves_only_this_machine(name: str, text: str, tmp_path: Path) -> None:
    result = imported(text, tmp_path, name)
    assert [each["bind"] for each in result.listeners.values()] == ["127.0.0.1:80"]
    assert "pool" in result.routes[0]
    assert "write the address of edge into `bind`" in result.omissions


def test_a_new_host_does_not_change_the_server_name_of_tls(tmp_path: Path) -> None:
    lines = "bind :443 ssl crt a.pem\n http-request set-header Host inner\n use_backend b if { ssl_fc_sni b.example }"
    result = imported(HAPROXY.format(lines), tmp_path, "haproxy.cfg")
    assert [(route.get("match"), route["pool"]) for route in result.routes] == [
        ({"hosts": ["b.example"]}, "b"),
        (None, "a"),
    ]


def test_a_refusal_of_all_bodies_closes_nothing_else(tmp_path: Path) -> None:
    lines = "bind :80\n http-request deny if { hdr_val(content-length) gt 0 }"
    refusal, rest = imported(HAPROXY.format(lines), tmp_path, "haproxy.cfg").routes
    assert refusal["match"] == {"headers_regex": {"Content-Length": "0*[1-9][0-9]*"}}
    assert rest["pool"] == "a"


def test_options_that_traefik_ignores_close_nothing(tmp_path: Path) -> None:
    result = imported("defaultEntryPoints: [web]\nlogLevel: INFO" + TRAEFIK % "", tmp_path, "traefik.yml")
    assert [route.get("pool") for route in result.routes] == ["a"]
    assert not result.omissions


def by_map(entries: str, folder: Path) -> list[object]:
    """The backends of each route, or its answer. All routes must keep the protection of their location."""
    result = imported(
        f"upstream blue {{ server a:1; }} map $http_x_slot $slot {{ {entries} }}"
        "server { listen 80; location / { allow 10.0.0.0/8; deny all; proxy_pass http://$slot; } }",
        folder,
        "a.conf",
    )
    assert all("allow" in route or "allow" in result.listeners["http"] for route in result.routes)
    return [
        (route.get("match"), result.pools[route["pool"]]["backends"] if "pool" in route else route["respond"]["status"])
        for route in result.routes
    ]


def test_a_map_chooses_among_the_backends_of_the_file(tmp_path: Path) -> None:
    green = ({"values": {"{map.slot}": "b:2"}}, ["b:2"])
    assert by_map("default blue; green b:2; ~^g b:2;", tmp_path) == [green, (None, ["a:1"])]
    assert by_map("green b:2;", tmp_path) == [green, (None, "503")]
    assert by_map("default blue;", tmp_path) == [(None, ["a:1"])]


def test_a_client_cannot_name_a_backend_by_a_map(tmp_path: Path) -> None:
    assert by_map("default blue; ~(?<name>.+) $name;", tmp_path) == [(None, "503")]


@pytest.mark.parametrize("group", ["{http.regexp.old.1}", "{re.old.start}", "{re.1}"])
def test_a_redirect_of_caddy_can_use_a_group(group: str, tmp_path: Path) -> None:
    text = f":80 {{\n@a path_regexp old ^(?P<start>/.*/)old/$\nredir @a {group}\n}}\n"
    assert imported(text, tmp_path, "Caddyfile").routes[0]["redirect"]["to"] == "/{1}"


def test_a_group_of_another_matcher_is_not_taken_for_one_of_the_path(tmp_path: Path) -> None:
    text = ":80 {\n@a {\npath_regexp p ^/(a)\nheader_regexp h X (b)\n}\nredir @a /{re.h.1}\n}\n"
    assert "{re.h.1} is unknown" in imported(text, tmp_path, "Caddyfile").omissions


def test_try_files_can_name_the_extension_first(tmp_path: Path) -> None:
    result = imported(":80 {\ntry_files {path}.html {path}\nfile_server\n}\n", tmp_path, "Caddyfile")
    assert result.routes[0]["files"]["default_extension"] == ".html"
    assert not result.omissions


def test_a_map_with_host_names_prefers_the_longest_wildcard(tmp_path: Path) -> None:
    table = "map $host $site {\n hostnames; www.* 1; .a.org 2; *.b.a.org 3; a.org 4; }\n"
    result = imported(f"{table}server {{ listen 80; add_header X $site; return 204; }}", tmp_path, "a.conf")
    made = result.tree["maps"]["site"]
    assert made["values"] == {"a.org": "4"}
    for host, wanted in (("www.b.a.org", "3"), ("b.a.org", "2"), ("www.c.org", "1"), ("xa.org", None)):
        assert next((text for key, text in made["values_regex"].items() if re.fullmatch(key, host)), None) == wanted


def test_a_wildcard_of_caddy_replaces_the_certificates_of_the_names_below_it(tmp_path: Path) -> None:
    text = "*.h.org {\ntls {\ndns cloudflare x\n}\nrespond 404\n}\nnas.h.org, a.b.h.org {\nreverse_proxy a:1\n}\n"
    assert imported(text, tmp_path, "Caddyfile").listeners["https"]["tls"]["acme"]["hosts"] == ["*.h.org", "a.b.h.org"]


@pytest.mark.parametrize(("more", "is_kept"), [("", True), ("try_files {path} /index.html", False)])
def test_existing_files_can_have_a_lifetime_that_no_other_page_gets(more: str, is_kept: bool, tmp_path: Path) -> None:
    text = f":80 {{\n@a {{\nfile\npath *.css\n}}\nheader @a Cache-Control max-age=900\n{more}\nfile_server\n}}\n"
    result = imported(text, tmp_path, "Caddyfile")
    assert ("max-age=900" in str(result.routes), "`file`" in result.omissions) == (is_kept, not is_kept)


def test_caddy_1_has_prefixes_and_sends_the_files_of_its_root(tmp_path: Path) -> None:
    first = "http://a.org {\nheader / X-Frame-Options DENY\nproxy /ws a:1\nroot /srv/a\n}\n"
    second = "http://b.org {\nroot /srv/b\nbasicauth /admin me secret\n}\n"
    result = imported(first + second, tmp_path, "Caddyfile")
    socket, files = [route for route in result.routes if route["match"]["hosts"] == ["a.org"]]
    assert (socket["match"]["path_prefix"], files["files"]["root"]) == ("/ws*", "/srv/a")
    assert "DENY" in str(files) + str(result.listeners)
    guarded, rest = [route for route in result.routes if route["match"]["hosts"] == ["b.org"]]
    assert re.fullmatch(guarded["match"]["path_regex"], "/admin")
    assert rest["files"]["root"] == "/srv/b"


@pytest.mark.parametrize(("other", "is_noted"), [("", True), ("tls {\ndns cloudflare x\n}", False)])
def test_the_dns_challenge_of_one_site_is_noted_for_the_others(other: str, is_noted: bool, tmp_path: Path) -> None:
    text = f"a.org {{\ntls {{\ndns cloudflare x\n}}\nrespond 204\n}}\nb.org {{\n{other}\nrespond 200\n}}\n"
    assert ("cloudflare must have their zones" in imported(text, tmp_path, "Caddyfile").omissions) is is_noted


def test_a_fixed_echo_becomes_an_answer(tmp_path: Path) -> None:
    result = imported(
        "server { listen 80; location / { default_type text/xml; echo a b; echo c; } }", tmp_path, "a.conf"
    )
    assert result.routes[0]["respond"] == {"body": "a b\nc\n", "content_type": "text/xml"}
    assert not result.omissions
