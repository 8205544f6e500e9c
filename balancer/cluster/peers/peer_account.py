"""Finds the account at the other end of a TCP connection within this machine. sock_diag(7) has the formats."""

import errno
import os
import socket
import struct
from typing import Any, Final

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_NLMSG_ERROR: Final = 2
_TCP_LISTEN: Final = 10
_ALL: Final = 0xFFFF_FFFF  # all states, and no cookie

_HEADER: Final = struct.Struct("=IHHII")  # nlmsghdr: length, type, flags, sequence number, port
_QUERY: Final = struct.Struct("=BBxxI36sIII")  # inet_diag_req_v2: family, protocol, states, ends, interface, cookie
_ENDS: Final = struct.Struct("!HH16s16s")  # the ports, and then the addresses
_SOCKET: Final = struct.Struct("=xB62xII")  # inet_diag_msg: state, uid, inode
_ERROR: Final = struct.Struct("=i")


def account_at(peer: Any, own: Any) -> int | None:
    """Return the uid that holds the end `peer` of a connection, or None if it was closed. Raises OSError. O(1)."""
    family = socket.AF_INET6 if ":" in peer[0] else socket.AF_INET
    ends = _ENDS.pack(peer[1], own[1], socket.inet_pton(family, peer[0]), socket.inet_pton(family, own[0]))
    query = _QUERY.pack(family, socket.IPPROTO_TCP, _ALL, ends, 0, _ALL, _ALL)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_HEADER.pack(_HEADER.size + len(query), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0) + query)
        answer = kernel.recv(8192)  # the kernel has answered within `send`
    _, kind, *_ = _HEADER.unpack_from(answer)
    if kind == _NLMSG_ERROR:
        code = -_ERROR.unpack_from(answer, _HEADER.size)[0]
        if code == errno.ENOENT:
            return None
        raise OSError(code, os.strerror(code))
    state, uid, inode = _SOCKET.unpack_from(answer, _HEADER.size)
    # A closed socket has the uid 0. Without the connection, the kernel describes a listener at that address.
    return uid if inode and state != _TCP_LISTEN else None
