"""DNS lookups in threads of their own.

asyncio would use the loop's executor. A renewal would wait there behind the application's jobs, and lose its lease.
"""

import asyncio
import socket
from contextlib import suppress
from functools import partial
from typing import Any

from balancer.client.loop_local import LoopLocal
from balancer.client.threads import start_thread, unpatched

Address = tuple[Any, ...]  # in the form of the socket module
_Lookup = asyncio.Future[dict[Address, int] | Exception]

# Callers share a running lookup, so a silent DNS server costs one thread for each name.
_lookups: LoopLocal[dict[tuple[str, int], _Lookup]] = LoopLocal(dict)


async def resolve(host: str, port: int) -> dict[Address, int]:
    """Return the addresses of a host with their families. Raises OSError, and ValueError for an invalid name."""
    running = _lookups.get()
    lookup = running.get((host, port))
    if lookup is None:
        lookup = asyncio.get_running_loop().create_future()
        start_thread(partial(_look_up, host, port, lookup))
        running[host, port] = lookup
        lookup.add_done_callback(lambda _: running.pop((host, port)))
    result = await asyncio.shield(lookup)
    if isinstance(result, Exception):
        raise result
    return result


def _look_up(host: str, port: int, lookup: _Lookup) -> None:
    result: dict[Address, int] | Exception
    try:
        records = unpatched("socket", "getaddrinfo")(host, port, type=socket.SOCK_STREAM)
        result = {address: family for family, _, _, _, address in records}
    except (OSError, ValueError) as error:
        result = error
    with suppress(RuntimeError):  # the loop has closed, so nobody waits
        lookup.get_loop().call_soon_threadsafe(lookup.set_result, result)
