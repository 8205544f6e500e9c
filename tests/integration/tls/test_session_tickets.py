"""Clients can resume their TLS sessions at every worker."""

import _ssl
import os
import signal
import socket
import ssl
from collections.abc import Iterator

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE
from tests.support.daemons.upgrades import upgrade
from tests.support.network.certificates import authority, issued

NAME = "a.test"
CONNECTIONS = 12  # each goes to one of two workers, so that all reach the same one in one of 2,000 runs
pytestmark = pytest.mark.skipif(not hasattr(_ssl, "__file__"), reason="this Python has an OpenSSL of its own")


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    pair = issued(NAME)
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    configuration = {
        "workers": 2,
        "listeners": {
            "open": {"bind": "127.0.0.1:0", "tls": tls},
            "asking": {"bind": "127.0.0.1:0", "tls": {**tls, "client_ca": str(authority("clients").cert_path)}},
        },
        "routes": [{"name": "all", "respond": {"body": "hello"}}],
    }
    with Daemon(configuration, tmp_path_factory.mktemp("tickets")) as daemon:
        yield daemon


class Client:
    """A client that keeps the session of its last connection."""

    def __init__(self, version: ssl.TLSVersion) -> None:
        self._context = ssl.create_default_context(cadata=authority().cert.decode())
        self._context.minimum_version = self._context.maximum_version = version
        self._session: ssl.SSLSession | None = None

    def resumes_at(self, address: tuple[str, int]) -> bool:
        """Send a request on a new connection, and return whether the session was resumed."""
        with (
            socket.create_connection(address, PATIENCE) as plain,
            self._context.wrap_socket(plain, server_hostname=NAME, session=self._session) as secured,
        ):
            secured.sendall(f"GET / HTTP/1.1\r\nHost: {NAME}\r\n\r\n".encode())
            if not secured.recv(65536).startswith(b"HTTP/1.1 200 "):
                raise ConnectionResetError("the balancer closed the connection")
            self._session = secured.session
            return bool(secured.session_reused)


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=lambda version: version.name)
def client(request: pytest.FixtureRequest) -> Client:
    return Client(request.param)


def test_a_session_is_resumed_at_any_worker(daemon: Daemon, client: Client) -> None:
    address = daemon.address("open")
    assert [client.resumes_at(address) for _ in range(CONNECTIONS)] == [False] + [True] * (CONNECTIONS - 1)


@pytest.mark.ci
def test_a_session_is_resumed_at_workers_that_replace_dead_ones(daemon: Daemon, client: Client) -> None:
    address = daemon.address("open")
    client.resumes_at(address)
    killed = set(daemon.workers().values())
    for pid in killed:
        os.kill(pid, signal.SIGKILL)
    assert wait_until(lambda: killed.isdisjoint(daemon.workers().values()), PATIENCE)
    assert client.resumes_at(address)


@pytest.mark.ci
def test_a_session_is_resumed_after_an_upgrade(daemon: Daemon, client: Client) -> None:
    client.resumes_at(daemon.address("open"))
    assert upgrade(daemon)[0] == 200
    assert client.resumes_at(daemon.address("open"))


def test_a_resumed_session_cannot_bypass_a_required_client_certificate(daemon: Daemon, client: Client) -> None:
    assert not client.resumes_at(daemon.address("open"))
    with pytest.raises(OSError):
        client.resumes_at(daemon.address("asking"))
