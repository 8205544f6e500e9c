"""Replacements by regular expression, in the imports of all products."""

import re
from pathlib import Path

import pytest

from balancer.config import model
from balancer.config.labels.replacements import regex_rewrite
from balancer.routing.rewrite import Rewriter
from tests.support.samples.imported import imported

HAPROXY = "defaults\n mode http\nfrontend f\n bind :80\n default_backend b\nbackend b\n %s\n server a a:1\n"
REPLACE = r"http-request replace-path ^/u/([0-9]+)/(.*) /\2/of/\1"
CADDY = ":80 {\n%s\nreverse_proxy a:1\n}\n"
TRAEFIK = """
http:
  routers: {a: {rule: Host(`a.example`), service: s, middlewares: [m]}}
  services: {s: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
  middlewares: {m: {replacePathRegex: {regex: '^/u/([0-9]+)/(.*)', replacement: '/$2/of/$1'}}}
"""
NGINX = "server { listen 80; location / { rewrite ^/u/([0-9]+)/(.*) /$2/of/$1 break; proxy_pass http://a:1; } }"


def rewritten(rewrite: dict[str, str], target: str) -> str:
    made = model.Rewrite(strip_prefix=rewrite.get("strip_prefix", ""), regex=rewrite["regex"], to=rewrite["to"])
    return Rewriter(made, strict=True).target(target.encode()).decode()


@pytest.mark.parametrize(
    ("name", "text", "prefix"),
    [
        ("nginx.conf", NGINX, ""),
        ("haproxy.cfg", HAPROXY % REPLACE, ""),
        ("Caddyfile", CADDY % "uri path_regexp ^/u/([0-9]+)/(.*) /$2/of/$1", ""),
        ("Caddyfile", CADDY % "@u path_regexp u ^/u/([0-9]+)/(.*)\nrewrite @u /{re.u.2}/of/{http.regexp.u.1}", ""),
        (
            "Caddyfile",
            CADDY % "handle_path /v/* {\nuri path_regexp ^/u/(.)/(.*) /$2/of/$1\nreverse_proxy b:1\n}",
            "/v",
        ),
        ("dynamic.yml", TRAEFIK, ""),
    ],
)
def test_the_result_builds_the_same_path(tmp_path: Path, name: str, text: str, prefix: str) -> None:
    made = imported(text, tmp_path, name)
    assert rewritten(made.routes[0]["rewrite"], f"{prefix}/u/7/posts?a=1") == "/posts/of/7?a=1"


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("haproxy.cfg", HAPROXY % f"{REPLACE}\n http-request deny if {{ path_beg /admin }}"),
        ("Caddyfile", CADDY % "uri path_regexp ^/u/([0-9]+)/(.*) /$2/of/$1\nrespond /admin/* 403"),
    ],
)
def test_a_new_path_does_not_get_around_a_later_rule(tmp_path: Path, name: str, text: str) -> None:
    made = imported(text, tmp_path, name)
    assert made.routes[0]["respond"]["status"] == "403"
    assert "stays closed" in made.omissions


@pytest.mark.parametrize("pattern", [r"^/(a)", r"/(\w)\.html$", r"/(b)/.*", r"^/(a|x)/b", r"(?i)^/(A)/"])
def test_the_text_around_a_match_stays(pattern: str) -> None:
    made = regex_rewrite(pattern, "/new-${1}-", partly=True)
    assert made is not None
    for path in ("/a/b/c.html", "/x/b/b/", "/other"):
        assert rewritten(made, path) == re.sub(pattern, r"/new-\1-", path)


@pytest.mark.parametrize(("pattern", "to"), [("a", "/b"), ("^/a|/b", "/c"), ("^/(a)", "/$2"), ("^/(?=a)", "/b")])
def test_a_replacement_that_could_differ_is_not_converted(pattern: str, to: str) -> None:
    assert regex_rewrite(pattern, to, partly=True) is None
