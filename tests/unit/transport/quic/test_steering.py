"""Connections stay at their sockets in a group of two banks."""

import socket
from contextlib import ExitStack

import pytest

from balancer.transport.quic.steering import steer
from tests.support.clients.http3_client import Http3Client
from tests.support.network.quic_site import QuicSite, needs_http3


@needs_http3
@pytest.mark.parametrize("retry_above", [0, 64])
def test_connections_survive_another_bank_and_another_port(retry_above: int) -> None:
    with ExitStack() as stack:
        sites: list[QuicSite] = []
        for index in range(4):
            member = socket.socket(type=socket.SOCK_DGRAM)
            member.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            member.bind(("127.0.65.1", sites[0].port if sites else 0))  # an address that no other test shares
            sites.append(stack.enter_context(QuicSite(member, index, retry_above=retry_above)))

        def pump() -> None:
            for site in sites:
                site.pump()

        clients = []
        for first, count in ((0, 5), (2, 3)):
            steer(member, first, 2)
            for _ in range(count):
                clients.append(stack.enter_context(Http3Client(sites[0].port, host="127.0.65.1", pump=pump)))
        for client in clients:
            assert client.request("/1").complete
            client.rebind()
            client.quic.change_connection_id()
            assert client.request("/1").complete
        accepted = [site.server.counters().accepted for site in sites]
        assert (sum(accepted[:2]), sum(accepted[2:])) == (5, 3)


def test_an_index_has_one_byte() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as member, pytest.raises(ValueError, match="0 to 255"):
        steer(member, 200, 100)
