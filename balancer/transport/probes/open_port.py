"""Tests whether a server accepts connections. The connection is closed at once, without data."""

import asyncio
from contextlib import suppress


async def accepts(host: str, port: int, timeout: float, *, path: str = "") -> bool:
    """Whether the server accepts a connection within `timeout` seconds. `path` is that of a Unix socket."""
    try:
        async with asyncio.timeout(timeout):
            _, writer = await (asyncio.open_unix_connection(path) if path else asyncio.open_connection(host, port))
    except OSError:  # includes TimeoutError
        return False
    writer.close()
    with suppress(OSError):
        await writer.wait_closed()
    return True
