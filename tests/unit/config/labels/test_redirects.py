"""Redirects of labels lead where those of Traefik do."""

import re
from typing import Any

import pytest

from balancer.config.labels.draft import Draft
from balancer.config.labels.middlewares import apply


def is_excepted(match: dict[str, Any], url: str) -> bool:
    return any(
        all(re.fullmatch(pattern, url) for pattern in each["values_regex"].values()) and not is_excepted(each, url)
        for each in match.get("not", ())
    )


def redirect(pattern: str, to: str) -> Draft:
    made = Draft("web", {})
    apply(made, "m", {"redirectregex.regex": pattern, "redirectregex.replacement": to})
    return made


@pytest.mark.parametrize(
    ("pattern", "to", "served"),
    [
        (r"^https?://(?:www\.)?(.+)", "https://${1}", "https://a.org/"),
        (r"^https?:\/\/(www\.)?(.+)", "https://www.${2}", "https://www.a.org/"),
        (r"^https?://(www.)?a.org/(.*)", "https://a.org/$2", "https://a.org/"),
        (r"^https?://(.*)", "https://b.$1", ""),
        (r"^https?://[^/]+/.*", "https://a.org/", "https://a.org/"),
    ],
)
def test_a_url_is_not_redirected_to_itself(pattern: str, to: str, served: str) -> None:
    match = redirect(pattern, to).redirects[0]["match"]
    urls = [f"{scheme}://{host}/" for scheme in ("http", "https") for host in ("a.org", "www.a.org")]
    assert [url for url in urls if is_excepted(match, url)] == served.split()


@pytest.mark.parametrize(
    ("pattern", "to", "table"),
    [
        ("^http://(.*)", "https://www.$1", {"^http://([^/]*)(/.*)": "https://www.{1}{2}"}),
        ("^(https?)://a/(.*)$", "$1://b/$2", {"^(https?)://a/(.*)$": "{scheme}://b/{2}"}),
        ("^(.*)/a$", "$1/a/", {"^https?://[^/]+(.*)/a$": "{scheme}://{host}{1}/a/"}),
        ("/(a|b)$", "/c/$1", {"^https?://[^/]+(.*?)/(a|b)$": "{scheme}://{host}{1}/c/{2}"}),
    ],
)
def test_no_group_spans_the_host_and_the_path(pattern: str, to: str, table: dict[str, str]) -> None:
    assert redirect(pattern, to).sections["maps"]["m_docker"]["values_regex"] == table


def test_sslredirect_keeps_its_host() -> None:
    made = Draft("web", {})
    apply(made, "m", {"headers.sslredirect": "true", "headers.sslhost": "b.org"})
    assert made.redirects[0]["redirect"]["to"] == "https://b.org{target}"
