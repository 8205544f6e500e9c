"""Checks of routes."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError, Problem


def problems(*routes: str) -> list[Problem]:
    """Errors and warnings of a file with these routes, the first in line 3."""
    lines = "".join(f"  - {{{route}}}\n" for route in routes)
    text = (
        f'listeners: {{web: {{bind: "127.0.0.1:80"}}}}\nroutes:\n{lines}'
        'pools: {app: {backends: ["a:1"]}, other: {backends: ["a:1"]}}\n'
    )
    try:
        found = load(text.encode(), "f.yaml", {}).warnings
    except ConfigError as error:
        found = error.problems
    return [problem for problem in found if "no route leads" not in problem.message]


def only(*routes: str) -> Problem:
    found = problems(*routes)
    assert len(found) == 1, [str(problem) for problem in found]
    return found[0]


def test_a_star_at_the_end_of_an_exact_path_causes_a_warning() -> None:
    """In other balancers, the star stands for any text. Here, no request would match."""
    problem = only('name: a, pool: app, match: {path: "/api/*"}')
    assert (problem.path, problem.warning) == ("routes[0].match.path", True)
    assert problem.message.endswith("write path_prefix: /api")
    assert problems('name: a, pool: app, match: {path_prefix: "/api/*"}') == []


def test_a_pattern_for_only_the_end_of_a_path_causes_a_warning() -> None:
    """Other balancers search the pattern in the path. Here, the pattern must match the whole path."""
    problem = only('name: a, pool: app, match: {path_regex: "\\\\.php$"}')
    assert (problem.path, problem.warning) == ("routes[0].match.path_regex", True)
    assert problem.message == (
        "no path matches `\\.php$`: it has to cover the whole path, which begins with /; write, for example, `.*\\.php`"
    )


@pytest.mark.parametrize(
    ("route", "path", "right"),
    [
        ("name: a", "routes[0]", "add one of pool, split, redirect, respond and files"),
        ("name: a, pool: app, redirect: /x", "routes[0].redirect", "keep one of the two"),
        ("name: a, pool: ap", "routes[0].pool", "did you mean app?"),
        ("name: a, pool: zzz", "routes[0].pool", "possible here: app, other"),
        ("name: a, split: {read: app, write: othr}", "routes[0].split.write", "did you mean other?"),
        ("name: a, split: {read: nope, write: other}", "routes[0].split.read", "there is no pool"),
        ("name: a, pool: '10.0.0.1:80'", "routes[0].pool", 'app: {backends: ["10.0.0.1:80"]}, and write app here'),
        ("name: a, pool: 'https://[::1]/x'", "routes[0].pool", 'app: {backends: ["[::1]:443"], tls: {}}'),
        ("name: a, split: {read: app}", "routes[0].split.write", "is missing"),
        ('name: a, redirect: "/{hots}"', "routes[0].redirect", "did you mean {host}?"),
        ('name: a, redirect: "/{host"', "routes[0].redirect", "%7B"),
        ("name: a, redirect: example.com", "routes[0].redirect", "http(s)://"),
        ("name: a, redirect: ftp://a", "routes[0].redirect", "http(s)://"),
        ("name: a, redirect: /a b", "routes[0].redirect", "percent-encoded"),
        ("name: a, redirect: {to: /a, status: 300}", "routes[0].redirect.status", "301, 302, 303, 307, 308"),
        ("name: a, redirect: {status: 301}", "routes[0].redirect.to", "is missing"),
        ("name: a, respond: {status: 199}", "routes[0].respond.status", "200 to 599"),
        ("name: a, respond: {status: 600}", "routes[0].respond.status", "200 to 599"),
        ("name: a, respond: {status: 204, body: x}", "routes[0].respond.body", "has no body"),
        ("name: a, respond: {headers: {Content-Type: x}}", "routes[0].respond.headers.Content-Type", "content_type"),
        ("name: a, respond: {headers: {Connection: x}}", "routes[0].respond.headers.Connection", "balancer alone"),
        ("name: a, respond: {headers: {A: x, a: y}}", "routes[0].respond.headers.a", "same field as A"),
        (f"name: a, respond: {{body: {'x' * 70000}}}", "routes[0].respond.body", "at most 65,536"),
        ("name: a, pool: app, match: {path: /a, path_prefix: /a}", "routes[0].match.path_prefix", "keep one"),
        ("name: a, pool: app, match: {path: /a, path_regex: a}", "routes[0].match.path_regex", "keep one"),
        ('name: a, pool: app, match: {path_regex: "/(a"}', "routes[0].match.path_regex", "not a regular expression"),
        (
            'name: a, pool: app, match: {path_regex: "a{1001}"}',
            "routes[0].match.path_regex",
            "invalid repetition size",
        ),
        ("name: a, pool: app, match: {path_regex: '/(?=a)'}", "routes[0].match.path_regex", "no look-around"),
        ("name: a, pool: app, match: {headers: {Host: x}}", "routes[0].match.headers.Host", "with hosts"),
        ("name: a, pool: app, match: {headers: {X: a, x: b}}", "routes[0].match.headers.x", "same field"),
        ("name: a, pool: app, match: {methods: [get]}", "routes[0].match.methods[0]", "did you mean GET?"),
        ("name: a, pool: app, match: {hosts: ['a:1']}", "routes[0].match.hosts[0]", "write `a`"),
        ("name: a, pool: app, match: {client: [x]}", "routes[0].match.client[0]", "10.0.0.0/8"),
        ("name: a, pool: app, match: {path_prefix: a}", "routes[0].match.path_prefix", "write `/a`"),
        ("name: a, pool: app, match: {headers: {a b: c}}", 'routes[0].match.headers["a b"]', "header name"),
        (
            "name: a, pool: app, headers: {request: {set: {Content-Length: 1}}}",
            "routes[0].headers.request.set.Content-Length",
            "balancer alone",
        ),
        (
            "name: a, pool: app, headers: {response: {remove: [transfer-encoding]}}",
            "routes[0].headers.response.remove[0]",
            "balancer alone",
        ),
        ("name: a, pool: app, headers: {request: {add: {Host: x}}}", "routes[0].headers.request.add.Host", "use set"),
        ("name: a, pool: app, headers: {request: {remove: [Host]}}", "routes[0].headers.request.remove[0]", "use set"),
        (
            'name: a, pool: app, headers: {request: {set: {X: "a\\r\\nb"}}}',
            "routes[0].headers.request.set.X",
            "line break",
        ),
        ("name: a, pool: app, headers: {request: {st: {}}}", "routes[0].headers.request.st", "did you mean set?"),
        ("name: a, pool: app, rewrite: {replace_prefix: /a}", "routes[0].rewrite.strip_prefix", "is missing"),
        (
            "name: a, pool: app, rewrite: {strip_prefix: /a, replace_prefix: b}",
            "routes[0].rewrite.replace_prefix",
            "write `/b`",
        ),
        ("name: a, pool: app, fallback: othr", "routes[0].fallback", "did you mean other?"),
        ("name: a, pool: app, fallback: app", "routes[0].fallback", "the route's own pool"),
        ("name: a, split: {read: app, write: app}, fallback: app", "routes[0].fallback", "the route's own pool"),
        ("name: a, pool: app, retry_non_idempotent: enabled", "routes[0].retry_non_idempotent", "write true"),
        ("name: a, pool: app, hedge: 50ms", "routes[0].hedge", "auto"),
        ("name: a, pool: app, hedge: on", "routes[0].hedge", "auto"),
        ("name: a, pool: app, timeout: 5", "routes[0].timeout", "write 5s"),
        ("name: a, pool: app, max_body: off", "routes[0].max_body", "cannot be off"),
    ],
)
def test_the_error_for_a_mistake_in_a_route_shows_its_position(route: str, path: str, right: str) -> None:
    problem = only(route)
    assert problem.path == path
    assert right in problem.message
    assert not problem.warning


@pytest.mark.parametrize(
    "route",
    [
        "name: a, pool: app, headers: {request: {set: {Host: x}, add: {X: '1'}, remove: [Y]}}",
        'name: a, redirect: "{scheme}://{host}{path}{query}"',
        "name: a, redirect: //other/x",
        "name: a, redirect: /straße",
        "name: a, respond: {status: 204}",
        "name: a, respond: {status: 503, body: busy, headers: {Retry-After: 5}}",
        "name: a, split: {read: app, write: other}, timeout: off",
        "name: a, split: {read: app, write: other}, fallback: other",
        "name: a, pool: app, fallback: other, retry_non_idempotent: true",
        "name: a, pool: app, match: {path_prefix: /a, path_regex: '.*[.]png'}",
        "name: a, pool: app, match: {path_prefix: /a/b}, rewrite: {strip_prefix: /a}",
        "name: a, pool: app, match: {path_prefix: /a}, rewrite: {strip_prefix: /a/b, replace_prefix: /c}",
    ],
)
def test_valid_settings_of_a_route_cause_no_problem(route: str) -> None:
    assert problems(route) == []


@pytest.mark.parametrize(
    ("route", "path"),
    [
        ("name: a, redirect: /x, timeout: 5s", "routes[0].timeout"),
        ("name: a, redirect: /x, timeouts: {connect: 5s}", "routes[0].timeouts"),
        ("name: a, respond: {}, max_body: 1KiB", "routes[0].max_body"),
        ("name: a, redirect: /x, fallback: app", "routes[0].fallback"),
        ("name: a, respond: {}, retry_non_idempotent: true", "routes[0].retry_non_idempotent"),
        ("name: a, respond: {}, hedge: off", "routes[0].hedge"),
        ("name: a, respond: {}, rewrite: {strip_prefix: /a}", "routes[0].rewrite"),
        ("name: a, respond: {}, headers: {request: {remove: [X]}}", "routes[0].headers.request"),
        ("name: a, pool: app, match: {path: /b}, rewrite: {strip_prefix: /a}", "routes[0].rewrite.strip_prefix"),
    ],
)
def test_settings_without_an_effect_cause_a_warning(route: str, path: str) -> None:
    problem = only(route)
    assert (problem.path, problem.warning) == (path, True)


@pytest.mark.parametrize(
    ("timeout", "timeouts", "named"),
    [
        ("3.5s", "", ["connect (3.5s)"]),
        ("1s", "{connect: 2s}", ["connect (2s)"]),
        ("2s", "{connect: 1s, attempt: 2s}", ["attempt (2s)"]),
        ("2s", "{connect: 1s, first_byte: 30s}", ["first_byte (30s)"]),
        ("2s", "{connect: 3s, attempt: 3s}", ["connect (3s)", "attempt (3s)"]),
        ("3600ms", "", []),
        ("2s", "{connect: 1s, attempt: 1999ms}", []),
        ("2s", "{connect: 1s, first_byte: off}", []),
        ("10s", "{connect: 1s, first_byte: 1s}", []),  # room for another attempt, and for a long body
        ("off", "{connect: 10m}", []),
    ],
)
@pytest.mark.parametrize("action", ["pool: app", "split: {read: app, write: app}"])
def test_a_timeout_too_short_for_an_attempt_causes_a_warning(
    action: str, timeout: str, timeouts: str, named: list[str]
) -> None:
    pool = f"backends: [a:1]{', timeouts: ' + timeouts if timeouts else ''}"
    text = (
        'listeners: {web: {bind: "127.0.0.1:80"}}\n'
        f"routes: [{{name: a, {action}, timeout: {timeout}}}]\npools: {{app: {{{pool}}}}}\n"
    )
    found = load(text.encode(), "f", {}).warnings
    assert [problem.path for problem in found] == ["routes[0].timeout"] * len(named)
    assert all(
        f"timeouts.{words} of pool `app`" in problem.message for words, problem in zip(named, found, strict=True)
    )


@pytest.mark.parametrize(
    ("timeouts", "named"),
    [
        ("{first_byte: 9s}", ["first_byte (9s)"]),
        ("{first_byte: off, connect: 1s}", []),
        ("{connect: 9s}", ["connect (9s)"]),
    ],
)
def test_timeouts_of_a_route_replace_the_timeouts_of_its_pool(timeouts: str, named: list[str]) -> None:
    text = (
        'listeners: {web: {bind: "127.0.0.1:80"}}\n'
        f"routes: [{{name: a, pool: app, timeout: 5s, timeouts: {timeouts}}}]\n"
        "pools: {app: {backends: [a:1], timeouts: {connect: 1s, first_byte: 1s}}}\n"
    )
    found = load(text.encode(), "f", {}).warnings
    assert [problem.path for problem in found] == ["routes[0].timeout"] * len(named)
    assert all(f"timeouts.{words} of the route itself" in found[0].message for words in named)


def test_a_timeout_above_the_default_for_the_first_byte_causes_a_warning() -> None:
    """In nginx and HAProxy, one setting limits both times."""
    problem = only("name: a, pool: app, timeout: 300s")
    assert (problem.path, problem.warning) == ("routes[0].timeout", True)
    assert "add `timeouts: {first_byte: 5m}`" in problem.message
    assert problems("name: a, pool: app, timeout: 300s, timeouts: {first_byte: 60s}") == []
    assert problems("name: a, pool: app, timeout: 120s") == [], "two attempts may take so long"


def test_the_error_for_two_routes_with_one_name_shows_the_second_route() -> None:
    problem = only("name: a, match: {path: /a}, pool: app", "name: a, match: {path: /b}, pool: app")
    assert (problem.line, problem.path) == (4, "routes[1].name")
    assert "in line 3" in problem.message


def test_a_route_that_hides_several_later_routes_causes_only_one_warning() -> None:
    problem = only("name: a, match: {path_prefix: /x}, pool: app", "name: b, match: {path: /x/y}, pool: app")
    assert (problem.line, problem.path, problem.warning) == (3, "routes[0]", True)
    assert problem.message.startswith("`a` takes every request of `b`, so none reaches it; ")
    many = [f"name: r{index}, match: {{path: /{index}}}, pool: app" for index in range(9)]
    problem = only("name: a, redirect: /elsewhere", *many)
    assert (problem.line, problem.warning) == (3, True)
    assert "`r0`, `r1`, `r2` and 6 more" in problem.message


def test_the_warning_for_an_https_redirect_route_recommends_the_listener_setting() -> None:
    text = """
listeners:
  plain: {bind: "127.0.0.1:80"}
  secure: {bind: "127.0.0.1:443", tls: {certificates: [{cert: a, key: b}]}}
routes: [{name: to-https, redirect: "https://{host}{path}{query}"}, {name: a, pool: app}, {name: b, pool: app}]
pools: {app: {backends: ["a:1"]}}
"""
    found = load(text.encode(), "f", {}).warnings
    assert [problem.path for problem in found] == ["routes[0].redirect"]
    assert "write redirect_to_https: true in the listener for http" in found[0].message
    with_port = text.replace("{host}{path}", "{host}:443{path}")
    assert [problem.path for problem in load(with_port.encode(), "f", {}).warnings] == ["routes[0].redirect"]
    found = load(
        text.replace('0.1:80"', '0.1:80", routes: [to-https]').replace('443"', '443", routes: [a, b]').encode(), "f", {}
    )
    assert not [problem for problem in found.warnings if "https" in problem.message]


@pytest.mark.parametrize("match", ["hosts: [a.b]", "hosts: [a.b], path_prefix: /", 'hosts: ["*.b"]', "path_prefix: /"])
def test_a_route_that_hides_all_later_routes_causes_a_warning(match: str) -> None:
    problem = only(f"name: a, match: {{{match}}}, redirect: /x", "name: b, match: {hosts: [a.b]}, pool: app")
    assert (problem.path, problem.warning) == ("routes[0]", True)


def test_a_disabled_route_gets_no_requests_but_is_still_checked() -> None:
    text = """
listeners: {one: {bind: "127.0.0.1:80", routes: [a, b]}, two: {bind: "127.0.0.1:81"}}
routes: [{name: a, enabled: "${A:-false}", respond: {status: 503}}, {name: b, pool: app}]
pools: {app: {backends: ["a:1"]}}
"""
    found = load(text.encode(), "f", {})
    assert found.warnings == []
    assert [route.name for route in found.config.routes] == ["b"]
    assert [listener.routes for listener in found.config.listeners] == [("b",), ("b",)]
    assert [route.name for route in load(text.encode(), "f", {"A": "true"}).config.routes] == ["a", "b"]
    assert only("name: a, enabled: false, pool: nope", "name: b, pool: app").path == "routes[0].pool"
    assert only("name: a, enabled: false, pool: app", "name: a, pool: app").path == "routes[1].name"


def test_a_listener_without_an_enabled_route_causes_a_warning() -> None:
    assert only("name: a, enabled: false, pool: app").path == "routes"
    text = """
listeners: {one: {bind: "127.0.0.1:80", routes: [a]}, two: {bind: "127.0.0.1:81"}}
routes: [{name: a, enabled: false, pool: app}, {name: b, pool: app}]
pools: {app: {backends: ["a:1"]}}
"""
    (problem,) = load(text.encode(), "f", {}).warnings
    assert (problem.path, problem.warning) == ("listeners.one.routes", True)


def test_a_route_causes_no_warning_if_it_is_reachable_at_one_listener_at_least() -> None:
    text = """
listeners:
  one: {bind: "127.0.0.1:80"}
  two: {bind: "127.0.0.1:81", routes: [b]}
  three: {bind: "127.0.0.1:82"}
routes: [{name: a, pool: app}, {name: b, pool: app}]
pools: {app: {backends: ["a:1"]}}
"""
    assert load(text.encode(), "f", {}).warnings == []
    (problem,) = load(text.replace("routes: [b]", "routes: [a, b]").encode(), "f", {}).warnings
    assert "`a` takes every request of `b`" in problem.message


def test_the_error_of_a_file_without_pools_names_the_missing_pool() -> None:
    with pytest.raises(ConfigError, match="there is no pool `app`; add it to `pools`"):
        load(b'listeners: {w: {bind: "127.0.0.1:80"}}\nroutes: [{name: a, pool: app}]\n', "f", {})
