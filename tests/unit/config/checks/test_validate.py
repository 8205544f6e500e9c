"""Checks of settings that must fit together, except for routes: addresses, names, weights, TLS and unused parts."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError, Problem

ROUTES = "routes: [{name: all, pool: app}]\n"
POOLS = 'pools: {app: {backends: ["127.0.0.1:9001"]}}\n'
WEB = 'listeners: {web: {bind: "127.0.0.1:8080"}}\n'


def problems(text: str, base: str = "") -> list[Problem]:
    """All errors and warnings."""
    try:
        return load(text.encode(), "f.yaml", {}, base=base).warnings
    except ConfigError as error:
        return error.problems


def only(text: str, base: str = "") -> Problem:
    found = problems(text, base)
    assert len(found) == 1, [str(problem) for problem in found]
    return found[0]


def listeners(*binds: str) -> str:
    """Listeners l0, l1, ... from line 2 on."""
    lines = "".join(f"  l{index}: {{bind: {bind}}}\n" for index, bind in enumerate(binds))
    return f"listeners:\n{lines}{ROUTES}{POOLS}"


@pytest.mark.parametrize(
    "binds",
    [
        ('"127.0.0.1:80"', '"127.0.0.1:80"'),
        ('"0.0.0.0:80"', '"127.0.0.1:80"'),
        ('"127.0.0.1:80"', '"0.0.0.0:80"'),
        ('"0.0.0.0:80"', '"0.0.0.0:80"'),
        ('"[::]:80"', '"[::1]:80"'),
        ('"[0::1]:80"', '"[::1]:80"'),
        ('"unix:/a/b"', '{path: "/a/./b"}'),
    ],
)
def test_the_error_for_an_address_used_twice_shows_the_second_position(binds: tuple[str, str]) -> None:
    problem = only(listeners(*binds), base="/etc")
    assert (problem.line, problem.path, problem.warning) == (3, "listeners.l1.bind", False)
    assert "already bound by listener l0 in line 2" in problem.message


@pytest.mark.parametrize(
    "binds",
    [
        ('"127.0.0.1:80"', '"127.0.0.1:81"'),
        ('"127.0.0.1:80"', '"127.0.0.2:80"'),
        ('"0.0.0.0:80"', '"[::]:80"'),
        ('"127.0.0.1:0"', '"127.0.0.1:0"'),
        ("unix:/a", "unix:/b"),
        ('["127.0.0.1:80", "[::1]:80"]', '"127.0.0.1:81"'),
    ],
)
def test_different_addresses_do_not_clash(binds: tuple[str, str]) -> None:
    assert problems(listeners(*binds)) == []


def test_an_address_that_a_list_contains_twice_is_reported() -> None:
    assert only(listeners('["127.0.0.1:80", "127.0.0.1:80"]')).path == "listeners.l0.bind[1]"


def test_the_admin_address_must_be_free() -> None:
    problem = only(listeners('"127.0.0.1:80"') + 'admin: {bind: "127.0.0.1:80"}\n')
    assert problem.path == "admin.bind"
    assert "already bound by listener l0" in problem.message


def test_the_error_for_a_listener_on_the_default_admin_port_suggests_admin_bind() -> None:
    problem = only(listeners('"0.0.0.0:9901"'))
    assert problem.path == "listeners.l0.bind"
    assert "set admin.bind" in problem.message


@pytest.mark.parametrize(
    ("bind", "right"),
    [
        ("{}", "write address: host:port or path"),
        ('{address: "127.0.0.1:80", path: /a}', "one of the two"),
        ('{address: "127.0.0.1:80", mode: 0600}', "mode is for Unix sockets"),
        ("{path: /a, mode: 600}", "write 0600"),
        ("{path: /a, mode: 0888}", "such as 0660"),
        ("{path: /a, mode: 01777}", "at most 0777"),
        ("unix:/" + "x" * 120, "at most 107 bytes"),
        ('"unix:"', "not the path of a file"),
        ("[]", "is empty"),
        ("{adress: 1}", "did you mean address"),
    ],
)
def test_the_error_for_a_wrong_listen_address_shows_a_correct_address(bind: str, right: str) -> None:
    assert right in only(listeners(bind)).message


def test_the_length_of_a_socket_path_includes_its_folder() -> None:
    assert problems(listeners("unix:" + "x" * 60)) == []
    assert "107 bytes" in only(listeners("unix:" + "x" * 60), base="/" + "y" * 60).message


@pytest.mark.parametrize("bind", ['"127.0.0.1:1"', '"127.9.9.9:1"', '"[::1]:1"', "unix:/run/admin.sock"])
def test_an_admin_address_on_this_machine_needs_no_token(bind: str) -> None:
    assert problems(WEB + ROUTES + POOLS + f"admin: {{bind: {bind}}}\n") == []


@pytest.mark.parametrize("bind", ['"0.0.0.0:1"', '"10.0.0.1:1"', '"[::]:1"'])
def test_an_admin_address_that_is_not_on_loopback_needs_a_token(bind: str) -> None:
    problem = only(WEB + ROUTES + POOLS + f"admin: {{bind: {bind}}}\n")
    assert problem.path == "admin.bind"
    assert "token_file is required" in problem.message


def test_any_admin_address_is_accepted_with_a_token_file() -> None:
    assert problems(WEB + ROUTES + POOLS + 'admin: {bind: "0.0.0.0:1", token_file: token}\n') == []


def test_sections_without_entries_are_refused() -> None:
    found = [(problem.path, problem.warning) for problem in problems("listeners: {}\nroutes: []\n" + POOLS)]
    assert found == [("listeners", False), ("routes", False), ("pools.app", True)]


def listener(keys: str) -> str:
    return f'listeners: {{web: {{bind: "127.0.0.1:80", {keys}}}}}\n{ROUTES}{POOLS}'


@pytest.mark.parametrize(
    ("keys", "path", "right"),
    [
        ("routes: []", "listeners.web.routes", "remove the key to serve every route"),
        ("routes: [al]", "listeners.web.routes[0]", "did you mean all?"),
        ("routes: [all, all]", "listeners.web.routes[1]", "occurs twice"),
        ("tls: {certificates: []}", "listeners.web.tls.certificates", "is empty"),
        (
            "tls: {certificates: [{cert: a, key: b}], client_auth: optional}",
            "listeners.web.tls.client_auth",
            "add client_ca",
        ),
        ("tls: {certificates: [{cert: a}]}", "listeners.web.tls.certificates[0].key", "is missing"),
        ("tls: {certificates: [{cert: a, key: b}], min_version: 1.1}", "listeners.web.tls.min_version", "1.2"),
        ("tls: {}", "listeners.web.tls.certificates", "is missing"),
        ("trusted_proxies: [10.0.0.1/8]", "listeners.web.trusted_proxies[0]", "10.0.0.0/8"),
        ("trusted_proxies: [localhost]", "listeners.web.trusted_proxies[0]", "write [127.0.0.0/8"),
        ("trusted_proxies: ['unix:/run/nginx.sock']", "listeners.web.trusted_proxies[0]", "write unix"),
        ("redirect_to_https: enabled", "listeners.web.redirect_to_https", "write true"),
        ("redirect_to_https: 70000", "listeners.web.redirect_to_https", "1 to 65535"),
        ("half_close: off", "listeners.web.half_close", "cancel, allow"),
        ("limits: {head_bytes: 100B}", "listeners.web.limits.head_bytes", "1KiB to 1MiB"),
        ("limits: {max_body: 0}", "listeners.web.limits.max_body", "write off, or"),
        ("limits: {max_body: 0B}", "listeners.web.limits.max_body", "write off, or"),
        ("limits: {header_count: off}", "listeners.web.limits.header_count", "cannot be off"),
        ("timeouts: {head: 0ms}", "listeners.web.timeouts.head", "1ms to 1h"),
    ],
)
def test_the_error_for_a_mistake_in_a_listener_shows_its_position(keys: str, path: str, right: str) -> None:
    problem = only(listener(keys))
    assert problem.path == path
    assert right in problem.message
    assert not problem.warning


def test_a_limit_that_another_limit_makes_useless_causes_a_warning() -> None:
    assert only(listener("limits: {head_bytes: 4KiB, uri_bytes: 8KiB}")).warning
    assert problems(listener("limits: {head_bytes: 4KiB}")) == []


@pytest.mark.parametrize(
    ("keys", "path"),
    [
        ("trusted_proxies: [127.0.0.0/8]", "listeners.l0.trusted_proxies"),
        ("limits: {max_connections_per_client: 9}", "listeners.l0.limits.max_connections_per_client"),
    ],
)
def test_settings_that_need_client_addresses_cause_a_warning_for_unix_sockets(keys: str, path: str) -> None:
    def found(bind: str) -> list[Problem]:
        return problems(listeners(f"{bind}, {keys}"))

    (problem,) = found("unix:/a")
    assert (problem.path, problem.warning) == (path, True)
    assert "unix" in problem.message
    assert found('["unix:/a", "127.0.0.1:80"]') == []
    assert problems(listeners("unix:/a, trusted_proxies: [unix], limits: {max_connections_per_client: 9}")) == []


REDIRECTING = """
listeners:
  http: {{bind: "127.0.0.1:80", {keys}}}
{more}
routes:
  - {{name: acme, match: {{path: /a}}, pool: app}}
  - {{name: rest, pool: app}}
pools: {{app: {{backends: ["127.0.0.1:9001"]}}}}
"""
HTTPS = '  https: {bind: "127.0.0.1:443", tls: {certificates: [{cert: a, key: b}]}}'


@pytest.mark.parametrize(
    ("keys", "more", "expected"),
    [
        ("redirect_to_https: true", HTTPS, []),
        ("redirect_to_https: 443, routes: [acme]", HTTPS, []),
        ("redirect_to_https: true, trusted_proxies: [10.0.0.0/8]", "", []),
        ("redirect_to_https: true, trusted_proxies: [10.0.0.0/8], routes: [acme]", "", []),
        ("redirect_to_https: false", "", []),
        ("redirect_to_https: true", "", ["listeners.http.redirect_to_https"]),
        ("redirect_to_https: true", f"{HTTPS[:-1]}, redirect_to_https: true}}", ["listeners.https.redirect_to_https"]),
        ("redirect_to_https: true", f"{HTTPS[:-1]}, routes: [acme]}}", ["routes[1].name"]),
    ],
)
def test_a_redirect_to_https_without_an_https_listener_causes_a_warning(
    keys: str, more: str, expected: list[str]
) -> None:
    found = problems(REDIRECTING.format(keys=keys, more=more))
    assert [problem.path for problem in found] == expected
    assert all(problem.warning for problem in found)


ORDER = """
listeners: {{web: {{bind: "127.0.0.1:80", routes: {served}}}}}
routes:
  - {{name: a, match: {{path: /a}}, pool: app}}
  - {{name: b, match: {{path: /b}}, pool: app}}
pools: {{app: {{backends: ["127.0.0.1:9001"]}}}}
"""


def test_a_listener_that_lists_routes_in_another_order_than_the_file_gets_a_warning() -> None:
    problem = only(ORDER.format(served="[b, a]"))
    assert problem.warning
    assert problem.path == "listeners.web.routes[1]"


def test_a_route_that_no_listener_serves_causes_a_warning() -> None:
    problem = only(ORDER.format(served="[a]"))
    assert (problem.warning, problem.path) == (True, "routes[1].name")


def pool(keys: str) -> str:
    return f"{WEB}{ROUTES}pools: {{app: {{{keys}}}}}\n"


A, B = '{name: a, address: "127.0.0.1:1", weight: 5}', '{name: b, address: "127.0.0.1:2"}'


@pytest.mark.parametrize(
    ("keys", "path", "right", "warning"),
    [
        ("backends: []", "pools.app.backends", "no backends", True),
        ("host: keep", "pools.app", "no backends", True),
        (f"strategy: round_robin, backends: [{A}, {B}]", "pools.app.backends[0].weight", "strategy: weighted", False),
        (f"strategy: first, backends: [{A}, {B}]", "pools.app.backends[0].weight", "ignores all weights", False),
        (f"strategy: random, backends: [{A}, {B}]", "pools.app.backends[0].weight", "weighted_random", False),
        ('backends: [{address: "a:1", weight: 0}]', "pools.app.backends", "every weight is 0", True),
        (f"strategy: weighted, backends: [{A}, {A}]", "pools.app.backends[1]", "line 3; give one of the two", False),
        ('backends: ["a:1", "a:1"]', "pools.app.backends[1]", "another name", False),
        ('backends: [{address: "a:1", weight: 65536}]', "pools.app.backends[0].weight", "0 to 65535", False),
        ('backends: [{address: "a:1", max_connections: 0}]', "pools.app.backends[0].max_connections", "off", False),
        ('backends: ["unix:"]', "pools.app.backends[0]", "needs a path", False),
        ('backends: ["srv:_http._tcp.a:80"]', "pools.app.backends[0]", "write srv:_http._tcp.a", False),
        ('backends: ["srv:"]', "pools.app.backends[0]", "not a host name", False),
        ('host: backend, backends: ["unix:/a"]', "pools.app.backends[0]", "no host to send", False),
        ('tls: {}, backends: ["unix:/a"]', "pools.app.backends[0]", "set server_name", False),
        ('tls: {cert: a}, backends: ["a:1"]', "pools.app.tls.cert", "add key", False),
        ('tls: {key: a}, backends: ["a:1"]', "pools.app.tls.key", "add cert", False),
        ('tls: {ca: a, verify: false}, backends: ["a:1"]', "pools.app.tls.ca", "no effect", True),
        ('tls: {server_name: "a:1"}, backends: ["a:1"]', "pools.app.tls.server_name", "has a port", False),
        ('tls: true, backends: ["a:1"]', "pools.app.tls", "instead of a mapping of keys", False),
        ('host: "a b", backends: ["a:1"]', "pools.app.host", "not a host name", False),
        ('strategy: fastest_ever, backends: ["a:1"]', "pools.app.strategy", "possible here: round_robin", False),
        ('timeouts: {first_byte: 0}, backends: ["a:1"]', "pools.app.timeouts.first_byte", "write off, or 1ms", False),
        ('keepalive: {max_idle: 0}, backends: ["a:1"]', "pools.app.keepalive.max_idle", "write off", False),
    ],
)
def test_the_error_for_a_mistake_in_a_pool_shows_its_position(keys: str, path: str, right: str, warning: bool) -> None:
    problem = only(pool(keys))
    assert (problem.path, problem.warning) == (path, warning)
    assert right in problem.message


@pytest.mark.parametrize(
    "keys",
    [
        f"backends: [{A}, {B}]",
        f"strategy: weighted, backends: [{A}, {B}]",
        'backends: [{address: "a:1", weight: 1}, {address: "b:1", weight: 0}]',
        'tls: {server_name: a.b, cert: c, key: d}, backends: ["unix:/a"]',
        'tls: {verify: false}, backends: ["unix:/a"]',
        'backends: ["srv:_http._tcp.app.example.com."]',
        'backends: ["a:1", {name: other, address: "a:1"}]',
    ],
)
def test_valid_settings_of_a_pool_cause_no_problem(keys: str) -> None:
    assert problems(pool(keys)) == []


def test_unused_name_servers_cause_a_warning() -> None:
    servers = "dns: {servers: [127.0.0.1:8600, 10.0.0.2]}\n"
    problem = only(servers + pool('backends: ["a:1"]'))
    assert (problem.path, problem.warning) == ("dns.servers", True)
    assert problems(servers + pool('backends: ["srv:a"]')) == []


def test_two_pools_may_have_backends_of_the_same_name() -> None:
    routes = "routes: [{name: all, split: {read: a, write: b}}]\n"
    assert problems(WEB + routes + 'pools: {a: {backends: ["x:1"]}, b: {backends: ["x:1"]}}\n') == []


def test_a_pool_that_is_only_a_fallback_is_not_reported_as_unused() -> None:
    routes = "routes: [{name: all, pool: a, fallback: b}]\n"
    assert problems(WEB + routes + 'pools: {a: {backends: ["x:1"]}, b: {backends: ["x:1"]}}\n') == []


def test_two_ways_to_type_a_name_do_not_make_two_pools() -> None:
    pools = "".join(f'  {name}: {{backends: ["127.0.0.1:9001"]}}\n' for name in ("caf\u00e9", "cafe\u0301"))
    problem = only(f"{WEB}routes: [{{name: all, pool: caf\u00e9}}]\npools:\n{pools}")
    assert (problem.line, "of line 4, typed in another way" in problem.message) == (5, True)
