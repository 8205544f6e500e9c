"""Which sessions a listener's context resumes, by handshakes in memory."""

import _ssl
import functools
import ssl
from contextlib import suppress

import pytest

from balancer.config import model
from balancer.transport.tls import session_tickets
from balancer.transport.tls.contexts import server_context
from balancer.transport.tls.session_tickets import TicketSecret
from tests.support.network.certificates import authority, issued

VERSIONS = (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
reachable = pytest.mark.skipif(not hasattr(_ssl, "__file__"), reason="this Python has an OpenSSL of its own")
TURNS = 5  # how often each side continues its handshake; three times are enough


class Process:
    """The TLS context of a worker. Workers with the same `secret` and `purpose` share their sessions."""

    def __init__(self, secret: bytes, purpose: bytes = b"web") -> None:
        pair = issued("a.test")
        tls = model.ListenerTls(certificates=(model.Certificate(cert="cert", key="key"),))
        self.secret = TicketSecret()
        self.secret.replace(secret)
        files = {"cert": pair.cert, "key": pair.key}
        self.context = server_context(tls, files, tickets=self.secret, purpose=purpose)


class Client:
    """A client that keeps the session of its last connection."""

    def __init__(self, version: ssl.TLSVersion) -> None:
        self._context = ssl.create_default_context(cadata=authority().cert.decode())
        self._context.minimum_version = self._context.maximum_version = version
        self._session: ssl.SSLSession | None = None

    def resumes_at(self, server: Process) -> bool:
        """Connect, and return whether the session was resumed."""
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        here = self._context.wrap_bio(to_client, to_server, server_hostname="a.test", session=self._session)
        there = server.context.wrap_bio(to_server, to_client, server_side=True)
        sides = [[here.do_handshake, here.read], [there.do_handshake, functools.partial(there.write, b"x")]]
        for _ in range(TURNS):
            for steps in sides:
                with suppress(ssl.SSLWantReadError):
                    while steps:
                        steps[0]()
                        del steps[0]
        assert sides == [[], []], "the handshake did not end"
        self._session = here.session
        return bool(here.session_reused)


@pytest.fixture(params=VERSIONS, ids=lambda version: version.name)
def client(request: pytest.FixtureRequest) -> Client:
    return Client(request.param)


@reachable
def test_workers_with_the_same_secret_resume_each_others_sessions(client: Client) -> None:
    one, other = Process(b"secret"), Process(b"secret")
    assert [client.resumes_at(server) for server in (one, other, one, other)] == [False, True, True, True]


def test_a_session_is_not_resumed_at_a_listener_with_other_certificate_rules(client: Client) -> None:
    """Otherwise, a client could skip the check of its certificate."""
    open_to_all, asking = Process(b"secret", b"open"), Process(b"secret", b"asks for certificates")
    assert [client.resumes_at(server) for server in (open_to_all, asking, open_to_all)] == [False, False, False]


@reachable
def test_a_new_secret_ends_the_sessions_of_the_old_secret(client: Client) -> None:
    server = Process(b"old")
    assert [client.resumes_at(server) for _ in range(2)] == [False, True]
    server.secret.replace(b"new")
    assert [client.resumes_at(each) for each in (server, server, Process(b"new"))] == [False, True, True]


def test_a_worker_without_the_secret_uses_its_own_keys(client: Client) -> None:
    one, other = Process(b""), Process(b"")
    assert [client.resumes_at(server) for server in (one, other, other)] == [False, False, True]


def test_without_access_to_openssl_each_worker_has_its_own_keys(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session_tickets, "_openssl", lambda: None)
    one, other = Process(b"secret"), Process(b"secret")
    assert [client.resumes_at(server) for server in (one, other, other)] == [False, False, True]
