"""Which headers the authentication of a configuration reserves."""

import msgspec
import pytest

from balancer.config.guarded_paths.identity_headers import PROXY_HEADERS, USUAL_HEADERS, replaced_credentials
from balancer.config.guarded_paths.protections import Protection, protections
from balancer.config.load import load
from balancer.config.model import Config
from tests.support.containers.labelled import Made, container

JWT = "issuer: 'https://id.example', audiences: shop"
TLS = "tls: {certificates: [{cert: a.pem, key: a.key}], client_ca: ca.pem}"


def config_of(route: str = "", listener: str = "", pool: str = "") -> Config:
    text = f"""
listeners: {{web: {{bind: "127.0.0.1:80", {listener}}}}}
routes: [{{name: open, match: {{path: /open}}, pool: other}}, {{name: a, pool: app, {route}}}]
maps: {{role: {{of: "{{user}}", values: {{a: b}}}}}}
pools: {{app: {{backends: ["127.0.0.1:1"], {pool}}}, other: {{backends: ["127.0.0.1:2"]}}}}
"""
    return load(text.encode(), "test.yaml", {}).config


def identity_headers(config: Config, route: int = -1) -> frozenset[str]:
    key = config.listeners[0].name, config.routes[route].name
    return protections(config).get(key, Protection()).identity_headers


def setting(headers: str, key: str = "set") -> str:
    return f"headers: {{request: {{{key}: {{{headers}}}}}}}"


@pytest.mark.parametrize(
    ("parts", "own"),
    [
        (("basic_auth: users, " + setting("X_Who: 'is {user}', X-Site: shop"),), {"x-who", "x-site"}),
        (("basic_auth: users", setting("X-Role: '{map.role}'", "default")), {"x-role"}),
        (("basic_auth: users, " + setting("Remote-User: admin"),), set()),
        (("basic_auth: users", "", "fastcgi: {root: /srv, params: {HTTP_X_WHO: '{user}'}}"), {"x-who"}),
        (("basic_auth: users", "", "fastcgi: {root: /srv, params: {REMOTE_USER: '{user}'}}"), set()),
        (("forward_auth: [{pool: other}, {pool: other, copy_headers: [A>X-Who, Cookie]}]",), {"x-who"}),
        (("forward_auth: {pool: other, copy_headers: [Authorization, X-Request-Id]}",), set()),
        ((f"jwt: {{{JWT}}}",), set()),
        ((f"jwt: {{{JWT}, headers: {{X-Id: sub}}}}, " + setting("X-Plan: '{claim.plan}'", "add"),), {"x-id", "x-plan"}),
        ((setting("X-DN: '{tls.subject}', Host: '{tls.common_name}'"), TLS), {"x-dn"}),
    ],
)
def test_a_supplied_header_is_reserved_with_the_usual_ones(parts: tuple[str, ...], own: set[str]) -> None:
    assert identity_headers(config_of(*parts)) == USUAL_HEADERS | own


@pytest.mark.parametrize(
    "route",
    [
        "",
        "basic_auth: users",
        "forward_auth: other",
        setting("X-Email: office"),
        "basic_auth: users, " + setting("Remote-User: '{header.Remote-User}', X-Real-IP: '{client}'"),
    ],
)
def test_nothing_is_reserved_if_no_authentication_supplies_a_header(route: str) -> None:
    assert not identity_headers(config_of(route))


def site(guard: str, other: str = "127.0.0.1:2", route: str = "") -> Config:
    text = f"""
listeners: {{web: {{bind: "127.0.0.1:80"}}}}
routes:
  - {{name: guarded, pool: app, {guard}}}
  - {{name: closed, match: {{path_prefix: [/a, /c]}}, respond: {{status: 403}}}}
  - {{name: open, pool: other, {route}}}
pools: {{app: {{backends: ["127.0.0.1:1"]}}, other: {{backends: ["{other}"]}}}}
"""
    return load(text.encode(), "test.yaml", {}).config


AT_A = "match: {path_prefix: /a}, "
GUARDS = [
    *(AT_A + rule for rule in ("basic_auth: users", "allow: 10.0.0.0/8", "python: 'rules.py:check'")),
    "match: {path_prefix: /a, client: 10.0.0.0/8}",
]


@pytest.mark.parametrize("guard", GUARDS)
@pytest.mark.parametrize("key", ["set", "add", "default"])
def test_each_guard_reserves_its_headers_only_for_its_servers(guard: str, key: str) -> None:
    guard += ", " + setting(
        "X-Role: admin, Accept-Encoding: identity, Sec-Fetch-Site: none, X-Real-IP: '{client}'", key
    )
    assert identity_headers(site(guard, "localhost:1")) == {"x-role"}
    assert identity_headers(site(guard, route="fallback: app, match: {path: /b}")) == {"x-role"}
    assert not identity_headers(site(guard))
    assert identity_headers(site(guard), 0) == ({"x-role"} if key == "set" else set())


@pytest.mark.parametrize("rule", ["deny: 192.0.2.1", "timeout: 90s"])
def test_a_route_without_a_guard_reserves_nothing(rule: str) -> None:
    assert not identity_headers(site(f"{AT_A}{rule}, {setting('X-Role: admin')}", "127.0.0.1:1"))


def test_a_function_still_gets_the_credential_that_only_its_backend_loses() -> None:
    for text, checked in (("inner", {"x-api-key"}), ("'{user}'", set())):
        guard = f"{AT_A}basic_auth: users, " + setting(f"X-Api-Key: {text}, X-Role: admin")
        protection = protections(site(guard, "127.0.0.1:1", "python: 'rules.py:check'"))["web", "open"]
        assert protection.identity_headers >= {"x-api-key", "x-role"}
        assert protection.checked_headers == checked


def test_other_servers_lose_only_the_headers_of_proxies() -> None:
    guard = f"{AT_A}basic_auth: users, " + setting("X-Api-Key: '{user}'")
    assert identity_headers(site(guard)) == PROXY_HEADERS
    assert identity_headers(site(guard, "127.0.0.1:1")) == USUAL_HEADERS | {"x-api-key"}


def test_the_header_that_carries_the_token_passes() -> None:
    config = config_of(f"jwt: {{{JWT}, from_header: X-Forwarded-Access-Token}}")
    assert identity_headers(config) == USUAL_HEADERS - {"x-forwarded-access-token"}


def test_a_credential_is_replaced_only_on_the_route_that_writes_it() -> None:
    config = config_of(f"jwt: {{{JWT}}}, " + setting("Cookie: 'id={user}'", "add"))
    assert [replaced_credentials(config.listeners[0], route) for route in config.routes] == [set(), {"cookie"}]


def test_messages_name_what_a_proxy_may_report() -> None:
    """The previous release reads a message without this field as trust in the host."""
    listener = config_of(listener="trusted_proxies: 10.0.0.1").listeners[0]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(listener))["trusted_for"] == ["address", "scheme"]


@pytest.mark.parametrize(
    "settings",
    [
        ("basicauth.users=ann:{SHA}glK/iZL/VmIVieo6PDJlgXKxZRo=", "basicauth.headerField=X-Who"),
        ("forwardauth.address=http://auth:91/", "forwardauth.authResponseHeaders=X-Who"),
    ],
)
def test_the_labels_of_a_container_reserve_headers_too(settings: tuple[str, str]) -> None:
    labels = [f"traefik.http.middlewares.m.{each}" for each in settings]
    made = Made(container("web", "traefik.http.routers.web.middlewares=m", *labels))
    assert identity_headers(made.config) == USUAL_HEADERS | {"x-who"}
