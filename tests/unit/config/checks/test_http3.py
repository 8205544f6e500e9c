"""Listeners with `http3`, and the settings that exclude it."""

import pytest

from balancer.config.load import load
from balancer.config.model import Http3
from balancer.errors import ConfigError

CERTIFICATES = "certificates: [{cert: a.pem, key: a.key}]"
TLS = f"tls: {{{CERTIFICATES}}}"
BIND = "bind: '0.0.0.0:443'"


def file_with(listener: str, more: str = "") -> bytes:
    rest = "routes: [{name: all, pool: web}]\npools: {web: {backends: ['a:80']}}"
    return f"listeners: {{a: {{{listener}}}, {more}}}\n{rest}\n".encode()


@pytest.mark.parametrize(
    ("written", "expected"),
    [("", None), ("http3: off", None), ("http3: on", Http3()), ("http3: {port: 8443}", Http3(port=8443))],
)
def test_http3_is_off_unless_the_listener_asks(written: str, expected: Http3 | None) -> None:
    loaded = load(file_with(f"{BIND}, {TLS}, {written}"), "f.yaml", {})
    assert loaded.config.listeners[0].http3 == expected
    assert not loaded.warnings


@pytest.mark.parametrize(
    ("listener", "more", "message"),
    [
        (f"{BIND}, http3: on", "", "add `tls`"),
        (f"{BIND}, http3: 443, {TLS}", "", "{port: 443}"),
        (f"{BIND}, http3: on, tls: {{{CERTIFICATES}, client_ca: ca.pem}}", "", "tls.client_ca"),
        (f"{BIND}, http3: on, tls: {{{CERTIFICATES}, client_ca: ca.pem, client_auth: optional}}", "", "tls.client_ca"),
        (f"{BIND}, http3: on, {TLS}, proxy_protocol: 10.0.0.0/8", "", "no PROXY protocol"),
        (f"bind: 'unix:/a', http3: on, {TLS}", "", "not Unix sockets"),
        (f"{BIND}, http3: on, {TLS}", "b: {bind: '127.0.0.1:443', udp: web}", "already bound by listener b"),
    ],
)
def test_what_http3_cannot_keep_is_refused(listener: str, more: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(file_with(listener, more), "f.yaml", {})
    (problem,) = (each for each in caught.value.problems if not each.warning)
    assert problem.path == "listeners.a.http3"
    assert message in problem.message


@pytest.mark.parametrize(
    "listener", [f"tls: {{{CERTIFICATES}, passthrough: {{b.example: web}}}}", f"{TLS}, tcp: web", "udp: web"]
)
def test_connections_without_http3_get_a_warning(listener: str) -> None:
    loaded = load(file_with(f"{BIND}, http3: on, {listener}", "b: {bind: '0.0.0.0:80'}"), "f.yaml", {})
    assert "listeners.a.http3" in [each.path for each in loaded.warnings]
    assert (loaded.config.listeners[0].http3 is not None) == ("passthrough" in listener)
