"""A queue of clients that have sent their first data and wait for their TLS handshake.

The time in the queue does not count towards the timeout of a client.

A handshake takes more than a millisecond. If thousands of clients connected at the same time, all other work would wait
for seconds. With this queue, the event loop makes only a few handshakes in each turn.
"""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from operator import call
from typing import Final

from balancer.transport.scheduling.turns import Turns
from balancer.transport.sockets.socket_state import readable

HANDSHAKES_PER_TURN: Final = 4
_PEEKED: Final = 16  # bytes, which are enough to recognise a protocol


class TlsHandshakeQueue:
    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self._turns: Turns[Callable[[], bool]] = Turns(loop, call, HANDSHAKES_PER_TURN)

    @property
    def busy(self) -> bool:
        return self._turns.busy

    def enter(self, begin: Callable[[], bool]) -> None:
        """Queue a client that has sent data. `begin` is called in its turn, and must return False."""
        self._turns.enter(begin)

    async def first_bytes(self, connection: socket.socket, seconds: float) -> bytes:
        """Wait until the handshake of a client may begin. Return its first bytes without consuming them, or b"" if the
        client closed the connection.

        Raises TimeoutError if the client sends nothing for `seconds`, and other OSErrors if the connection is broken.
        The timeout is extended once if other clients are in the queue when it expires.
        """
        if not await _data(connection, seconds) and not (self.busy and await _data(connection, seconds)):
            raise TimeoutError
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.enter(partial(_wake, turn))
        await turn
        return connection.recv(_PEEKED, socket.MSG_PEEK)


async def _data(connection: socket.socket, seconds: float) -> bool:
    """Wait for data of a client, or for its end. Return False if there is none after `seconds`."""
    loop = asyncio.get_running_loop()
    arrived: asyncio.Future[None] = loop.create_future()
    descriptor = connection.fileno()
    loop.add_reader(descriptor, _wake, arrived)
    try:
        async with asyncio.timeout(seconds):
            await arrived
    except TimeoutError:
        return readable(descriptor)  # the event loop may be late
    finally:
        loop.remove_reader(descriptor)
    return True


def _wake(waiting: asyncio.Future[None]) -> bool:
    if not waiting.done():
        waiting.set_result(None)
    return False
