"""Answers to authorities: they come before all routes, and only for known tokens."""

import ssl
from contextlib import suppress

import pytest

from balancer.config import model
from balancer.config.model import Match
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.plans.challenges import Challenges, ChallengeTable
from balancer.routing.table import RoutingTable
from balancer.transport.tls.contexts import server_context
from tests.support.network.certificates import issued

PREFIX = b"/.well-known/acme-challenge/"


def head(target: bytes) -> RequestHead:
    raw = b"GET " + target + b" HTTP/1.1\r\nHost: a.com\r\n\r\n"
    return RequestHead(raw=raw, line_end=raw.find(b"\r\n"), method=b"GET", target=target, minor=1, host=b"a.com")


def test_only_known_tokens_are_answered() -> None:
    challenges = Challenges()
    table = ChallengeTable(RoutingTable([(Match(), "route")]), challenges.texts, lambda text: f"answer {text}")
    asked = head(PREFIX + b"token")
    assert table.find(asked, "127.0.0.1") == "route"
    challenges.replace({"token": "text"}, {})
    assert table.find(asked, "127.0.0.1") == "answer text"
    for other in (PREFIX, PREFIX + b"other", PREFIX + b"token/", b"/token"):
        assert table.find(head(other), "127.0.0.1") == "route"
    challenges.replace({}, {})
    assert table.find(asked, "127.0.0.1") == "route"


def test_certificates_for_challenges_are_replaced_in_place() -> None:
    challenges = Challenges()
    contexts, pair = challenges.contexts, issued("a.com")
    challenges.replace({}, {"a.com": (pair.cert + pair.key).decode()})
    assert [*contexts] == ["a.com"]
    challenges.replace({}, {})
    assert not contexts


@pytest.mark.parametrize("piece", [10_000, 100], ids=["whole", "in pieces"])
def test_only_authorities_get_the_certificate_for_a_challenge(piece: int) -> None:
    """Browsers that connect at the same time get the usual certificate."""
    challenges, usual, special = Challenges(), issued("a.com"), issued("a.com", "b.com")
    challenges.replace({}, {"a.com": (special.cert + special.key).decode()})
    files = {"cert": usual.cert, "key": usual.key}
    context = server_context(model.ListenerTls(certificates=(model.Certificate(cert="cert", key="key"),)), files)
    context.expect(challenges.contexts)

    def names(host: str, *protocols: str) -> set[str]:
        client = ssl.create_default_context(cadata=(usual.cert + special.cert).decode())
        client.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
        client.check_hostname = False
        client.set_alpn_protocols(protocols)
        sent, received, incoming = ssl.MemoryBIO(), ssl.MemoryBIO(), ssl.MemoryBIO()
        far = context.wrap_bio(incoming, received, server_side=True)
        near = client.wrap_bio(received, sent, server_hostname=host)
        for _ in range(100):
            with suppress(ssl.SSLWantReadError):
                near.do_handshake()
            incoming.write(sent.read(piece))
            with suppress(ssl.SSLWantReadError):
                far.do_handshake()
            if not sent.pending and near.version() and near.getpeercert():
                break
        assert near.selected_alpn_protocol() == protocols[0]
        return {name for _, name in (near.getpeercert() or {})["subjectAltName"]}

    assert names("a.com", "acme-tls/1") == {"a.com", "b.com"}
    assert names("a.com", "http/1.1") == {"a.com"}
    challenges.replace({}, {})
    assert names("a.com", "http/1.1") == {"a.com"}
