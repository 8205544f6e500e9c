"""The socket layer answers a ClientHello as Python's `ssl` does."""

import io
import ssl
from contextlib import suppress

import pytest

from balancer.proxy.downstream.handshake_failures import explained
from balancer.transport.sockets.layer.extension import TLS_MISSING
from balancer.transport.tls.listener_context import HandshakeError
from tests.support.network.wire_peer import NAME, own_context, peer_context
from tests.support.running.tiers import others_in_ci

if TLS_MISSING:
    pytest.skip(TLS_MISSING, allow_module_level=True)

from balancer.transport.sockets.layer.handshake import Handshake


def result(step, context: ssl.SSLContext, hello: bytes) -> object:
    sent = io.BytesIO()
    try:
        step(Handshake(context, server_side=True), sent, hello)
    except HandshakeError as error:
        return explained(error.cause), sent.getvalue()[:1]
    return sent.getvalue()[:1]  # the type of the first record


@pytest.mark.parametrize("version", others_in_ci(["1.2", "1.3"]))
def test_both_ways_agree_about_a_damaged_hello(version):
    client = Handshake(peer_context(version, server_side=False), server_side=False, name=NAME)
    with suppress(ssl.SSLWantReadError):
        client.tls.do_handshake()
    hello, context = client.outgoing.read(), own_context(server_side=True)
    for at in range(min(len(hello), 300)):
        damaged = hello[:at] + bytes([hello[at] ^ 3]) + hello[at + 1 :]
        assert result(Handshake.answer_hello, context, damaged) == result(Handshake.advance, context, damaged)
