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
        ("backends: ['ws://a:1', 'ws://b'], websocket: true", "backends: [a:1, b:80]"),
        ("protocol: gRPC", "protocol: http2"),
        ("sticky: {ttl: 1h}", "sticky: {max_age: 1h}"),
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
        ("backends: ['ws://a:1'], tls: {}", "", "ws:// contradicts `tls`"),
        ("backends: ['wss://a']", "", "a:443, and give the pool `tls: {}`"),
        ("websocket: false", "", "WebSocket works without a key"),
        ("failover: spare", "", "fallback: SPARE"),
        ("", "match: {path: /a}, host: a.test", "write match.hosts"),
        ("", "path_prefix: [/a, /b], strip_prefix: true", "write the path itself"),
        ("", "path_prefix: /a, strip_prefix: false", "or remove the key"),
        ("", "listener: web", "a listener without this list serves all"),
        ("", "rate_limit: {rps: 5}", "rate_limits: {NAME: 10/s}"),
        ("", "files: {root: a, spa: true}", "write fallback_file: /index.html"),
        ("", "headers: {X-A: b}", "write request: {set: {X-A: VALUE}} for backends"),
        ("", "headers: {response: {X-A: b}}", "write set: {X-A: VALUE}"),
        ("", "match: {x-key: secret}", "unknown key `x-key`"),
        ("", "allow: !reset []", "the tag `!reset` is not supported"),
    ],
)
def test_a_habit_without_one_clear_meaning_is_refused(pool: str, route: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        loaded(pool, f"{{pool: app, {route}}}")
    assert any(message in each.message for each in caught.value.problems)


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("backend_pools: {}", "write pools"),
        ("cluster: {}", "coordination: {embedded: {name: n1"),
        ("coordination: {name: n1}", "move it into `coordination.embedded`"),
        ("logging: {}", "log: {level: info"),
        ("listeners: [{port: 80, redirect: https}]", "redirect_to_https: true"),
        ("listeners: [{port: 80, max_body_size: 10M}]", "limits: {max_body: 10MiB}"),
        ("rate_limits: {api: {requests_per_second: 5}}", "requests: 10/s"),
    ],
)
def test_a_guessed_key_gets_the_text_to_write(text: str, advice: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(text.encode(), "f.yaml", {})
    assert any(advice in each.message for each in caught.value.problems)


@pytest.mark.parametrize(
    ("path", "advice"),
    [
        *((f"/admin{sign}/private", "write [/admin, /private]") for sign in (", ", ",", " ", "|")),
        ("/admin;", "remove the ;"),
        ("/admin,", "remove the ,"),
        ("/users/:id/edit", "in place of :id"),
        ("/users/{id}", "in place of {id}"),
        *((path, "") for path in ("/a,b/c", "/My Files/a", "/v1/jobs:run", "/:/timeline", "/a;v=1/b")),
    ],
)
def test_a_path_with_the_syntax_of_other_products_causes_a_warning(path: str, advice: str) -> None:
    warnings = loaded(routes=f"{{path_prefix: '{path}', respond: 200}}, {{pool: app}}").warnings
    assert [advice in each.message for each in warnings] == [True] * bool(advice)


def test_a_flat_route_means_what_the_manual_writes() -> None:
    flat = "{host: a.test, path_prefix: /a, strip_prefix: true, pool: app}"
    manual = "{match: {hosts: a.test, path_prefix: /a}, rewrite: {strip_prefix: /a}, pool: app}"
    assert loaded(routes=flat).config == loaded(routes=manual).config


def test_routes_that_share_a_rewrite_each_strip_their_own_prefix() -> None:
    routes = "{path_prefix: /a, rewrite: %s, pool: app}, {path_prefix: /b, rewrite: %s, pool: app}"
    shared = loaded(routes=routes % ("&r {strip_prefix: true}", "*r"))
    assert shared.config == loaded(routes=routes % ("{strip_prefix: /a}", "{strip_prefix: /b}")).config


@pytest.mark.parametrize(
    ("place", "around", "wrong", "right"),
    [
        ("pool", "backends: [a:1], %s", "retries: 2", "retry: {attempts: 3}"),
        ("pool", "backends: [a:1], %s", "max_fails: 3", "outlier_detection: {consecutive_failures: 3}"),
        ("pool", "backends: [a:1], %s", "fail_timeout: 10s", "outlier_detection: {base_ejection: 10s}"),
        ("pool", "backends: [a:1], %s", "timeouts: {idle: 30m}", "tunnel_idle: 30m"),
        ("routes", "{%s, strip_prefix: true, pool: app}", "path: /v1/*", "path_prefix: /v1"),
        ("routes", "{%s, pool: app}", "path: /", "match: {path: /}"),
        ("top", "%s", "prometheus: {enabled: true, port: 9090}", 'metrics: {bind: "0.0.0.0:9910"}'),
    ],
)
def test_a_correction_can_be_pasted(place: str, around: str, wrong: str, right: str) -> None:
    with pytest.raises(ConfigError) as caught:
        loaded(**{place: around % wrong})
    (problem,) = caught.value.problems
    assert right in problem.message
    assert loaded(**{place: around % right}).warnings == []


def test_grpc_on_a_listener_points_to_the_pool() -> None:
    with pytest.raises(ConfigError, match="the pool has protocol: grpc"):
        load(b"listeners: [{port: 80, protocol: grpc, pool: a}]\npools: {a: [a:1]}", "f.yaml", {})


def test_a_short_interval_keeps_the_default_timeout_without_a_warning() -> None:
    short = loaded("backends: [a:1], health_check: {interval: 1s}")
    assert short.warnings == []
    assert short.config == loaded("backends: [a:1], health_check: {interval: 1s, timeout: 2s}").config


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


@pytest.mark.parametrize(
    ("value", "problem"),
    [("{bind: []}", "needs an address"), ("127.0.0.1:9901", "where the admin API listens"), ("9100", "0.0.0.0:9100")],
)
def test_a_metrics_port_needs_a_whole_address_of_its_own(value: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        loaded(top=f"metrics: {value}")
