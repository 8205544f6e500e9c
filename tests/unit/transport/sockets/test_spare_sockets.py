"""A spare UDP socket is as good as a new one."""

import asyncio
import socket
from contextlib import closing

import pytest

from balancer.transport.sockets.datagrams import SPARES, Poller, Reader, new_socket
from tests.support.network.readable import is_readable

pytest.importorskip("balancer.transport.sockets._datagram_calls")

PATIENCE = 30.0


@pytest.fixture(params=["127.0.0.1", "::1"])
def backend(request):
    try:
        sock = new_socket(request.param)
        sock.bind((request.param, 0))
    except OSError:
        pytest.skip(f"this machine lacks the address {request.param}")
    with sock:
        yield sock


def run(story):
    async def main():
        with closing(Poller()) as poller:
            await asyncio.wait_for(story(poller), PATIENCE)

    asyncio.run(main())


def connected(poller: Poller, backend: socket.socket) -> socket.SocketType:
    sock = poller.socket_for(backend.getsockname()[0])
    poller.add(sock.fileno(), Reader())
    sock.connect(backend.getsockname())
    return sock


def test_each_use_draws_a_port(backend):
    async def story(poller):
        sockets, ports = set(), set()
        for _ in range(20):
            sock = connected(poller, backend)
            sockets.add(sock)
            ports.add(sock.getsockname()[1])
            poller.release(sock, is_reusable=True)
            assert sock.getsockname()[1] == 0
        assert len(sockets) == 1
        assert len(ports) > 10

    run(story)


@pytest.mark.parametrize("rests", [False, True])
@pytest.mark.parametrize("left", [b"second answer", b"", None], ids=["datagram", "empty", "error"])
def test_the_next_user_gets_nothing_of_the_last(backend, left, rests):
    async def story(poller):
        first = connected(poller, backend)
        if left is None:
            backend.connect(backend.getsockname())  # now it refuses all others
            first.send(b"?")
        else:
            backend.sendto(left, first.getsockname())
        assert is_readable(first, PATIENCE)
        poller.release(first, is_reusable=True)
        while rests and first.fileno() >= 0:
            await asyncio.sleep(0)
        second = connected(poller, backend)
        assert first.fileno() < 0
        assert not is_readable(second, 0)
        poller.release(second, is_reusable=False)
        assert second.fileno() < 0

    run(story)


def test_spares_are_few_and_make_room_for_the_other_family(backend):
    async def story(poller):
        sockets = [connected(poller, backend) for _ in range(SPARES + 2)]
        for sock in sockets:
            poller.release(sock, is_reusable=True)
        assert (len(poller), sum(sock.fileno() >= 0 for sock in sockets)) == (0, SPARES)
        if backend.family == socket.AF_INET6:
            with closing(poller.socket_for("127.0.0.1")) as other:
                assert (other.family, sockets[0].fileno()) == (socket.AF_INET, -1)
        poller.close_spares()
        assert {sock.fileno() for sock in sockets} == {-1}

    run(story)
