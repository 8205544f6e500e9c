"""Sends the last data on a client's connection without a protocol object, such as the alert of a failed handshake."""

import asyncio
import socket
from contextlib import suppress

# The client has this many seconds to read the data. If we closed earlier, a client that is still sending could get a
# reset, and lose our data.
LINGER = 1.0
_READ = 64 * 1024


async def send_last(connection: socket.socket, data: bytes) -> None:
    """Send `data` and our FIN, and read what the client still sends. Close the socket afterwards."""
    if not data:
        return
    loop = asyncio.get_running_loop()
    with suppress(OSError):  # the client has closed the connection, or does not accept data
        connection.send(data)
        connection.shutdown(socket.SHUT_WR)
        async with asyncio.timeout(LINGER):
            while await loop.sock_recv(connection, _READ):
                pass
