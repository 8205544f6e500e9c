"""DNS lookups in threads of their own.

asyncio would use the loop's executor. A renewal would wait there behind the application's jobs, and lose its lease.
"""

import asyncio
import encodings.idna  # noqa: F401  # else the first lookup imports it, and a fork meanwhile leaves the import locked
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from balancer.client.loop_local import LoopLocal, at_fork
from balancer.client.threads import start_thread, unpatched

type Address = tuple[Any, ...]  # in the form of the socket module
type _Lookup = asyncio.Future[dict[Address, int] | Exception]

_SETUP_SECONDS = 0.25  # an older lookup waits for a DNS server, and holds no lock

# Callers share a running lookup, so a silent DNS server costs one thread for each name.
_lookups: LoopLocal[dict[tuple[str, int], _Lookup]] = LoopLocal(dict)


class _ForkGate:
    """Delays a fork while a lookup begins. The C library holds locks then, which would block the child's lookups."""

    def __init__(self) -> None:
        self._lock = unpatched("_thread", "allocate_lock")()
        self._deadlines: list[float] = []
        at_fork(before=self._close, after_in_parent=self._lock.release, after_in_child=self._lock.release)

    @contextmanager
    def lookup(self) -> Iterator[None]:
        with self._lock:
            deadline = time.monotonic() + _SETUP_SECONDS
            self._deadlines.append(deadline)
        try:
            yield
        finally:
            self._deadlines.remove(deadline)

    def _close(self) -> None:
        self._lock.acquire()
        while time.monotonic() < max(self._deadlines, default=0.0):
            unpatched("time", "sleep")(0.001)


_fork_gate = _ForkGate()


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
        with _fork_gate.lookup():
            records = unpatched("socket", "getaddrinfo")(host, port, type=socket.SOCK_STREAM)
        result = {address: family for family, _, _, _, address in records}
    except (OSError, ValueError) as error:
        result = error
    with suppress(RuntimeError):  # the loop has closed, so nobody waits
        lookup.get_loop().call_soon_threadsafe(lookup.set_result, result)
