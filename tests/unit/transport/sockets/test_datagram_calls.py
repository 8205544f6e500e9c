"""The extension and its specification receive and send alike."""

import errno
import select
import socket
import sys
from contextlib import ExitStack
from ipaddress import ip_address

import pytest

from balancer.transport.sockets import datagram_calls, datagrams
from tests.support.network.readable import is_readable

EXTENSION = "balancer.transport.sockets._datagram_calls"
PATIENCE = 30.0


@pytest.fixture(params=[datagram_calls.__name__, EXTENSION], ids=["python", "c"])
def calls(request):
    return pytest.importorskip(request.param)


@pytest.fixture
def bound():
    def bind(host: str = "127.0.0.1") -> socket.socket:
        try:
            sock = stack.enter_context(datagrams.new_socket(host))
            sock.bind((host, 0))
        except OSError:
            pytest.skip(f"this machine lacks the address {host}")
        return sock

    with ExitStack() as stack:
        yield bind


def readable(sock: socket.socket) -> socket.socket:
    assert is_readable(sock, PATIENCE)
    return sock


@pytest.mark.parametrize("host", ["127.0.9.10", "127.99.100.205", "::1"])
@pytest.mark.parametrize("asks_for_own", [False, True])
def test_each_client_of_a_burst_gets_its_own_answer(calls, bound, host, asks_for_own):
    server = bound(host)
    if asks_for_own:
        datagrams.ask_for_own_address(server)
    own = ip_address(host).packed if asks_for_own else b""
    sent = {bound(host): bytes([number]) * size for number, size in enumerate((1, 0, 65_507, 2, 1500, 3))}
    for client, datagram in sent.items():
        client.connect(server.getsockname())
        assert calls.send_to(client, datagram, None) == len(datagram)
    received = []
    while len(received) < len(sent):
        received += calls.receive_from(readable(server))
    assert set(received) == {(datagram, client.getsockname(), own) for client, datagram in sent.items()}
    assert calls.receive_from(server) == []
    for datagram, peer, _ in received:
        calls.send_to(server, datagram, peer)
    for client, datagram in sent.items():
        assert calls.receive(readable(client), calls.AT_ONCE) == [datagram]
        assert calls.receive(client, 1) == []


def test_datagrams_over_the_limit_wait_for_the_next_call(calls, bound):
    sock = bound()
    for _ in range(2):
        calls.send_to(sock, b"x", sock.getsockname())
    assert [calls.receive(readable(sock), 1) for _ in range(2)] == [[b"x"], [b"x"]]


def test_only_sockets_with_an_event_are_ready(calls, bound):
    quiet, asked = bound(), bound()
    with select.epoll() as epoll:
        for sock in (quiet, asked):
            epoll.register(sock, select.EPOLLIN)
        assert calls.ready(epoll) == []
        calls.send_to(quiet, b"x", asked.getsockname())
        assert [readable(asked).fileno()] == calls.ready(epoll)


def test_a_closed_socket_cannot_be_disconnected(calls, bound):
    sock = bound()
    sock.close()
    assert not calls.disconnect(sock)


def test_errors_of_the_kernel_are_raised(calls, bound):
    sock, refusing = bound(), bound()
    refusing.connect(refusing.getsockname())  # it keeps its port, but accepts no other sender
    sock.connect(refusing.getsockname())
    with pytest.raises(OSError, match=f"Errno {errno.EMSGSIZE}"):
        calls.send_to(sock, bytes(65_508), None)
    calls.send_to(sock, b"x", None)
    with pytest.raises(ConnectionRefusedError):
        calls.receive(readable(sock), 1)
    sock.close()
    with pytest.raises(OSError, match=f"Errno {errno.EBADF}"):
        calls.receive_from(sock)


def test_the_extension_refuses_wrong_arguments(bound):
    calls, sock = pytest.importorskip(EXTENSION), bound()
    for most in (0, calls.AT_ONCE + 1, None):
        with pytest.raises(ValueError, match="a number from 1"):
            calls.receive(sock, most)
    for peer in ((), "text", (1, 2), ("text", 1), ("127.0.0.1",), ("127.0.0.1", "text")):
        with pytest.raises((TypeError, ValueError)):
            calls.send_to(sock, b"", peer)


def test_python_serves_without_the_extension(monkeypatch):
    monkeypatch.setitem(sys.modules, EXTENSION, None)
    assert datagrams._fastest_calls() is datagram_calls
