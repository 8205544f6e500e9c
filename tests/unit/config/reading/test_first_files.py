"""Files as people write them without the manual: they mean what was intended, or one run names each mistake once."""

import pytest

from balancer.config.load import Loaded, load
from balancer.config.reading.key_aliases import ALIASES, folded
from balancer.errors import ConfigError, Problem

SECTIONS = {"listeners": "{web: {bind: '0.0.0.0:80', pool: app}}", "pools": "{app: {backends: [a:1]}}"}


def loaded(included: str = "", **sections: str) -> Loaded:
    text = "".join(f"{name}: {value}\n" for name, value in (SECTIONS | sections).items())
    return load(text.encode(), "f.yaml", {"PORT": "80"}, included=lambda name: [(name, included.encode())])


def problems(**sections: str) -> list[Problem]:
    try:
        return loaded(**sections).warnings
    except ConfigError as error:
        return error.problems


def served(**sections: str) -> dict[str, tuple[str, ...]]:
    result = loaded(**sections)
    assert result.warnings == []
    return {listener.name: listener.routes for listener in result.config.listeners}


def checked(keys: str) -> str:
    return f"{{app: {{backends: [a:1], health_check: {{{keys}}}}}}}"


def test_the_pool_of_a_listener_is_an_ordinary_route() -> None:
    assert loaded().config == loaded(listeners="{web: {bind: 80}}", routes="[{name: web-default, pool: app}]").config


def test_the_pool_comes_last_and_only_at_its_own_listener() -> None:
    listeners = "{a: {bind: 1, pool: app}, b: {bind: 2, pool: app, routes: [x]}, c: {bind: 3}}"
    routes = "[{name: x, match: {path: /x}, respond: 403}, {name: a-default, match: {path: /y}, respond: 200}]"
    expected = {"a": ("x", "a-default", "a-default-2"), "b": ("x", "b-default"), "c": ("x", "a-default")}
    assert served(listeners=listeners, routes=routes) == expected
    assert served(listeners=listeners.replace("[x]", "[]"), routes=routes)["b"] == ("b-default",)


def test_the_pool_is_no_exception_to_a_redirect_to_https() -> None:
    listeners = "{web: {bind: 80, pool: app, redirect_to_https: true, trusted_proxies: 10.0.0.1}}"
    (listener,) = loaded(listeners=listeners).config.listeners
    assert (listener.routes, listener.plain_routes) == (("web-default",), ())
    (warning,) = problems(
        listeners="[{port: 80, pool: app, redirect_to_https: true}, {port: 443, pool: app, tls: {cert: a, key: b}}]"
    )
    assert "has no effect" in warning.message


def test_the_routes_of_containers_come_before_the_pool() -> None:
    containers = loaded(containers="{}").config.containers
    assert (containers.before, containers.entry_points) == ("web-default", {"web": "web"})


def test_routes_inside_a_listener_are_its_own() -> None:
    listeners = "[{port: 1, pool: app, routes: [{match: {pathPrefix: /x}, backend: app}]}, {port: 2, pool: app}]"
    assert served(listeners=listeners) == {"0.0.0.0:1": ("x", "0.0.0.0-1-default"), "0.0.0.0:2": ("0.0.0.0-2-default",)}


def test_listeners_that_share_an_anchor_or_an_address_stay_apart() -> None:
    listeners = "{a: {bind: 1, routes: &r [{pool: app}]}, b: {bind: 2, routes: *r}}"
    assert served(listeners=listeners) == {"a": ("app",), "b": ("app-2",)}
    config = loaded(listeners="[{port: 53, tcp: app}, {port: 53, protocol: udp, pool: app}]").config
    assert [(each.name, bool(each.udp)) for each in config.listeners] == [("0.0.0.0:53", False), ("0.0.0.0:53-2", True)]


@pytest.mark.parametrize(
    ("section", "habit", "ours"),
    [
        ("listeners", "[{name: web, port: '${PORT}', protocol: HTTP, defaultBackend: app}]", ""),
        ("listeners", "[{web: {address: 0.0.0.0, port: 80, pool: app}}]", ""),
        ("listeners", "{host: '::1', port: 80, pool: app}", "{'[::1]:80': {bind: '[::1]:80', pool: app}}"),
        ("listeners", "{db: {listen: ':1', mode: tcp, pool: app}}", "{db: {bind: '0.0.0.0:1', tcp: app}}"),
        (
            "listeners",
            "{w: {port: 1, pool: app, protocol: https, tls: {enabled: true, certFile: a, keyFile: b}}}",
            "{w: {bind: 1, pool: app, tls: {certificates: [{cert: a, key: b}]}}}",
        ),
        ("listeners", "{w: {bind: localhost:1, pool: app}}", "{w: {bind: 127.0.0.1:1, pool: app}}"),
        ("routes", "[{match: {prefix: /a/}, route: {cluster: app}}]", "[{match: {path_prefix: /a/}, pool: app}]"),
        ("routes", "[{pathPrefix: /a, pool: app}]", "[{match: {path_prefix: /a}, pool: app}]"),
        ("pools", "{app: {loadBalancer: {servers: [a:1]}}}", ""),
        ("pools", "{app: {sessionAffinity: ClientIP}}", "{app: {sticky: address}}"),
        ("pools", "{app: {sticky: {cookie: {name: lb}}}}", "{app: {sticky: {cookie: lb}}}"),
        (
            "pools",
            "{app: {connect_timeout: 1s, timeouts: {server: 9s}}}",
            "{app: {timeouts: {connect: 1s, first_byte: 9s, body_idle: 9s}}}",
        ),
        ("pools", "{app: {servers: [{url: a:1, check: true}], health_checks: [{path: /a}]}}", checked("path: /a")),
        ("pools", checked("httpchk: HEAD /a, inter: 3000"), checked("method: HEAD, path: /a, interval: 3s")),
        ("pools", checked("httpGet: {path: /a}, retries: 5"), checked("path: /a, unhealthy_after: 5")),
        ("pools", "{app: [a:1]}", ""),
        ("pools", "[{name: app, protocol: http, servers: [{host: a, port: 1}]}]", ""),
        (
            "pools",
            "{app: {algorithm: round robin, targets: [{url: 'http://a:1'}]}}",
            "{app: {strategy: round_robin, backends: [a:1]}}",
        ),
        ("pools", checked("enabled: true, interval: 10, rise: 4"), checked("interval: 10s, healthy_after: 4")),
        ("pools", checked("periodSeconds: 90, timeout_ms: 50"), checked("interval: 90s, timeout: 50ms")),
        ("pools", checked("protocol: TCP"), checked("type: tcp")),
    ],
)
def test_a_shape_with_one_meaning_is_read(section: str, habit: str, ours: str) -> None:
    assert loaded(**{section: habit}).config == loaded(**{section: ours or SECTIONS[section]}).config


def test_a_version_number_means_nothing() -> None:
    assert loaded(version="3.8").config == loaded().config


def test_names_that_the_user_chose_stay() -> None:
    pools = "{app: [a:1], servers: [a:1], healthCheck: {health-check: {headers: {Expect-Status: a, url: b}}}}"
    config = loaded(pools=pools).config
    assert [pool.name for pool in config.pools] == ["app", "servers", "healthCheck"]
    assert list(config.pools[2].health_check.headers) == ["Expect-Status", "url"]


def test_no_alias_has_two_meanings() -> None:
    for section, aliases in ALIASES.items():
        assert aliases.keys() <= section.model_fields.keys()
        words = [folded(word) for group in (section.model_fields, *aliases.values()) for word in group]
        assert len(words) == len(set(words)), section


@pytest.mark.parametrize(
    ("section", "text", "advice"),
    [
        ("listeners", "[{port: 80}]", "write, for example, pool: app"),
        ("listeners", "[{port: 80, pool: app}, {port: 81}]", "write, for example, pool: app"),
        ("listeners", "[{port: 80, pool: ap}]", "did you mean app?"),
        ("listeners", "[{port: 80, pool: [app]}]", "a list is here"),
        ("listeners", "[{port: 80, pool: }]", "has no value"),
        ("listeners", "[{port: 80, poool: app}]", "did you mean pool?"),
        ("listeners", "[{bnd: 80, pool: app}]", "did you mean bind?"),
        ("listeners", "[{ports: [80], pool: app}]", "write bind"),
        ("listeners", "[{port: 99999, tcp: app}]", "a port is 0 to 65535"),
        ("listeners", "[{port: 80, bind: '127.0.0.1:81', pool: app}]", "is a whole address"),
        ("listeners", "[{port: 80, host: , pool: app}]", "has no value"),
        ("listeners", "[{port: , host: 127.0.0.1, pool: app}]", "has no port"),
        ("listeners", "[{port: 443, protocol: https, pool: app}]", "https needs a certificate"),
        ("listeners", "[{port: 443, protocol: https, cert: a, pool: app}]", "write tls.certificates"),
        ("admin", "{port: 1}", "write bind"),
        ("listeners", "[{port: 80, protocol: tcp}]", "tcp: POOL"),
        ("listeners", "[{port: 80, tcp: app, pool: app}]", "is for HTTP"),
        ("listeners", "[{port: 80, udp: app, pool: app}]", "is for HTTP"),
        ("listeners", "[{name: a, port: 1, pool: app}, {name: a, port: 2, pool: app}]", "rename one"),
        ("pools", "{app: {backends: [a:1], servers: [b:1]}}", "`servers` and `backends` in line 2 are the same key"),
        ("pools", "[{backends: [a:1]}]", "has no name"),
        ("pools", "[a:1]", "for example, pools: {app: {backends:"),
        ("pools", "{app: [a:1 weight=3]}", '{address: "a:1", weight: 3}, and give the pool strategy: weighted'),
        ("pools", "{app: [a:1 backup down]}", '{address: "a:1", backup: true, weight: 0};'),
        ("pools", "{app: [{address: a:1, check: true}]}", "health_check of a pool"),
        ("pools", "{app: {servers: [a:1], connect_timeout: 1s, timeouts: {connect: 2s}}}", "are the same key"),
        ("pools", checked("path: /a, http: {path: /b}"), "are the same key"),
        ("listeners", "[80]", "write, for example, pool: app"),
        ("listeners", "[{port: 80, locations: [{pool: app}]}]", "longest prefix first"),
        ("listeners", "[{port: 80, pool: app, tls: internal}]", "mkcert"),
        ("routes", "[{match: {prefix: /a}, pool: app}]", "path_prefix"),
        ("healthCheck", "/", "health_check of a pool"),
        ("pools", "{app: [db:5432]}", "write tcp: app"),
        ("pools", checked("enabled: false"), "write health_check: off"),
        ("pools", checked("interval: 2000"), "has no unit"),
        ("pools", checked("interval: 5s, interval_ms: 500"), "are the same key"),
        ("routes", "[{path: /a, pool: app}]", "write path_prefix: /a"),
        ("routes", "[{respond: 200}]", "gets no request"),
    ],
)
def test_one_mistake_gives_one_message(section: str, text: str, advice: str) -> None:
    messages = [problem.message for problem in problems(**{section: text})]
    assert [advice in message for message in messages] == [True], messages


def test_unclear_places_are_refused() -> None:
    with pytest.raises(ConfigError, match="order is unclear"):
        loaded(listeners="[{port: 1, routes: [{pool: app}]}]", routes="[{match: {path: /admin}, respond: 403}]")
    with pytest.raises(ConfigError, match="not indented far enough"):
        loaded(pools="{app: {strategy: random}, backends: [a:1]}")


@pytest.mark.parametrize(
    ("section", "text"),
    [
        ("routes", "{api: {match: {path: /a}, pool: app, timeout: WRONG}}"),
        ("pools", "{app: {backends: {address: a:1, weight: WRONG}}}"),
        ("pools", "{app: {backens: [{host: a, port: WRONG}]}}"),
        ("pools", "[{name: app, servers: [a:1], healthCheck: [{path: /}, {fall: WRONG}]}]"),
    ],
)
def test_a_wrong_shape_hides_nothing_inside_it(section: str, text: str) -> None:
    _, inner = problems(**{section: text})
    assert inner.column == f"{section}: {text}".index("WRONG") + 1


def test_an_included_file_has_the_same_shapes_and_its_own_positions() -> None:
    (problem,) = problems(include="b.yaml", included="listeners:\n- {name: b, port: 1, default_pool: ap}")
    assert str(problem).startswith("b.yaml:2:36: listeners.b.pool: there is no pool")
