"""Messages about mistakes in UDP listeners and their pools."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError, Problem

ONE = "backends: ['a:53']"


def problems(
    listener: str = "udp: dns", pool: str = ONE, *, bind: str = "'0.0.0.0:53'", more: str = ""
) -> list[Problem]:
    """All problems of a file with this listener and pool, warnings included. `more` is a further listener."""
    text = f"listeners: {{a: {{bind: {bind}, {listener}}}, {more}}}\npools: {{dns: {{{pool}}}}}\n"
    try:
        return list(load(text.encode(), "f.yaml", {}).warnings)
    except ConfigError as error:
        return list(error.problems)


def assert_has(found: list[Problem], path: str, message: str, warning: bool) -> None:
    assert [each.warning for each in found if each.path == path and message in each.message] == [warning], found


def test_a_file_with_only_udp_needs_no_routes() -> None:
    assert problems() == []
    assert problems("udp: {pool: dns, mode: query, answers: 2, retry_after: 2s}, allow: [10.0.0.0/8]") == []
    assert problems(pool=f"{ONE}, proxy_protocol: v2, sticky: address, health_check: dns") == []


def test_udp_shares_a_port_with_tcp_but_not_with_udp() -> None:
    assert problems(more="b: {bind: '0.0.0.0:53', tcp: dns}") == []
    [problem] = problems(more="b: {bind: '0.0.0.0:53', udp: dns}")
    assert (problem.path, problem.warning) == ("listeners.b.bind", False)


@pytest.mark.parametrize(
    ("listener", "key", "message", "warning"),
    [
        ("udp: dsn", "udp", "there is no pool `dsn`", False),
        ("udp: {pool: dsn}", "udp.pool", "there is no pool `dsn`", False),
        ("udp: dns, tcp: dns", "tcp", "a listener has one protocol", False),
        ("udp: dns, tls: {certificates: [{cert: a.pem, key: a.key}]}", "tls", "does not decrypt DTLS", False),
        ("udp: dns, routes: []", "routes", "routes are for HTTP", False),
        ("udp: dns, proxy_protocol: [10.0.0.0/8]", "proxy_protocol", "not read from datagrams", False),
        ("udp: dns, basic_auth: {file: users}", "basic_auth", "a datagram has no login", False),
        ("udp: dns, forward_auth: {pool: dns}", "forward_auth", "a datagram has no login", False),
        ("udp: dns, limits: {max_connections: 9}", "limits", "no effect on UDP; write udp.max_sessions", True),
        ("udp: dns, timeouts: {idle: 9s}", "timeouts", "no effect on UDP; write udp.idle", True),
        ("udp: dns, compress: on", "compress", "no effect on UDP; remove it", True),
        ("udp: {pool: dns, answers: 2}", "udp.answers", "no effect without `mode: query`", True),
        ("udp: {pool: dns, retry_after: 2s}", "udp.retry_after", "no effect without `mode: query`", True),
    ],
)
def test_mistakes_of_a_listener(listener: str, key: str, message: str, warning: bool) -> None:
    assert_has(problems(listener), f"listeners.a.{key}", message, warning)


def test_a_unix_socket_is_refused() -> None:
    assert_has(problems(bind="'unix:/run/a'"), "listeners.a.bind", "UDP needs an IP address and a port", False)


@pytest.mark.parametrize(
    ("bind", "backend"),
    [("10.0.0.1:53", "10.0.0.1:53"), ("0.0.0.0:53", "127.0.0.1:53"), ("[::]:53", "localhost:53")],
)
def test_a_listener_cannot_be_its_own_backend(bind: str, backend: str) -> None:
    found = problems(pool=f"backends: ['{backend}']", bind=f"'{bind}'")
    assert_has(found, "listeners.a.udp", "datagrams would circle", False)


@pytest.mark.parametrize(("mode", "port", "name"), [("query", 1812, "RADIUS"), ("datagram", 12201, "GELF")])
def test_a_mode_that_separates_related_datagrams_gets_a_warning(mode: str, port: int, name: str) -> None:
    listener, pool = f"udp: {{pool: dns, mode: {mode}}}", f"backends: ['a:{port}']"
    assert_has(problems(listener, pool), "listeners.a.udp.mode", name, True)
    assert_has(problems(listener, bind=f"'0.0.0.0:{port}'"), "listeners.a.udp.mode", name, True)
    assert problems(listener, f"{pool}, sticky: address") == problems(pool=pool) == []


def test_single_datagrams_have_no_sessions_to_balance() -> None:
    found = problems("udp: {pool: dns, mode: datagram}", f"{ONE}, strategy: least_connections")
    assert_has(found, "listeners.a.udp.pool", "balances sessions, but `mode: datagram` has none", True)


@pytest.mark.parametrize(
    ("setting", "message", "warning"),
    [
        ("tls: {}", "is not possible for UDP", False),
        ("fastcgi: {root: /srv}", "is not possible for UDP", False),
        ("protocol: http2", "is not possible for UDP", False),
        ("proxy_protocol: v1", "version 1 cannot describe UDP", False),
        ("sticky: cookie", "a datagram has no cookies", False),
        ("hash_by: '{path}', strategy: consistent_hash", "only has the value {client}", False),
        ("host: backend", "this pool only gets UDP; remove it", True),
        ("queue_timeout: 2s", "datagrams never wait", True),
        ("timeouts: {connect: 1s}", "write udp.retry_after", True),
        ("tunnel_idle: 1m", "write udp.idle", True),
        ("health_check: /healthz", "connects over TCP to the port of the datagrams", True),
        ("health_check: tcp", "backends that only speak UDP fail it", True),
        ("health_check: udp", "needs a datagram that the backends answer", False),
    ],
)
def test_mistakes_of_a_pool(setting: str, message: str, warning: bool) -> None:
    assert_has(problems(pool=f"{ONE}, {setting}"), f"pools.dns.{setting.partition(':')[0]}", message, warning)


@pytest.mark.parametrize(
    ("check", "key", "message"),
    [
        ("port: 1, send: ping", "send", "write type: udp"),
        ("type: udp, send: a, name: b", "name", "write type: dns"),
        ("type: udp, send: a, send_hex: '00'", "send_hex", "remove send or send_hex"),
        ("type: udp, send_hex: 0xff", "send_hex", "two digits for each byte"),
        ("type: udp, send: a, expect_hex: ''", "expect_hex", "1 to 8,192 bytes"),
        ("type: udp, send: a, tls: {}", "tls", "sends one datagram"),
        ("type: dns, host: a.test", "host", "`name` is what to ask about"),
        ("type: dns, expect_text: a", "expect_text", "says nothing"),
        ("type: dns, name: a..test", "name", "is not a DNS name"),
    ],
)
def test_mistakes_of_a_check_over_udp(check: str, key: str, message: str) -> None:
    [problem] = problems(pool=f"{ONE}, health_check: {{{check}}}")
    assert_has([problem], f"pools.dns.health_check.{key}", message, False)


def test_a_backend_needs_a_port() -> None:
    assert_has(problems(pool="backends: ['unix:/run/a']"), "pools.dns.backends[0]", "no Unix socket", False)


def test_settings_that_other_traffic_uses_get_no_warning() -> None:
    assert problems(pool=f"{ONE}, tunnel_idle: 1m", more="b: {bind: '0.0.0.0:53', tcp: dns}") == []
    assert problems(pool=f"{ONE}, health_check: {{path: /healthz, port: 8080}}") == []
