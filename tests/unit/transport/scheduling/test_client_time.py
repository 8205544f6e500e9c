"""A client is late only if it has sent no data that the event loop has not read yet."""

import asyncio
import socket
import time
from collections.abc import Iterator

import pytest

from balancer.transport.scheduling.client_time import answering_within, received_within


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    ours, clients = socket.socketpair()
    ours.setblocking(False)
    with ours, clients:
        yield ours, clients


@pytest.mark.parametrize("sent", [b"", b"data"])
def test_data_that_arrived_while_the_event_loop_was_late_is_received(
    pair: tuple[socket.socket, socket.socket], sent: bytes
) -> None:
    ours, clients = pair

    async def receive() -> bytes:
        while True:
            try:
                return ours.recv(100)
            except BlockingIOError:
                await asyncio.sleep(20)

    async def story() -> bytes:
        waiting = asyncio.ensure_future(received_within(0.01, receive))
        await asyncio.sleep(0)
        clients.sendall(sent)
        time.sleep(0.02)
        return await waiting

    if sent:
        assert asyncio.run(story()) == sent
    else:
        with pytest.raises(TimeoutError):
            asyncio.run(story())


@pytest.mark.parametrize(("sent", "busy", "periods"), [(b"", False, 1), (b"data", False, 2), (b"", True, 2)])
def test_the_timeout_of_a_client_is_extended_once_if_the_server_is_late_or_busy(
    pair: tuple[socket.socket, socket.socket], sent: bytes, busy: bool, periods: int
) -> None:
    ours, clients = pair
    clients.sendall(sent)

    async def story() -> float:
        began = time.monotonic()
        with pytest.raises(TimeoutError):
            async with answering_within(ours.fileno, 0.05, lambda: busy):
                await asyncio.sleep(20)
        return time.monotonic() - began

    assert asyncio.run(story()) >= 0.05 * periods
