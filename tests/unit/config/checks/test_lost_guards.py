"""A file is refused if one of its access rules does not apply. The line in the message makes it good."""

import pytest

from balancer.config.load import load
from balancer.config.schema.path_pattern import compile_path_pattern
from balancer.errors import ConfigError

JWT = "jwt: {issuer: 'https://id.example.com', audiences: api}"
OIDC = "oidc: {issuer: 'https://id.example.com', client_id: wiki, groups: staff}"
TLS = "tls: {certificates: [{cert: a.pem, key: a.key}], client_ca: ca.pem%s}"
RULES = ["allow: 10.0.0.0/8", "deny: 192.0.2.1", "basic_auth: users", "forward_auth: login", JWT, OIDC]


def errors(routes: str, listeners: str = "web: {bind: '0.0.0.0:1'}", rest: str = "") -> list[str]:
    text = f"""
listeners: {{{listeners}}}
routes: [{routes}]
pools: {{app: {{backends: ['127.0.0.1:8']}}, login: {{backends: ['127.0.0.1:9']}}}}
rate_limits: {{few: 1/s}}
{rest}
"""
    try:
        load(text.encode(), "f.yaml", {})
    except ConfigError as error:
        return [f"{each.path}: {each.message}" for each in error.problems if not each.warning]
    return []


def two_listeners(internal: str, public: str = "", route: str = "", address: str = "0.0.0.0:2") -> list[str]:
    routes = f"{{name: ops, match: {{path_prefix: /ops}}, pool: app, {route}}}, {{name: shop, pool: app}}"
    listeners = f"public: {{bind: '0.0.0.0:1', {public}}}, internal: {{bind: '{address}', routes: [ops], {internal}}}"
    return errors(routes, listeners)


@pytest.mark.parametrize("rule", [*RULES, "deny: all", TLS % ""])
def test_a_listener_does_not_serve_the_route_of_a_guarded_one_by_default(rule: str) -> None:
    [error] = two_listeners(rule)
    assert error.startswith("listeners.public: serves all routes by default, so the route `ops` is open here")
    assert "write routes: [shop] here" in error
    remaining = two_listeners(rule, "routes: [shop]")
    assert ["passes `/ops`" in each for each in remaining] == ([] if rule == "deny: 192.0.2.1" else [True])
    assert not two_listeners(rule, "routes: [shop], guarded_paths: refuse")
    assert not two_listeners(rule, "routes: [ops, shop]")
    assert not two_listeners(rule, rule)


@pytest.mark.parametrize(
    ("internal", "public", "route", "is_refused"),
    [
        ("allow: 10.0.0.0/8", "deny: 192.0.2.1", "", True),
        ("allow: 10.0.0.0/8", "pool: app", "", True),
        ("allow: 10.0.0.0/8", "", "basic_auth: users", True),
        ("allow: 10.0.0.0/8, forward_auth: login", "forward_auth: login", "", True),
        ("allow: 10.0.0.0/8", "basic_auth: users", "basic_auth: off", True),
        ("allow: 10.0.0.0/8", "redirect_to_https: true, trusted_proxies: 192.0.2.1", "", True),
        ("allow: 10.0.0.0/8", "redirect_to_https: true", "", False),
        ("allow: 10.0.0.0/8", "basic_auth: users", "", False),
        ("allow: 10.0.0.0/8", "", "allow: 10.0.0.0/8", False),
        ("allow: 10.0.0.0/8", "", "allow: all", False),
        ("allow: 10.0.0.0/8", "", "enabled: false", False),
        ("basic_auth: users", "", "basic_auth: admins", False),
        (OIDC, "", JWT, False),
        ("rate_limits: few", "", "", False),
        (TLS % ", client_auth: optional", "", "", False),
        ("", "", "", False),
    ],
)
def test_only_a_missing_protection_counts(internal: str, public: str, route: str, is_refused: bool) -> None:
    assert len(two_listeners(internal, public, route)) == is_refused


@pytest.mark.parametrize("address", ["127.0.0.1:2", "[::1]:2", "unix:/run/ops.sock", "10.0.0.1:2", "[fd00::1]:2"])
def test_a_local_address_protects_a_route_too(address: str) -> None:
    [error] = two_listeners("", address=address)
    assert "protects it with `bind`" in error
    assert not two_listeners("", route="basic_auth: users", address=address)


@pytest.mark.parametrize(("first", "second"), [("10.0.0.1", "192.168.0.1"), ("0.0.0.0", "192.0.2.1")])
def test_an_address_of_the_same_reach_protects_nothing(first: str, second: str) -> None:
    listeners = f"a: {{bind: '{first}:1'}}, b: {{bind: '{second}:2', routes: [shop]}}"
    assert not errors("{name: shop, pool: app}", listeners)


def test_a_listener_without_another_route_is_not_told_to_list_none() -> None:
    listeners = "public: {bind: '0.0.0.0:1', %s}, local: {bind: '127.0.0.1:2', routes: [shop]}"
    for own, line in (("", "routes: [shop]"), ("pool: login, ", "routes: []")):
        [error] = errors("{name: shop, pool: app}", listeners % own)
        assert f"write {line} here" in error
        assert not errors("{name: shop, pool: app}", listeners % (own + line))


def shadowed(rule: str, cover: str = "pool: app", match: str = "path_prefix: /api/admin") -> list[str]:
    action = "" if rule.startswith("respond") else "pool: app, "
    return errors(f"{{name: first, {cover}}}, {{name: admin, match: {{{match}}}, {action}{rule}}}")


@pytest.mark.parametrize("rule", [*RULES, "rate_limits: few", "respond: 403"])
def test_a_guard_behind_an_open_route_is_refused(rule: str) -> None:
    [error] = shadowed(rule)
    assert error.startswith("routes[1]: `first` takes every request of `admin` without its `")
    assert "move this route above `first`" in error
    assert not shadowed(f"{rule}, enabled: false")
    assert not shadowed(rule, "respond: 503")


@pytest.mark.parametrize(
    ("cover", "match", "is_refused"),
    [
        ("basic_auth: others", "path_prefix: /a", True),
        ("match: {path_regex: '.*'}", "path_prefix: /a", True),
        ("match: {path_regex: '^/api/.*$'}", "path: /api/a", True),
        ("match: {path_regex: '/api(/.*)?'}", "path_prefix: /api", True),
        ("match: {path_prefix: /api}", "path_regex: '/api/[0-9]+/.*'", True),
        ("basic_auth: users", "path_prefix: /a", False),
        ("match: {path: /a/login}", "path_prefix: /a", False),
        ("match: {methods: OPTIONS}", "path_prefix: /a", False),
        ("match: {path_regex: '/api/.*[.]css'}", "path_prefix: /api/a", False),
        ("match: {path_prefix: /api}", "path_regex: '/api/?.*'", False),
        ("match: {path_prefix: /api}", "path_regex: '/api/a.*|/b.*'", False),
    ],
)
def test_an_exception_from_a_guard_stays_possible(cover: str, match: str, is_refused: bool) -> None:
    assert len(shadowed("basic_auth: users", f"pool: app, {cover}", match)) == is_refused


def test_an_unreachable_route_that_opens_nothing_is_no_error() -> None:
    assert not shadowed("allow: all, basic_auth: off, rate_limits: off")
    assert not errors("{name: all, pool: app}, {name: rest, respond: 404}")


def test_a_guard_that_its_listener_does_not_name_is_refused() -> None:
    routes = "{name: admin, match: {path_prefix: /admin}, pool: app, basic_auth: users}, {name: shop, pool: app, %s}"
    listener = "web: {bind: '0.0.0.0:1', routes: [shop]}"
    [error] = errors(routes % "", listener)
    assert "add admin to `routes` of the listener" in error
    assert not errors(routes % "match: {path_prefix: /shop}", listener)


@pytest.mark.parametrize(
    ("match", "advice", "good"),
    [
        ("path_regex: '^/private'", "`^/private.*`", "path_regex: '^/private$'"),
        ("path_regex: '/private'", "between ^ and $", "path_regex: '/private(/.*)?'"),
        ("path_regex: '[.]env'", "no path matches", "path_regex: '.*[.]env'"),
        ("any: [{path_regex: '^/a'}, {path: /b}]", "`^/a.*`", "any: [{path_regex: '^/a.*'}, {path: /b}]"),
        ("path: /private/*", "path_prefix: /private", "path_prefix: /private"),
        ("path: '/users/:id'", "path_regex", "path_regex: '^/users/:id$'"),
        ("headers_regex: {User-Agent: curl}", "between ^ and $", "headers_regex: {User-Agent: '^curl$'}"),
        ("methods: POTS", "did you mean POST", "methods: POST"),
        ("hosts: banned.txt", "looks like a file", "hosts: banned.example"),
    ],
)
def test_a_condition_that_matches_less_than_it_seems_is_refused_in_a_guard(match: str, advice: str, good: str) -> None:
    guarded = "{match: {%s}, pool: app, basic_auth: users}, {pool: login}"
    [error] = errors(guarded % match)
    assert advice in error
    assert not errors(guarded % good)
    assert errors(guarded % "conditions: named", rest=f"conditions: {{named: {{{match}}}}}")
    assert not errors(guarded % f"not: {{{match}}}")
    assert not errors(guarded.replace("users", "off") % match)


@pytest.mark.parametrize(
    ("pattern", "advised", "guarded", "other"),
    [
        (r"(?i)\.php$", r"(?i).*\.php", "/a/b.PHP", "/b.php.txt"),
        ("~$", ".*~$", "/a/b~", "/~bob"),
        (r"/\.env$", r".*/\.env$", "/a/.env", "/.envoy"),
        (r"\.git/", r".*\.git/.*", "/a/.git/config", "/.github"),
        (r"\.php(/|$)", r".*\.php(/|$).*", "/a.php/b", "/a.phpx"),
        (r"(^|/)\.", r".*/\..*", "/a/.git/config", "/a.css"),
        (r"(\.bak|~)$", r".*(\.bak|~)$", "/a/b.bak", "/bakery"),
        ("^admin", "/admin.*", "/admin/a", "/a/admin"),
    ],
)
def test_the_advised_pattern_is_accepted(pattern: str, advised: str, guarded: str, other: str) -> None:
    routes = "{match: {path_regex: '%s'}, respond: 403}, {pool: app}"
    [error] = errors(routes % pattern)
    assert f"`{advised}`" in error
    assert not errors(routes % advised)
    assert compile_path_pattern(advised)(guarded.encode())
    assert not compile_path_pattern(advised)(other.encode())


def test_the_exception_of_an_open_route_before_a_guard_counts_as_a_guard() -> None:
    routes = "{match: {not: {path_regex: '^/private'}}, pool: app}, {pool: app, %s}"
    assert errors(routes % "basic_auth: users")
    assert not errors(routes % "")


def test_a_pattern_of_nginx_in_the_table_of_a_guard_is_refused() -> None:
    table = "maps: {bad: {of: '{path}', values: {'~^/private': 'yes'}}}"
    routes = "{match: {values: {'{map.bad}': 'yes'}}, %s}, {pool: app}"
    [error] = errors(routes % "respond: 403", rest=table)
    assert "into values_regex" in error
    assert not errors(routes % "pool: login", rest=table)


def test_the_pattern_of_a_rate_limit_is_only_doubted() -> None:
    assert not errors("{match: {path_regex: '/p/[^/]+/x'}, pool: app, rate_limits: few}, {pool: app}")


def test_bans_on_a_unix_socket_need_the_address_from_its_proxy() -> None:
    listener = "web: {bind: 'unix:/run/web.sock', trusted_proxies: %s}"
    [error] = errors("{pool: app}", listener % "10.0.0.1, deny: 192.0.2.1")
    assert "add unix" in error
    assert not errors("{pool: app}", listener % "unix, deny: 192.0.2.1")
    assert not errors("{pool: app}", listener % "10.0.0.1")
