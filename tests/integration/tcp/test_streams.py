"""TCP listeners pass on all bytes, ends and resets in both directions, whichever side sends first."""

import hashlib
import socket
import ssl
import threading
from collections.abc import Iterator
from random import Random

import pytest

from tests.support.daemons.scripted import Scene, Talk, request
from tests.support.network.certificates import authority, issued
from tests.support.origins.stream_origin import StreamOrigin, stream_origin

LARGE = 4 << 20


@pytest.fixture(scope="module")
def origin() -> Iterator[StreamOrigin]:
    with stream_origin() as origin:
        yield origin


@pytest.fixture(scope="module")
def secure() -> Iterator[StreamOrigin]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pair = issued("backend.test")
    context.load_cert_chain(pair.cert_path, pair.key_path)
    with stream_origin(context) as origin:
        yield origin


@pytest.fixture(scope="module")
def scene(
    origin: StreamOrigin, secure: StreamOrigin, refusing: int, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Scene]:
    pair = issued("site.test", "*.site.test")
    certificate = {"cert": str(pair.cert_path), "key": str(pair.key_path)}
    scene = Scene(
        {
            "listeners": {
                "plain": {"bind": "127.0.0.1:0", "tcp": "plain"},
                "noted": {"bind": "127.0.0.1:0", "tcp": "plain", "access_log": {"fields": ["all", "body_bytes_out"]}},
                "brief": {"bind": "127.0.0.1:0", "tcp": "brief"},
                "refused": {"bind": "127.0.0.1:0", "tcp": "refused"},
                "retried": {"bind": "127.0.0.1:0", "tcp": "retried"},
                "full": {"bind": "127.0.0.1:0", "tcp": "plain", "limits": {"max_connections": 1}},
                "decrypted": {
                    "bind": "127.0.0.1:0",
                    "tcp": {"pool": "refused", "server_names": {"*.site.test": "plain"}, "alpn": "postgresql"},
                    "tls": {"certificates": [certificate]},
                },
                "encrypted": {"bind": "127.0.0.1:0", "tcp": "secure"},
                "names": {
                    "bind": "127.0.0.1:0",
                    "tcp": {"server_names": {"backend.test": "secure-as-is", "*.plain.test": "plain"}},
                },
                "mixed": {
                    "bind": "127.0.0.1:0",
                    "tls": {"certificates": [certificate], "passthrough": {"backend.test": "secure-as-is"}},
                },
                "denied": {"bind": "127.0.0.1:0", "tcp": "plain", "allow": "10.0.0.0/8"},
                "rare": {"bind": "127.0.0.1:0", "tcp": "plain", "rate_limits": "few"},
                "rare-names": {
                    "bind": "127.0.0.1:0",
                    "tls": {"certificates": [certificate], "passthrough": {"backend.test": "plain"}},
                    "rate_limits": "few-names",
                },
                "impatient": {
                    "bind": "127.0.0.1:0",
                    "tcp": {"server_names": {"backend.test": "secure-as-is"}},
                    "timeouts": {"head": "300ms"},
                },
            },
            "rate_limits": {"few": {"connections": "1/1h"}, "few-names": {"connections": "1/1h"}},
            "routes": [{"name": "all", "respond": {"body": "by HTTP"}}],
            "pools": {
                "plain": {"backends": [origin.address]},
                "brief": {"backends": [origin.address], "tunnel_idle": "500ms"},
                "refused": {"backends": [f"127.0.0.1:{refusing}"]},
                "retried": {"backends": [f"127.0.0.1:{refusing}", origin.address], "retry": {"attempts": 2}},
                "secure": {"backends": [secure.address], "tls": {"verify": False}},
                "secure-as-is": {"backends": [secure.address]},
            },
        },
        tmp_path_factory.mktemp("streams"),
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def both(scene: Scene, origin: StreamOrigin, listener: str = "plain") -> tuple[Talk, Talk]:
    """Both ends of a new connection: that of the client and that of the backend."""
    client = scene.connect(listener)
    return client, origin.accept()


@pytest.mark.parametrize("listener", ["plain", "noted"], ids=["usual log", "log with chosen fields"])
def test_a_tcp_server_can_send_first_and_the_connection_has_one_log_line(
    scene: Scene, origin: StreamOrigin, listener: str
) -> None:
    client, backend = both(scene, origin, listener)
    with client, backend:
        backend.send("220 ready\r\n")
        assert client.until(b"\r\n") == b"220 ready\r\n"
        client.send("QUIT\r\n").finish()
        assert backend.rest() == (b"QUIT\r\n", "fin")
        backend.send("221 bye\r\n").finish()
        assert client.rest() == (b"221 bye\r\n", "fin")
    line = scene.logged(listener=listener, bytes_out=20)
    assert (line["pool"], line["backend"], line["attempts"]) == ("plain", origin.address, 1)
    assert (line["method"], line["target"], line["route"], line["status"]) == ("TCP", "-", "-", 101)
    assert (line["ended_by"], line["phase"], line["reason"]) == ("-", "tunnel", "tunnel_closed")
    assert line["bytes_in"] == 6
    assert 0 <= line["connect_ms"] <= line["first_byte_ms"] <= line["total_ms"]


def test_one_line_from_a_server_that_closes_at_once_arrives(scene: Scene, origin: StreamOrigin) -> None:
    """The data and the end may arrive before the balancer has finished opening the connection."""
    for _ in range(20):
        with scene.connect("plain") as client:
            with origin.accept() as backend:
                backend.send("today")
            assert client.rest() == (b"today", "fin")


def test_a_client_can_send_all_its_data_before_the_backend_is_connected(scene: Scene, origin: StreamOrigin) -> None:
    data = Random(1).randbytes(LARGE)
    client = scene.connect("plain")
    thread = threading.Thread(target=lambda: client.send(data).finish())
    thread.start()
    with client, origin.accept() as backend:
        assert backend.rest() == (data, "fin")
        thread.join(8)
        backend.send("done")
        backend.close()
        assert client.rest() == (b"done", "fin")


@pytest.mark.parametrize("speaker", ["client", "backend"])
def test_all_bytes_arrive_at_a_slow_reader(scene: Scene, origin: StreamOrigin, speaker: str) -> None:
    data = Random(2).randbytes(LARGE)
    client, backend = both(scene, origin)
    with client, backend:
        first, last = (client, backend) if speaker == "client" else (backend, client)
        thread = threading.Thread(target=lambda: first.send(data).finish())
        thread.start()
        threading.Event().wait(0.1)
        got, how = last.rest()
        thread.join(8)
        assert (hashlib.sha256(got).digest(), how) == (hashlib.sha256(data).digest(), "fin")


@pytest.mark.parametrize("closer", ["client", "backend"])
def test_a_reset_is_passed_on_as_a_reset(scene: Scene, origin: StreamOrigin, closer: str) -> None:
    client, backend = both(scene, origin)
    with client, backend:
        client.send("ping")
        assert backend.exactly(4) == b"ping"
        speaker, hearer = (client, backend) if closer == "client" else (backend, client)
        speaker.reset()
        assert hearer.rest() == (b"", "reset")
    assert scene.logged(reason=f"reset_by_{closer}")["phase"] == "tunnel"


def test_a_quiet_connection_ends_after_tunnel_idle(scene: Scene, origin: StreamOrigin) -> None:
    client, backend = both(scene, origin, "brief")
    with client, backend:
        assert client.rest()[0] == b""
        assert backend.rest()[0] == b""
    assert scene.logged(listener="brief")["reason"] == "tunnel_idle"


def is_reset(scene: Scene, listener: str) -> bool:
    """Whether a new connection is reset. The reset may arrive so early that even connecting fails."""
    try:
        client = scene.connect(listener)
    except ConnectionResetError:
        return True
    with client:
        return client.rest() == (b"", "reset")


def test_a_client_is_reset_if_no_backend_accepts(scene: Scene) -> None:
    assert is_reset(scene, "refused")
    line = scene.logged(listener="refused")
    assert (line["status"], line["phase"], line["reason"]) == (0, "connect", "connect_failed")
    assert scene.ended("refused", "connect_failed") == 1


def test_another_backend_is_tried_if_one_refuses(scene: Scene, origin: StreamOrigin) -> None:
    for _ in range(2):
        client, backend = both(scene, origin, "retried")
        with client, backend:
            backend.send("hello")
            assert client.exactly(5) == b"hello"
    assert scene.logged(listener="retried", attempts=2)["reason"] == "tunnel_closed"


def test_more_connections_than_allowed_are_reset(scene: Scene, origin: StreamOrigin) -> None:
    client, backend = both(scene, origin, "full")
    with client, backend:
        assert is_reset(scene, "full")
    assert scene.logged(listener="full", reason="connections")["status"] == 0


def test_clients_from_other_networks_are_reset(scene: Scene) -> None:
    assert is_reset(scene, "denied")
    assert scene.logged(listener="denied")["reason"] == "client_denied"


def test_tcp_connections_over_a_rate_limit_are_reset(scene: Scene, origin: StreamOrigin) -> None:
    client, backend = both(scene, origin, "rare")
    with client, backend:
        assert is_reset(scene, "rare")
    assert scene.logged(listener="rare", status=0)["reason"] == "connection_rate"


def test_a_rate_limit_also_applies_to_tls_passthrough_connections(scene: Scene, origin: StreamOrigin) -> None:
    hello = first_message("backend.test")
    with scene.connect("rare-names").send(hello), origin.accept() as backend:
        assert backend.exactly(len(hello)) == hello
        with scene.connect("rare-names") as other:
            assert other.rest()[0] == b""


def first_message(name: str) -> bytes:
    """The first message of a TLS client that connects to the server `name`."""
    sent = ssl.MemoryBIO()
    connection = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name)
    with pytest.raises(ssl.SSLWantReadError):
        connection.do_handshake()
    return sent.read()


def shake(client: Talk, name: str | None) -> Talk:
    """Perform a TLS handshake on a connection."""
    context = ssl.create_default_context(cafile=str(authority().cert_path))
    context.check_hostname = name is not None
    context.set_alpn_protocols(["postgresql"])
    return Talk(context.wrap_socket(client.sock, server_hostname=name))


def test_the_balancer_decrypts_tls_traffic_before_it_reaches_the_backend(scene: Scene, origin: StreamOrigin) -> None:
    with shake(scene.connect("decrypted"), "db.site.test") as client, origin.accept() as backend:
        assert isinstance(client.sock, ssl.SSLSocket)
        assert client.sock.selected_alpn_protocol() == "postgresql"
        client.send("secret")
        assert backend.exactly(6) == b"secret"
        backend.send("answer" * 10_000)
        backend.close()
        assert client.rest() == (b"answer" * 10_000, "fin")


def test_the_balancer_encrypts_plain_traffic_before_it_reaches_the_backend(scene: Scene, secure: StreamOrigin) -> None:
    with scene.connect("encrypted") as client, secure.accept() as backend:
        client.send("secret")
        assert backend.exactly(6) == b"secret"
        backend.send("answer")
        assert client.exactly(6) == b"answer"


def test_the_server_name_chooses_the_pool_without_decryption(
    scene: Scene, origin: StreamOrigin, secure: StreamOrigin
) -> None:
    accepted: list[Talk] = []
    thread = threading.Thread(target=lambda: accepted.append(secure.accept()))
    thread.start()
    with shake(scene.connect("names"), "backend.test") as client:  # the certificate is the backend's
        thread.join(8)
        with accepted[0] as backend:
            backend.send("hello")
            assert client.exactly(5) == b"hello"
    assert scene.logged(listener="names", target="backend.test")["pool"] == "secure-as-is"
    client = scene.connect("names")
    sent = first_message("a.b.plain.test")
    with client:
        client.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for at in range(0, len(sent), 50):  # the name arrives in pieces
            client.send(sent[at : at + 50])
        with origin.accept() as backend:
            assert backend.exactly(len(sent)) == sent


def test_one_port_can_serve_https_and_pass_tls_for_other_server_names_through(
    scene: Scene, secure: StreamOrigin
) -> None:
    accepted: list[Talk] = []
    thread = threading.Thread(target=lambda: accepted.append(secure.accept()))
    thread.start()
    with shake(scene.connect("mixed"), "backend.test") as client:  # the certificate is the backend's
        thread.join(8)
        with accepted[0] as backend:
            client.send("any protocol")
            assert backend.exactly(12) == b"any protocol"
    with shake(scene.connect("mixed"), "site.test") as client:
        client.send(request())
        assert client.response().body == b"by HTTP"
    assert scene.logged(listener="mixed", target="backend.test")["pool"] == "secure-as-is"


def test_clients_without_a_known_server_name_are_refused(scene: Scene) -> None:
    with pytest.raises(ssl.SSLError, match=r"(?i)unrecognized.name"):
        shake(scene.connect("names"), "other.test")
    assert scene.logged(listener="names", target="other.test")["reason"] == "no_route"
    with scene.connect("names") as client:
        client.send("GET / HTTP/1.1\r\n\r\n")
        assert client.rest() == (b"", "reset")
    with scene.connect("impatient") as client:  # it never sends anything
        assert client.rest()[0] == b""
    assert scene.logged(listener="impatient", reason="tls_handshake_timeout")
