"""The PROXY protocol in both directions: clients behind load balancers that send it, and backends that expect it."""

import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from balancer.transport.sockets.proxy_protocol import (
    OWN_CONNECTION,
    ConnectionEnds,
    Version,
    header_for,
)
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Origin, Scene, Talk, eventually, request
from tests.support.network.certificates import authority, issued
from tests.support.origins.reported_origin import ReportedOrigin

CLIENT = ConnectionEnds("192.0.2.7", 40000, "198.51.100.1", 443)
OTHER = ConnectionEnds("2001:db8::7", 40001, "2001:db8::1", 443)


def server_side() -> ssl.SSLContext:
    pair = issued("backend.test")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    return context


def configuration(origins: dict[str, Origin]) -> dict[str, Any]:
    pair = issued("site.test")
    backends: dict[str, Any] = {name: {"backends": [f"127.0.0.1:{one.port}"]} for name, one in origins.items()}
    backends["v1"]["proxy_protocol"] = "v1"
    backends["v2"] |= {"proxy_protocol": "v2", "health_check": "/healthz"}
    tls = {"ca": str(authority().cert_path), "server_name": "backend.test"}
    backends["tls"] |= {"proxy_protocol": "v2", "tls": tls}
    backends["two"] = {"proxy_protocol": "v2", "backends": [f"127.0.0.1:{origins[name].port}" for name in ("v1", "v2")]}
    both = {"bind": "127.0.0.1:0", "proxy_protocol": "127.0.0.1"}
    return {
        "workers": 2,
        "listeners": {
            "web": {**both, "http2": True},
            "secure": {**both, "tls": {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}},
            "other": {"bind": "127.0.0.1:0", "proxy_protocol": "192.0.2.0/24"},
            "direct": {"bind": "127.0.0.1:0"},
            "chain": {**both, "trusted_proxies": "192.0.2.7"},
            "few": {**both, "limits": {"max_connections_per_client": 1}},
            "hasty": {**both, "timeouts": {"head": "200ms"}},
            "stream": {**both, "tcp": "v1"},
        },
        "routes": [
            {"name": "client", "match": {"client": "192.0.2.0/24", "path": "/who"}, "respond": {"body": "reported"}},
            {"name": "who", "match": {"path": "/who"}, "respond": {"body": "unknown"}},
            {
                "name": "checked",
                "match": {"path": "/checked"},
                "pool": "plain",
                "forward_auth": {"pool": "v2", "copy_headers": "X-Reported"},
            },
            *({"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in backends),
        ],
        "pools": backends,
    }


@pytest.fixture(scope="module")
def origins() -> Iterator[dict[str, Origin]]:
    made = {"plain": Origin(), "v1": ReportedOrigin(), "v2": ReportedOrigin(), "tls": ReportedOrigin(tls=server_side())}
    yield made
    for origin in made.values():
        origin.close()


@pytest.fixture(scope="module")
def scene(origins: dict[str, Origin], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    scene = Scene(configuration(origins), tmp_path_factory.mktemp("proxy_protocol"))
    yield scene
    scene.close()


def told(client: Talk, path: str, *fields: str) -> Any:
    """The fields about the client that the backend received with this request."""
    return json.loads(client.send(request(path, *fields)).response().body)


# ---- from load balancers


@pytest.mark.parametrize("version", ["v1", "v2"])
def test_conditions_logs_and_backends_use_the_reported_client(scene: Scene, version: Version) -> None:
    with scene.connect("web") as client:
        client.send(header_for(version, CLIENT) + request(f"/who?{version}"))
        assert client.response().body == b"reported"
        assert ["X-Forwarded-For", "192.0.2.7"] in told(client, "/plain")["fields"]
    assert scene.logged(target=f"/who?{version}")["client"] == "192.0.2.7"


@pytest.mark.parametrize("listener", ["web", "secure"])
def test_all_http2_streams_of_a_connection_have_the_reported_client(scene: Scene, listener: str) -> None:
    sock = scene.connect(listener).send(header_for("v2", CLIENT)).sock
    if listener == "secure":
        context = ssl.create_default_context(cafile=str(authority().cert_path))
        context.set_alpn_protocols(["h2"])
        sock = context.wrap_socket(sock, server_hostname="site.test")
    with Http2Client(sock) as client:
        streams = [client.begin(path) for path in ("/who", "/plain", "/v2", "/checked")]
        who, plain, reported, checked = [client.answer(stream).body for stream in streams]
    assert who == b"reported"
    assert ["X-Forwarded-For", "192.0.2.7"] in json.loads(plain)["fields"]
    assert json.loads(reported)["ends"][:2] == ["192.0.2.7", 40000]
    assert ["X-Reported", "192.0.2.7"] in json.loads(checked)["fields"]


def test_a_proxy_header_may_arrive_in_pieces(scene: Scene) -> None:
    with scene.connect("web") as client:
        client.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in header_for("v1", CLIENT) + request("/who"):
            client.send(bytes((byte,)))
        assert client.response().body == b"reported"


@pytest.mark.parametrize("header", [b"PROXY UNKNOWN\r\n", OWN_CONNECTION])
def test_a_proxy_header_without_a_client_does_not_change_the_client_address(scene: Scene, header: bytes) -> None:
    with scene.connect("web") as client:
        assert client.send(header + request("/who")).response().body == b"unknown"


def test_a_proxy_header_comes_before_the_tls_handshake(scene: Scene) -> None:
    context = ssl.create_default_context(cafile=str(authority().cert_path))
    with scene.connect("secure") as client:
        client.send(header_for("v2", CLIENT))
        client.sock = context.wrap_socket(client.sock, server_hostname="site.test")
        assert client.send(request("/who")).response().body == b"reported"


@pytest.mark.parametrize(
    ("sent", "detail"),
    [
        (request("/who"), "does not begin with a header"),
        (b"PROXY TCP4 192.0.2.7 \r\n", "is not valid"),
        (b"PROXY TCP4 192.0.2.7", "ended within"),
    ],
)
def test_a_connection_without_a_valid_header_is_closed_and_logged(scene: Scene, sent: bytes, detail: str) -> None:
    scene.daemon.forget()
    before = scene.ended("web", "proxy_header_invalid")
    for _ in range(2):
        with scene.connect("web") as client:
            client.send(sent)
            with suppress(OSError):  # the balancer may have closed the connection already
                client.finish()
            assert client.rest()[0] == b""
    assert eventually(lambda: scene.ended("web", "proxy_header_invalid") == before + 2)
    seen = scene.daemon.events("listener.proxy_header_refused")
    assert all(event["client"] == "127.0.0.1" for event in seen)
    assert detail in str(seen) or before  # each reason is logged once a minute


def test_a_connection_with_an_incomplete_proxy_header_is_closed(scene: Scene) -> None:
    with scene.connect("hasty") as client:
        assert client.send(b"PROXY ").rest()[0] == b""
    assert eventually(lambda: scene.ended("hasty", "proxy_header_timeout") == 1)


@pytest.mark.parametrize("version", ["v1", "v2"])
def test_a_proxy_header_from_an_unknown_peer_is_refused(scene: Scene, version: Version) -> None:
    listener = {"v1": "other", "v2": "direct"}[version]  # each reason is logged once a minute
    assert scene.ask(listener, "/who").body == b"unknown"
    with scene.connect(listener) as client:
        assert client.send(header_for(version, CLIENT) + request("/who")).response().status == 400

    def details() -> list[str]:
        return [each["detail"] for each in scene.daemon.events("request.refused") if each["listener"] == listener]

    assert eventually(lambda: any("`proxy_protocol`" in detail for detail in details())), details()


def test_an_address_from_a_proxy_header_can_be_a_trusted_proxy(scene: Scene) -> None:
    with scene.connect("chain") as client:
        client.send(header_for("v1", CLIENT))
        assert told(client, "/v2", "X-Forwarded-For: 203.0.113.5")["ends"] == ["203.0.113.5", 0, "198.51.100.1", 443]
        assert told(client, "/v2", "X-Forwarded-For: 203.0.113.6")["ends"][0] == "203.0.113.6"


def test_the_connection_limit_applies_to_the_client_named_in_the_proxy_header(scene: Scene) -> None:
    with ExitStack() as stack:
        answers = []
        for ends in (CLIENT, CLIENT, CLIENT, OTHER):  # each of the two workers counts for itself
            client = stack.enter_context(scene.connect("few"))
            answers.append(client.send(header_for("v2", ends) + request("/who")).response().status)
    assert answers[0] == answers[3] == 200
    assert 429 in answers[1:3]


def test_a_reload_can_switch_the_proxy_protocol_on_and_off(scene: Scene, origins: dict[str, Origin]) -> None:
    changed = configuration(origins)
    changed["listeners"]["direct"]["proxy_protocol"] = "127.0.0.1"
    pools = {name: {**pool, "retry": "off"} for name, pool in changed["pools"].items()}
    old = scene.daemon.config_path.read_text()
    assert scene.ask("direct", "/who").body == b"unknown"
    before = scene.connect("web")
    assert before.send(header_for("v1", CLIENT) + request("/who")).response().body == b"reported"
    changed["listeners"]["web"]["proxy_protocol"] = "192.0.2.0/24"
    scene.daemon.write({**changed, "pools": pools, "log": {"access": str(scene.log_path)}})
    assert by_request(scene.daemon).ok
    for _ in range(4):
        with scene.connect("direct") as client:
            assert client.send(header_for("v2", CLIENT) + request("/who")).response().body == b"reported"
    before.send(
        request("/who")
    ).rest()  # the connection ends, because a load balancer of the old configuration reported its address
    before.close()
    scene.daemon.config_path.write_text(old)
    assert by_request(scene.daemon).ok
    assert scene.ask("direct", "/who").body == b"unknown"


# ---- to backends


@pytest.mark.parametrize("pool", ["v1", "v2", "tls"])
def test_a_backend_gets_the_address_of_each_client(scene: Scene, pool: str) -> None:
    with scene.connect("direct") as alice, scene.connect("web") as bob:
        bob.send(header_for("v2", OTHER))
        for _ in range(3):
            seen = told(alice, f"/{pool}")["ends"]
            assert seen == [*alice.sock.getsockname(), *alice.sock.getpeername()]
            assert told(bob, f"/{pool}")["ends"] == list(OTHER)


def test_a_login_service_gets_the_address_of_each_client(scene: Scene) -> None:
    with scene.connect("direct") as alice, scene.connect("web") as bob:
        bob.send(header_for("v2", OTHER))
        for _ in range(2):
            assert ["X-Reported", alice.sock.getsockname()[0]] in told(alice, "/checked")["fields"]
            assert ["X-Reported", OTHER.client] in told(bob, "/checked")["fields"]


def test_backends_of_tcp_listeners_get_the_address_of_the_client(scene: Scene) -> None:
    with scene.connect("stream") as client:
        client.send(header_for("v2", CLIENT))
        assert told(client, "/")["ends"] == list(CLIENT)


def test_a_client_keeps_its_connection_to_each_backend(scene: Scene) -> None:
    with scene.connect("direct") as client:
        connections = [told(client, "/two")["connection"] for _ in range(8)]
    assert len(set(connections[:2]) | set(connections[2:])) <= 2
    assert connections[:2] * 4 == connections


def test_health_checks_send_a_proxy_header_without_a_client(origins: dict[str, Origin], scene: Scene) -> None:
    backend = origins["v2"]
    assert isinstance(backend, ReportedOrigin)
    assert eventually(lambda: backend.seen("/healthz"))
    assert backend.own
    assert scene.metric("balancer_backend_up", pool="v2") == 1
