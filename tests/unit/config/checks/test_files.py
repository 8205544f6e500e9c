"""Checks of routes that serve files."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError, Problem


def problems(route: str) -> list[Problem]:
    """Errors and warnings of a file with this route."""
    text = (
        f'listeners: {{web: {{bind: "127.0.0.1:80"}}}}\nroutes:\n  - {{name: a, {route}}}\n'
        'pools: {app: {backends: ["a:1"]}, fpm: {backends: ["a:1"], fastcgi: /srv}}\n'
    )
    try:
        found = load(text.encode(), "f.yaml", {}).warnings
    except ConfigError as error:
        found = error.problems
    return [problem for problem in found if "no route leads" not in problem.message]


@pytest.mark.parametrize(
    "route",
    [
        "files: /srv",
        "files: {root: /srv, listing: on}",
        "files: {root: /srv, listing: {format: json, hide: '*.log'}}",
        "files: /srv, pool: app, timeout: 5s",
        "files: {root: /srv, index: [index.php, index.html], fallback_file: /index.php, php: fpm}",
        "files: {root: /srv, index: home.html, fallback_file: /index.html}, rewrite: {strip_prefix: /s}",
    ],
)
def test_valid_settings_cause_no_problem(route: str) -> None:
    assert problems(route) == []


@pytest.mark.parametrize(
    ("route", "path", "right"),
    [
        ("files: {root: /srv, php: fmp}", "files.php", "did you mean fpm?"),
        ("files: {root: /srv, listing: {hide: [a, /b/c]}}", "files.listing.hide[1]", "match single names"),
        ("files: {root: /srv, listing: {format: xml}}", "files.listing.format", "html"),
        ("files: {root: /srv, php: app}", "files.php", "add `fastcgi` to the pool"),
        ("files: {root: /srv, index: pages/index.html}", "files.index", "use fallback_file"),
        ("files: {root: /srv, default_extension: html}", "files.default_extension", "write .html"),
        ("files: {root: /srv, fallback_file: /app/}", "files.fallback_file", "such as /app/index.html"),
        ("files: {root: /srv, fallback_file: /index.php}", "files.fallback_file", "add `php`"),
        ("files: {root: /srv, fallback_file: /index.php/x}", "files.fallback_file", "add `php`"),
    ],
)
def test_the_error_for_a_wrong_setting_shows_the_correct_setting(route: str, path: str, right: str) -> None:
    (problem,) = problems(route)
    assert (problem.path, problem.warning) == (f"routes[0].{path}", False)
    assert right in problem.message


@pytest.mark.parametrize(
    ("route", "path"),
    [
        ("files: {root: /srv, index: [index.html, index.php]}", "files.index[1]"),
        ("files: /srv, timeout: 3s", "timeout"),
        ("files: /srv, rewrite_responses: on", "rewrite_responses"),
        ("files: /srv, headers: {request: {set: {A: b}}}", "headers.request"),
    ],
)
def test_settings_without_effect_cause_a_warning(route: str, path: str) -> None:
    (problem,) = problems(route)
    assert (problem.path, problem.warning) == (f"routes[0].{path}", True)


def test_a_pool_that_only_runs_php_is_not_reported_as_unused() -> None:
    text = (
        "listeners: {web: {bind: 127.0.0.1:80}}\nroutes: [{name: a, files: {root: /srv, php: fpm}}]\n"
        'pools: {fpm: {backends: ["a:1"], fastcgi: /srv}}\n'
    )
    assert load(text.encode(), "f.yaml", {}).warnings == []


def test_the_value_on_is_refused_for_the_key_fastcgi() -> None:
    text = 'listeners: {web: {bind: "127.0.0.1:80"}}\nroutes: [{name: a, pool: fpm}]\n'
    with pytest.raises(ConfigError, match="`on` is no folder; write"):
        load(f'{text}pools: {{fpm: {{backends: ["a:1"], fastcgi: on}}}}\n'.encode(), "f.yaml", {})
