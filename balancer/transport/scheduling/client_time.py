"""Limits how long a server waits for data of a client.

When the time is over, the data may already have arrived: timers run before the event loop reads, and a busy event loop
reads late. So the two functions in this module look for unread data before they give up.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

from balancer.transport.sockets.socket_state import readable

UNLIMITED: Final = 86400.0  # seconds; passed to the event loop as its TLS timeout, so that only our own limit applies


async def received_within[T](seconds: float, receive: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `receive()`, which reads from a non-blocking socket.

    After `seconds`, the call is cancelled and repeated once. The second call does not wait: it uses only data that has
    already arrived. Raises TimeoutError if this data is not enough.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await receive()
    async with asyncio.timeout(0):  # cancels `receive` as soon as it would wait
        return await receive()


@asynccontextmanager
async def answering_within(fileno: Callable[[], int], seconds: float, busy: Callable[[], bool]) -> AsyncIterator[None]:
    """Cancel the code inside of the `async with` after `seconds`, and raise TimeoutError.

    The timeout is extended once by `seconds` if the delay may be our fault. That is the case if the server is `busy`,
    or if the socket `fileno()` has data that we have not read and answered yet.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def over() -> None:
        nonlocal timer
        if busy() or (fileno() >= 0 and readable(fileno())):
            timer = loop.call_later(seconds, end)
        else:
            end()

    def end() -> None:
        limit.reschedule(loop.time())

    async with asyncio.timeout(None) as limit:
        timer = loop.call_later(seconds, over)
        try:
            yield
        finally:
            timer.cancel()
