"""A leader with a loop that checks nothing. The arguments are the kind of client, the file of steps, and a name."""

import asyncio
import os
import sys
import time
from contextlib import suppress

from balancer.client import Coordination, CoordinationError, blocking

TTL = 3
kind, path, name = sys.argv[1:]
steps = os.open(path, os.O_WRONLY | os.O_APPEND)


def step(token: int) -> None:
    os.write(steps, f"{token} {name} {time.monotonic()}\n".encode())


def lead_blocking() -> None:
    client = blocking.Coordination()
    while True:
        with suppress(CoordinationError), client.election("leader", ttl=TTL) as leadership:
            while True:
                with suppress(Exception):
                    step(leadership.token)
                    time.sleep(0.01)


async def lead_with_asyncio() -> None:
    client = Coordination()
    while True:
        with suppress(CoordinationError):
            async with client.election("leader", ttl=TTL) as leadership:
                while True:
                    with suppress(Exception):
                        step(leadership.token)
                        await asyncio.sleep(0.01)


if kind == "blocking":
    lead_blocking()
else:
    asyncio.run(lead_with_asyncio())
