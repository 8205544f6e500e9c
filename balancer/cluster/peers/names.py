"""Connects to a member that is listed by its host name.

A name may have IPv6 and IPv4 addresses, of which a firewall passes one. And after a pod has moved, DNS caches keep its
old address for a while. So all addresses of the name are tried, and last the one at which the member was seen.

Invariant: only a pinned member (hello.py) is dialed where it was seen. The copy of a virtual machine keeps the host
name and the identity of its original. It cannot vote as long as nobody dials it.
"""

import asyncio
import socket
from ipaddress import ip_address
from typing import Any

from balancer.transport.api.first_connection import connected_socket, first_connection

LOOKUP_PATIENCE = 1.0
"""Seconds that DNS may take, if another address is known."""


def is_name(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return True
    return False


async def connect_by_name(host: str, port: int, seen_at: str = "") -> socket.socket:
    """`seen_at` is an IP address, or "". Raises OSError."""
    families: dict[tuple[Any, ...], int] = {}
    try:
        async with asyncio.timeout(LOOKUP_PATIENCE if seen_at else None):
            found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        families = {address: family for family, _, _, _, address in found}
    except OSError:
        if not seen_at:
            raise
    if seen_at and all(address[0] != seen_at for address in families):
        families[seen_at, port] = socket.AF_INET6 if ":" in seen_at else socket.AF_INET
    _, connected = await first_connection(families, lambda address: connected_socket(families[address], address))
    return connected
