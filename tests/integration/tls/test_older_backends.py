"""Backends with older TLS: the defaults refuse them without blaming them, and name the key that allows them."""

import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress

import pytest
from OpenSSL import SSL

from tests.integration.tls.test_tls import server_side
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, ok
from tests.support.network.certificates import authority, issued
from tests.support.network.readable import is_readable


def with_ciphers(ciphers: str) -> Origin:
    context = server_side("127.0.0.1")
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(ciphers)
    return Origin(tls=context)


def end_abruptly(talk: Talk, _: Message) -> None:
    talk.send("HTTP/1.1 200 OK\r\n\r\nall")
    talk.sock.shutdown(socket.SHUT_RDWR)  # no close_notify


def renegotiate(sock: socket.socket, context: SSL.Context) -> None:
    """Answer one request after a second handshake. Python's `ssl` cannot begin one."""
    connection = SSL.Connection(context, sock)
    connection.set_accept_state()
    with sock, suppress(SSL.Error):
        connection.recv(65536)
        connection.renegotiate()
        connection.do_handshake()
        sock.setblocking(False)
        while connection.renegotiate_pending() and is_readable(sock, PATIENCE):
            with suppress(SSL.WantReadError):
                connection.recv(1)
        connection.sendall(ok(b"again", "Connection: close"))
        connection.shutdown()


@pytest.fixture(scope="module")
def renegotiating() -> Iterator[int]:
    pair, context = issued("127.0.0.1"), SSL.Context(SSL.TLS_SERVER_METHOD)
    context.set_max_proto_version(SSL.TLS1_2_VERSION)
    context.use_certificate_chain_file(str(pair.cert_path))
    context.use_privatekey_file(str(pair.key_path))
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            with suppress(OSError):
                while True:
                    renegotiate(listener.accept()[0], context)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield listener.getsockname()[1]
        listener.shutdown(socket.SHUT_RDWR)
        thread.join(PATIENCE)


@pytest.fixture(scope="module")
def scene(renegotiating: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    cbc, anonymous = with_ciphers("ECDHE+AES+SHA256:!AESGCM"), with_ciphers("aNULL+ECDH:@SECLEVEL=0")

    abrupt = Origin(tls=server_side("127.0.0.1"))
    abrupt.on("/abrupt/x", end_abruptly)

    def pool(port: int, **tls: object) -> dict[str, object]:
        return {"backends": [f"127.0.0.1:{port}"], "tls": {"ca": str(authority().cert_path), **tls}}

    pools = {
        "cbc": pool(cbc.port),
        "cbc-unverified": {**pool(cbc.port), "tls": {"verify": False}},
        "cbc-allowed": pool(cbc.port, ciphers="DEFAULT"),
        "anonymous": pool(anonymous.port, ciphers="ALL:@SECLEVEL=0"),
        "abrupt": pool(abrupt.port, require_close_notify=False),
        "again": pool(renegotiating),
        "again-allowed": pool(renegotiating, renegotiation=True),
    }
    routes = [{"name": name, "match": {"path_prefix": f"/{name}/"}, "pool": name} for name in pools]
    config = {"listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes, "pools": pools}
    scene = Scene(config, tmp_path_factory.mktemp("older"))
    yield scene
    scene.close()
    for origin in (cbc, anonymous, abrupt):
        origin.close()


@pytest.mark.parametrize(
    ("pool", "status", "reason"),
    [
        ("cbc", 502, "tls_refused"),
        ("cbc-unverified", 502, "tls_refused"),
        ("cbc-allowed", 200, "ok"),
        ("anonymous", 502, "tls_refused"),
        ("abrupt", 200, "ok"),
        ("again", 502, "tls_renegotiation"),
        ("again-allowed", 200, "ok"),
    ],
)
def test_only_a_key_of_the_pool_allows_older_tls(scene: Scene, pool: str, status: int, reason: str) -> None:
    assert scene.ask("web", f"/{pool}/x").status == status
    assert scene.logged(target=f"/{pool}/x")["reason"] == reason
