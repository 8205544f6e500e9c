"""An end waits behind the data for a slow reader, but not for ever."""

import pytest

from tests.support.daemons.scripted import request
from tests.support.virtual.backends import HOLD, Backend
from tests.support.virtual.daemon import VirtualDaemon

FLUSH = 30
MESSAGE = b"x" * 170_000  # more than a socket takes, and less than pauses the sender


@pytest.fixture
def backend(virtual: VirtualDaemon) -> Backend:
    virtual.start("pools: {app: {backends: [10.0.0.1:80]}}")
    [backend] = virtual.backends()
    backend.reply = HOLD
    return backend


@pytest.mark.parametrize(("pause", "waits"), [(FLUSH - 1, True), (FLUSH + 2, False)])
def test_the_last_data_of_a_tunnel_waits_for_the_backend(
    virtual: VirtualDaemon, backend: Backend, pause: int, waits: bool
) -> None:
    client = virtual.connect().send(request("/", "Connection: upgrade", "Upgrade: websocket"))
    served = backend.take().send("HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert client.head().status == 101
    client.send(MESSAGE).reset()
    virtual.advance(pause)
    data, how = served.rest()
    assert (data == MESSAGE and how == "fin") == waits


def test_a_slow_client_gets_the_part_of_a_response_before_the_reset(virtual: VirtualDaemon, backend: Backend) -> None:
    client = virtual.connect().send(request("/"))
    backend.take().send(b"HTTP/1.1 200 OK\r\nContent-Length: 999999\r\n\r\n" + MESSAGE).reset()
    virtual.advance(10)
    assert client.head().status == 200
    assert client.rest() == (MESSAGE, "reset")
