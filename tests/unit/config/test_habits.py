"""A usual spelling with one clear meaning gives the same configuration as the spelling of the manual."""

import pytest

from balancer.config.load import Loaded, load
from balancer.config.schema.file import json_schema
from balancer.errors import ConfigError


def loaded(pool: str = "backends: [a:1]", routes: str = "{pool: app}", top: str = "") -> Loaded:
    text = f"{top}\nlisteners: {{web: {{bind: '127.0.0.1:80'}}}}\nroutes: [{routes}]\npools: {{app: {{{pool}}}}}\n"
    return load(text.encode(), "f.yaml", {})


@pytest.mark.parametrize(
    ("habit", "manual"),
    [
        ("backends: ['http://a:1', 'HTTP://b/', {address: 'http://[::1]'}]", "backends: [a:1, b:80, '[::1]:80']"),
        ("strategy: round-robin", "strategy: round_robin"),
        ("strategy: least-connections", "strategy: least_connections"),
        ("strategy: leastconn", "strategy: least_connections"),
        ("strategy: roundrobin", "strategy: weighted"),
        ("strategy: weighted_round_robin", "strategy: weighted"),
        ("host: c, <<: [*a, *b]", "host: c, hedge: 1s, queue_max: 5"),
    ],
)
def test_a_habit_means_what_the_manual_writes(habit: str, manual: str) -> None:
    top = "x-a: &a {host: a, hedge: 1s}\nx-b: &b {hedge: 2s, queue_max: 5}\nx-c: ${UNSET}"
    assert loaded(habit, top=top).config == loaded(manual).config


@pytest.mark.parametrize(
    ("pool", "route", "message"),
    [
        ("backends: ['http://a:1/api']", "", "a backend has no path"),
        ("backends: ['http://a:1'], tls: {}", "", "contradicts `tls`"),
        ("backends: ['https://a:1']", "", "give the pool `tls: {}`"),
        ("", "match: {x-key: secret}", "unknown key `x-key`"),
        ("", "allow: !reset []", "the tag `!reset` is not supported"),
    ],
)
def test_a_habit_without_one_clear_meaning_is_refused(pool: str, route: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        loaded(pool, f"{{pool: app, {route}}}")
    assert any(message in each.message for each in caught.value.problems)


def test_routes_without_names_get_unique_ones_from_their_content() -> None:
    routes = "{match: {hosts: ['*.a.test'], path_prefix: /v1/x}, pool: app}, &r {pool: app}, *r, {respond: {}}"
    names = [route.name for route in loaded(routes=routes + ", {name: app, pool: app}").config.routes]
    assert names == ["a.test-v1-x", "app-2", "app-3", "route", "app"]
    assert "name" not in json_schema()["$defs"]["Route"]["required"]


def test_a_pattern_that_is_meant_as_a_prefix_gets_a_warning() -> None:
    habits = ["^/admin/", "(?i)^/admin", "^/(a|b)/", "^/admin(/|$)", "(^/a|^/b)", r"^/a\.*", "^/a/.*/b"]
    exact = ["^/admin/.*", "^/admin$", "/admin", "^/a(/.*)?", "^/a(/.*|$)", "(^/a$|^/b$)"]
    warned = [
        each for each in habits + exact if loaded(routes=f"{{match: {{path_regex: '{each}'}}, pool: app}}").warnings
    ]
    assert warned == habits
