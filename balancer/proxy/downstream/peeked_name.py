"""Reads the server name of a TLS client without consuming any bytes. The handshake is still possible afterwards."""

import asyncio
import socket

from balancer.backoff import Backoff
from balancer.errors import ProtocolError
from balancer.transport.tls.client_hello import HELLO_BYTES, ClientHelloReader

# If a ClientHello is incomplete, check again after this many seconds. The rest usually arrives within a millisecond.
# Later pauses get longer, because each check copies all data that has arrived.
FIRST_PAUSE = 0.001
LONGEST_PAUSE = 0.25


async def peeked_name(connection: socket.socket) -> str:
    """Return the server name when the whole ClientHello has arrived, or "" if there is no name or no valid ClientHello.
    Raises OSError. The caller limits the time.
    """
    reader = ClientHelloReader()
    seen = 0
    backoff = Backoff(FIRST_PAUSE, LONGEST_PAUSE)
    while True:
        data = connection.recv(HELLO_BYTES, socket.MSG_PEEK)
        if not data:
            return ""
        try:
            name = reader.feed(data[seen:])
        except ProtocolError:
            return ""
        if name is not None:
            return name
        seen = len(data)
        await asyncio.sleep(backoff.next_pause())
