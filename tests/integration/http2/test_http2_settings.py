"""The key `http2` of a listener: which clients can use HTTP/2, the limits for them, and reloads that change both."""

import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import h2.settings
import pytest
from hyperframe.frame import SettingsFrame

from balancer.transport.sockets.layer.extension import SWITCH
from tests.support.clients.frames import PREFACE
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Talk, request
from tests.support.network.certificates import authority, issued

SETTINGS: dict[str, tuple[bool, object]] = {  # whether the listener has TLS, and `http2`
    "tls": (True, None),
    "tls-off": (True, "off"),
    "tls-few": (True, {"max_streams": 7}),
    "plain": (False, None),
    "plain-on": (False, "on"),
    "plain-few": (False, {"max_streams": 7}),
}


def configuration(**changed: tuple[bool, object]) -> dict[str, Any]:
    pair = issued("a")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    listeners = {
        name: {
            "bind": "127.0.0.1:0",
            **({"tls": tls} if has_tls else {}),
            **({} if http2 is None else {"http2": http2}),
        }
        for name, (has_tls, http2) in {**SETTINGS, **changed}.items()
    }
    return {"listeners": listeners, "routes": [{"name": "all", "respond": {"body": "hello\n"}}]}


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with Daemon(configuration(), tmp_path_factory.mktemp("http2")) as daemon:
        yield daemon


def trusting() -> ssl.SSLContext:
    return ssl.create_default_context(cafile=str(authority().cert_path))


def chosen(daemon: Daemon, listener: str) -> str | None:
    """The protocol that the handshake selects for a client that offers both."""
    context = trusting()
    context.set_alpn_protocols(["h2", "http/1.1"])
    with (
        socket.create_connection(daemon.address(listener), PATIENCE) as sock,
        context.wrap_socket(sock, server_hostname="a") as wrapped,
    ):
        return wrapped.selected_alpn_protocol()


def connected(daemon: Daemon, listener: str) -> Http2Client:
    return Http2Client.connect(daemon.address(listener), trusting() if listener.startswith("tls") else None)


@pytest.mark.parametrize(("listener", "protocol"), [("tls", "h2"), ("tls-few", "h2"), ("tls-off", "http/1.1")])
def test_clients_choose_http2_with_tls(daemon: Daemon, listener: str, protocol: str) -> None:
    assert chosen(daemon, listener) == protocol


@pytest.mark.parametrize("listener", ["plain-on", "plain-few"])
def test_clients_can_use_http2_without_tls_if_the_listener_allows_it(daemon: Daemon, listener: str) -> None:
    with connected(daemon, listener) as client:
        assert client.ask().body == b"hello\n"
    talk = Talk(socket.create_connection(daemon.address(listener), PATIENCE))
    with talk.sock:
        assert talk.send(request("/")).response().body == b"hello\n"


def test_a_listener_without_tls_refuses_http2_by_default(daemon: Daemon) -> None:
    talk = Talk(socket.create_connection(daemon.address("plain"), PATIENCE))
    with talk.sock:
        assert talk.send(PREFACE).response().status == 505
    assert wait_until(lambda: daemon.events("request.refused"), PATIENCE)  # it is logged after the response
    (event,) = daemon.events("request.refused")
    assert "`http2` of the listener" in event["detail"]


@pytest.mark.parametrize(("listener", "streams"), [("tls", 100), ("tls-few", 7), ("plain-few", 7)])
def test_clients_learn_how_many_requests_they_may_send_at_once(daemon: Daemon, listener: str, streams: int) -> None:
    with connected(daemon, listener) as client:
        client.ask()
        assert client.state.remote_settings[h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS] == streams


def reload(daemon: Daemon, **changed: tuple[bool, object]) -> None:
    """Use the configuration with other settings, and the same ports."""
    written = configuration(**changed)
    for name, settings in written["listeners"].items():
        settings["bind"] = "{}:{}".format(*daemon.address(name))
    daemon.write(written)
    assert by_request(daemon).ok


@pytest.mark.ci
def test_a_reload_can_switch_http2_on_and_off(daemon: Daemon) -> None:
    """Connections that began with the old setting end without an error, so that their clients connect again."""
    reload(daemon)
    old = {name: connected(daemon, name) for name in ("tls", "plain-on", "tls-few")}
    assert all(client.ask().status == 200 for client in old.values())
    try:
        changes = {"tls": (True, "off"), "tls-off": (True, "on"), "plain": (False, "on"), "plain-on": (False, None)}
        reload(daemon, **changes)
        assert (chosen(daemon, "tls"), chosen(daemon, "tls-off")) == ("http/1.1", "h2")
        with connected(daemon, "plain") as client:
            assert client.ask().status == 200
        for name in ("tls", "plain-on"):
            with old[name] as client:
                client.wait(lambda: False)  # until the daemon closes the connection
                assert client.ended
                assert client.last_stream >= 1
        with old["tls-few"] as client:
            assert client.ask().status == 200
            assert not client.ended
    finally:
        reload(daemon)


def test_settings_come_first_if_an_error_arrives_with_the_end_of_uvloops_handshake(tmp_path: Path) -> None:
    context = trusting()
    context.set_alpn_protocols(["h2"])
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname="a")
    with (
        Daemon(configuration(), tmp_path, environ={SWITCH: "1"}) as daemon,
        socket.create_connection(daemon.address("tls"), PATIENCE) as sock,
    ):

        def complete(step):
            while True:
                try:
                    return step()
                except ssl.SSLWantReadError:
                    sock.sendall(outgoing.read())
                    received = sock.recv(65536)
                    assert received
                    incoming.write(received)

        complete(tls.do_handshake)
        tls.write(b"this is no preface of HTTP/2")
        assert complete(tls.read)[3] == SettingsFrame.type
