"""An end waits behind the data for a slow reader, but not for ever."""

import asyncio

import pytest

from balancer.daemon.workers.shutdown import finish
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


@pytest.mark.parametrize("removed", [False, True])
@pytest.mark.parametrize("reads", [False, True])
def test_a_stop_waits_for_the_last_data_of_a_tunnel_until_tunnel_grace(
    virtual: VirtualDaemon, backend: Backend, reads: bool, removed: bool
) -> None:
    client = virtual.connect().send(request("/", "Connection: upgrade", "Upgrade: websocket"))
    served = backend.take().send("HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert client.head().status == 101
    client.send(MESSAGE).reset()
    if removed:
        virtual.reload("pools: {app: {backends: [10.0.0.2:80]}}")
    virtual.advance(5)

    async def stop() -> asyncio.Task[None]:
        return asyncio.create_task(finish(virtual.components.workers, 1, 10))

    stopping = virtual.run(stop())
    virtual.advance(5)
    assert not stopping.done()
    if reads:
        assert served.rest() == (MESSAGE, "fin")
        virtual.until(stopping.done, within=1)
    else:
        virtual.until(stopping.done, within=6)
        assert served.rest()[0] != MESSAGE


def test_a_slow_client_gets_the_part_of_a_response_before_the_reset(virtual: VirtualDaemon, backend: Backend) -> None:
    client = virtual.connect().send(request("/"))
    backend.take().send(b"HTTP/1.1 200 OK\r\nContent-Length: 999999\r\n\r\n" + MESSAGE).reset()
    virtual.advance(10)
    assert client.head().status == 200
    assert client.rest() == (MESSAGE, "reset")
