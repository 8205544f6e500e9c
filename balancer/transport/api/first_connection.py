"""Connects to whichever address of a server answers first (RFC 8305).

If an address fails, the next one is tried. If it does not answer within STAGGER, the next one is tried as well.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from balancer.transport.api.http_client import STAGGER


async def first_connection[Address](
    addresses: Iterable[Address],
    connect: Callable[[Address], Coroutine[Any, Any, socket.socket]],
    failed: Callable[[Address], None] = lambda _: None,
) -> tuple[Address, socket.socket]:
    """Return the first socket that connects, and its address. Raises OSError if all attempts fail."""
    waiting = deque(addresses)
    attempts: dict[asyncio.Task[socket.socket], Address] = {}
    error = OSError("the name has no address")
    try:
        while waiting or attempts:
            if waiting:
                address = waiting.popleft()
                attempts[asyncio.create_task(connect(address))] = address
            done, _ = await asyncio.wait(
                attempts, timeout=STAGGER if waiting else None, return_when=asyncio.FIRST_COMPLETED
            )
            for task in done:
                address = attempts.pop(task)
                try:
                    return address, task.result()
                except OSError as failure:
                    error = failure
                    failed(address)
        raise error
    finally:
        for task, address in attempts.items():
            task.cancel()
            failed(address)
        for late in await asyncio.gather(*attempts, return_exceptions=True):
            if isinstance(late, socket.socket):
                late.close()


async def connected_socket(family: int, address: tuple[Any, ...] | str) -> socket.socket:
    made = socket.socket(family, socket.SOCK_STREAM)
    try:
        made.setblocking(False)
        if family in (socket.AF_INET, socket.AF_INET6):
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(made, address)
    except BaseException:
        made.close()
        raise
    return made
