"""Who is at the other end of a connection."""

import ipaddress
import socket
import struct

_CREDENTIALS = struct.Struct("iII")  # struct ucred of unix(7): pid, uid, gid


def peer_uid(sock: socket.socket) -> int:
    """Return the account at the other end of a Unix socket."""
    _, uid, _ = _CREDENTIALS.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(uid)


def plain_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Return 127.0.0.1 for ::ffff:127.0.0.1, as an IPv4 server sees it."""
    address = ipaddress.ip_address(host)
    return getattr(address, "ipv4_mapped", None) or address
