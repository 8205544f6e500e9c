"""Messages about mistakes in TCP listeners and their pools."""

import pytest

from balancer.config.load import load
from balancer.config.model.tcp_routes import for_tcp
from balancer.errors import ConfigError, Problem

POOLS = "pools: {db: {backends: ['a:1']}, php: {backends: ['a:1'], fastcgi: {root: /srv}}}"
ROUTES = "routes: [{name: all, pool: php}]"


def problems(listener: str, *, routes: str = "", pools: str = POOLS) -> list[Problem]:
    """All problems of a file with this listener, warnings included. `php` may seem to be unused."""
    text = f"listeners: {{tcp: {{bind: '127.0.0.1:80', {listener}}}}}\n{routes}\n{pools}\n"
    try:
        found = load(text.encode(), "f.yaml", {}).warnings
    except ConfigError as error:
        found = error.problems
    return [each for each in found if each.path != "pools.php"]


def test_a_file_with_only_tcp_needs_no_routes() -> None:
    assert problems("tcp: db") == []
    assert problems("tcp: {server_names: {a.test: db, '*.a.test': db}}") == []


@pytest.mark.parametrize(
    ("listener", "path", "message", "warning"),
    [
        ("tcp: bd", "listeners.tcp.tcp", "there is no pool `bd`; possible here: db, php", False),
        ("tcp: {server_names: {a.test: bd}}", '["a.test"]', "there is no pool `bd`", False),
        ("tcp: {server_names: {'*': db}}", "server_names", "all names without an entry go to `pool`", False),
        ("tcp: {pool: db, sni: a}", "tcp.sni", "write server_names", False),
        ("tcp: {pool: db, alpn: h2}", "tcp.alpn", "has no effect without `tls`", False),
        ("tcp: {pool: db, alpn: 'a b'}", "tcp.alpn", "is not the name of a protocol; write, for example,", False),
        ("tcp: {}", "listeners.tcp.tcp", "leads to no pool; write the name of one", False),
        ("tcp: php", "listeners.tcp.tcp", "speaks FastCGI, which needs HTTP requests", False),
        ("tcp: {server_names: {10.0.0.1: db}}", "server_names", "send no server name if they connect to an IP", False),
        ("tcp: db, routes: [all]", "listeners.tcp.routes", "routes are for HTTP", False),
        ("tcp: db, basic_auth: users", "listeners.tcp.basic_auth", "has no login that the balancer knows", False),
        ("tcp: db, trusted_proxies: 10.0.0.0/8", "trusted_proxies", "write proxy_protocol if the load balancer", True),
        ("tcp: db, compress: on", "listeners.tcp.compress", "has no effect on TCP connections; remove it", True),
        ("tcp: db, limits: {max_body: 1MiB}", "limits.max_body", "has no effect on TCP connections; remove it", True),
        ("tcp: db, timeouts: {keepalive_idle: 1h}", "keepalive_idle", "write tunnel_idle in the pool", True),
    ],
)
def test_settings_that_do_not_fit_a_tcp_listener_are_reported(
    listener: str, path: str, message: str, warning: bool
) -> None:
    found = [each for each in problems(listener) if path in each.path]
    assert [(message in each.message, each.warning) for each in found] == [(True, warning)], problems(listener)


@pytest.mark.parametrize(
    ("setting", "path", "message"),
    [
        ("host: backend", "host", "has no effect: this pool only gets TCP connections"),
        ("timeouts: {first_byte: 1s}", "timeouts.first_byte", "has no effect"),
        ("health_check: /", "health_check", "write health_check: tcp, or the port that answers HTTP"),
    ],
)
def test_settings_for_http_in_a_pool_for_tcp_are_reported(setting: str, path: str, message: str) -> None:
    pools = f"pools: {{db: {{backends: ['a:1'], {setting}}}}}"
    (found,) = problems("tcp: db", pools=pools)
    assert (found.path, found.warning) == (f"pools.db.{path}", True)
    assert message in found.message


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("sticky: cookie", "write sticky: address"),
        ("strategy: consistent_hash, hash_by: '{header.X-User}'", "only has the values {client} and {host}"),
    ],
)
def test_values_that_only_http_requests_have_are_reported(setting: str, message: str) -> None:
    found = problems("tcp: db", pools=f"pools: {{db: {{backends: ['a:1'], {setting}}}}}")
    assert [(message in each.message, each.warning) for each in found] == [(True, False)]


def test_tcp_connections_skip_the_login_of_the_listener_but_obey_its_allow_list() -> None:
    tls = "tls: {certificates: [{cert: a, key: b}], passthrough: {a.test: db}}"
    text = (
        f"listeners: {{web: {{bind: '127.0.0.1:80', {tls}, allow: 10.0.0.0/8, forward_auth: db}}}}\n{ROUTES}\n{POOLS}"
    )
    listener = load(text.encode(), "f.yaml", {}).config.listeners[0]
    assert listener.forward_auth is not None
    assert (for_tcp(listener).allow, for_tcp(listener).forward_auth) == (("10.0.0.0/8",), None)


def test_a_tcp_pool_can_have_http_settings_if_it_is_also_a_login_service() -> None:
    listeners = "listeners: {tcp: {bind: '127.0.0.1:1', tcp: db}, web: {bind: '127.0.0.1:80', forward_auth: db}}"
    pools = "pools: {db: {backends: ['a:1'], host: backend, sticky: cookie}, php: {backends: ['a:1']}}"
    loaded = load(f"{listeners}\n{ROUTES}\n{pools}".encode(), "f.yaml", {})
    assert loaded.warnings == []
    assert loaded.config.pools[0].host == "backend"


def test_routes_without_a_listener_for_http_are_reported() -> None:
    (found,) = problems("tcp: db", routes=ROUTES)
    assert (found.path, found.warning) == ("routes", True)
    assert "no listener serves HTTP" in found.message


def test_an_unknown_pool_for_connections_that_are_not_decrypted_is_reported() -> None:
    tls = "tls: {certificates: [{cert: a, key: b}], passthrough: {a.test: bd}}"
    (found,) = problems(tls, routes=ROUTES, pools=POOLS)[:1]
    assert found.path == 'listeners.tcp.tls.passthrough["a.test"]'
    assert "there is no pool `bd`" in found.message


def test_a_listener_for_http_needs_a_pool_or_routes() -> None:
    (found,) = [each for each in problems("") if not each.warning]
    assert (found.path, found.message[:10]) == ("listeners.tcp.pool", "is missing")


@pytest.mark.parametrize(
    ("pool", "advised"),
    [
        ("health_check: {path: /primary, port: 8008}", True),
        ("health_check: {path: /primary, port: 8008, role: primary}", False),
        ("health_check: {path: /primary, port: 8008}, panic_threshold: off", False),
        ("health_check: {type: tcp, port: 8008}", False),
    ],
)
def test_a_role_is_recommended_for_tcp_pools_with_a_health_check_by_http(pool: str, advised: bool) -> None:
    found = problems("tcp: db", pools=f"pools: {{db: {{backends: ['a:1'], {pool}}}}}")
    assert [(each.path, each.warning) for each in found] == [("pools.db.health_check", True)] * advised
    assert all("write `role: primary` in health_check" in each.message for each in found)


def test_a_tcp_pool_can_have_a_separate_port_for_health_checks() -> None:
    pool = "health_check: {path: /primary, role: primary}, backends: [{address: 'a:1', check_port: 8008}]"
    assert problems("tcp: db", pools=f"pools: {{db: {{{pool}}}}}") == []
