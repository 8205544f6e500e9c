"""UDP sockets that share one port, each at a fixed index, and what processes can learn about them without messages.

The index is the place in the order of `bind`. Closing a socket would move another one, so a group only grows, and
closes as a whole. systemd passes bare descriptors in any order, while old workers still read some of them. So each
socket itself carries two facts:

- its index, as the time of SO_LINGER, which means nothing for UDP;
- whether it has a reader, as a POSIX lock. The lock ends when its process closes the socket, or dies.
"""

import os
import socket
import struct
from typing import Final

from balancer.config.model import Bind
from balancer.transport.sockets.listening import bind_sockets

_LINGER: Final = struct.Struct("ii")


def extend(group: list[socket.socket], bind: Bind, size: int, *, exclusive: bool) -> None:
    """Open sockets until `group` has `size`, and at least two: the kernel has no groups of one. Raises BindError."""
    missing = max(size, 2) - len(group)
    # `ahead`, because the TCP socket of this address has decided whether the machine must have it.
    for sock in bind_sockets(bind, missing, exclusive=exclusive, ahead=True) if missing > 0 else ():
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER.pack(1, len(group)))
        group.append(sock)


def index_of(sock: socket.socket) -> int:
    """Return -1 if the UDP socket belongs to no group."""
    is_set, index = _LINGER.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER.size))
    return int(index) if is_set else -1


def claim(sock: socket.socket) -> None:
    """Make this process the reader. Raises OSError if the socket has another one."""
    os.lockf(sock.fileno(), os.F_TLOCK, 0)


def has_reader(sock: socket.socket) -> bool:
    """Whether another process has claimed the socket."""
    try:
        os.lockf(sock.fileno(), os.F_TEST, 0)
    except PermissionError, BlockingIOError:
        return True
    return False
