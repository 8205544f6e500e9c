"""Names for a local connection, on which its two ends agree. With a relay between them, they get different names."""

import ipaddress
import os
import socket
import struct
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # commands do not import asyncio
    from asyncio import BaseTransport

_CREDENTIALS = struct.Struct("iII")  # struct ucred of unix(7): pid, uid, gid


def name_at_client(sock: socket.socket, peer: Any) -> str:
    if sock.family == socket.AF_UNIX:
        return f"uid {os.geteuid()}"
    return _of_addresses(sock.getsockname(), peer)


def name_at_server(transport: BaseTransport) -> str:
    """Return "" if the client has left."""
    client, server = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
    if isinstance(client, tuple) and isinstance(server, tuple):
        return _of_addresses(client, server)
    sock = transport.get_extra_info("socket")
    return f"uid {peer_uid(sock)}" if sock is not None and sock.family == socket.AF_UNIX else ""


def peer_uid(sock: socket.socket) -> int:
    """Return the account at the other end of a Unix socket."""
    _, uid, _ = _CREDENTIALS.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(uid)


def plain_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Return 127.0.0.1 for ::ffff:127.0.0.1, as an IPv4 server sees it."""
    address = ipaddress.ip_address(host)
    return getattr(address, "ipv4_mapped", None) or address


def _of_addresses(*ends: Any) -> str:
    return " to ".join(f"{plain_ip(host)} port {port}" for host, port, *_ in ends)
