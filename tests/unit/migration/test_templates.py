"""The import of a template behaves like the import of the filled file, wherever its variable stands."""

import re
from pathlib import Path

import pytest

from balancer.config.load import load
from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain
from balancer.migration.importing import import_file
from tests.support.samples.imported import imported
from tests.support.samples.protected_sites import SITES

FORMS = {
    "nginx.conf": "${VALUE}",
    "haproxy.cfg": '"${VALUE}"',
    "Caddyfile": "{$VALUE}",
    "dynamic.yml": '{{ env "VALUE" }}',
}
PRODUCTS = dict(zip(SITES, ("nginx", "haproxy", "caddy", "traefik"), strict=True))
WORDS = r"(?<=[ `\[])(?!\S*\$2y)[^\s;{}`\[\]]+"
PIECES = r"'.*'|\$\S+|(\w+)"
REQUESTS = [
    *((path, "192.0.2.1") for path in ("/", "/admin/x", "/staff/x", "/a.bak", "/api/x")),
    ("/admin", "10.0.0.1"),
]


def answers(path: Path, text: str, **environ: str) -> list[object]:
    """Import `text`, and return what some requests get, without the names of routes and pools."""
    path.write_text(text)
    result = import_file(str(path), PRODUCTS[path.name], environ)
    assert (result.text + str(result.omissions)).isascii()
    config = load(result.text.encode(), "f.yaml", environ).config
    found: list[object] = [[listener.bind for listener in config.listeners], [pool.tls for pool in config.pools]]
    for target, client in REQUESTS:
        question = Question(url=f"http://shop.test{target}", client=client, listener=config.listeners[0].name)
        way = explain(config, checked(question))
        assert way.action is not None
        backends = way.pool and [(each.address, each.share) for each in way.pool.backends]
        found.append((way.action.status, backends, way.gates, way.target, way.limits, way.response_fields))
    return found


@pytest.mark.parametrize(
    ("positions", "stride"),
    [(WORDS, 8), pytest.param(WORDS, 1, marks=pytest.mark.full), pytest.param(PIECES, 1, marks=pytest.mark.full)],
    ids=["some words", "all words", "parts of words"],
)
@pytest.mark.parametrize("name", SITES)
def test_a_variable_in_any_position_changes_nothing(tmp_path: Path, name: str, positions: str, stride: int) -> None:
    text = SITES[name]
    expected = answers(tmp_path / name, text)
    spots = [each for each in re.finditer(positions, text) if each[each.re.groups]]
    for spot in spots[::stride]:
        template = text[: spot.start()] + FORMS[name] + text[spot.end() :]
        assert answers(tmp_path / name, template, VALUE=spot[0]) == expected, template


def test_only_the_variables_that_cannot_stay_are_copied_and_named(tmp_path: Path) -> None:
    text = "server { listen ${PORT}; location / { ${RULES} ${EMPTY} proxy_pass ${URL}; } }"
    result = imported(
        text, tmp_path, "nginx.conf", PORT="81", RULES="allow 10.0.0.1; deny all;", EMPTY="", URL="https://a"
    )
    assert "${PORT}" in str(result.listeners)
    assert "10.0.0.1" in str(result.tree)
    assert re.findall(r"present value of the variable (\w+)", result.remarks) == ["EMPTY", "RULES", "URL"]


def test_a_variable_of_nginx_in_braces_ends_at_white_space(tmp_path: Path) -> None:
    text = "server { add_header X-A ${http_origin} always; rewrite ^ https://a.test${request_uri}\n permanent; }"
    bare = re.sub(r"\$\{(\w+)\}", r"$\1", text)
    assert imported(text, tmp_path, "nginx.conf").tree == imported(bare, tmp_path, "nginx.conf").tree


def test_haproxy_sets_variables_and_splits_lists(tmp_path: Path) -> None:
    site = "listen a\n bind :80\n http-request deny if {{ path {} }}\n server a a:1\n"
    template = "global\n setenv A /a\n presetenv B /no\n" + site.format('"$A" "${B[*]}"')
    expected = imported(site.format("/a /b /c"), tmp_path, "haproxy.cfg").tree
    assert imported(template, tmp_path, "haproxy.cfg", B="/b /c").tree == expected


def test_an_unset_variable_that_cannot_stay_gets_a_readable_note(tmp_path: Path) -> None:
    text = 'listen a\n bind :80\n http-request return if { path_beg "${PREFIX}" }\n server a "${APP}"\n'
    result = imported(text, tmp_path, "haproxy.cfg")
    assert re.search("PREFIX is not set .* import again", result.remarks)
    assert "${APP:-" in result.text
    assert not result.omissions


def test_the_tags_of_compose_are_read(tmp_path: Path) -> None:
    text = """x-base: &base {image: traefik, ports: ["80:80"]}
services:
  traefik:
    <<: *base
    command: !override
      - --providers.docker
      - --entrypoints.web.address=:80
    ports: !reset ["80:80"]
"""
    assert imported(text, tmp_path, "compose.yaml").listeners["web"]["bind"] == "127.0.0.1:80"


def test_the_token_of_a_dns_provider_stays_a_variable(tmp_path: Path) -> None:
    text = "*.shop.org {\n tls {\n dns cloudflare {env.TOKEN}\n }\n reverse_proxy a:1\n}\n"
    result = imported(text, tmp_path, "Caddyfile", TOKEN="very-secret")
    assert "{env: TOKEN}" in result.text
    assert "very-secret" not in str(result.imported)
