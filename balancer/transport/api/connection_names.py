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


def address_text(name: object) -> str:
    """Return the name of a socket as HOST:PORT, or "" if it has no IP address."""
    if not isinstance(name, tuple):
        return ""
    host = plain_ip(name[0])
    return f"[{host}]:{name[1]}" if isinstance(host, ipaddress.IPv6Address) else f"{host}:{name[1]}"
