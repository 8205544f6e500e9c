"""Asks the kernel about a connection: which events the event loop has not reported yet, and how much data is unsent."""

import asyncio
import errno
import fcntl
import select
import socket
import struct
import sys
import termios
from typing import Final

from balancer.transport.sockets.linux import TCP_NOTSENT_LOWAT

# With this value of the option SO_LINGER, closing a connection sends a reset. So the peer notices that the end is not
# normal.
RESET: Final = struct.pack("ii", 1, 0)

_SIOCOUTQNSD: Final = 0x894B  # linux/sockios.h
_FULL: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_poll = select.poll()


def is_local_failure(error: OSError, host: str) -> bool:
    """Whether connecting to `host` failed because this machine has no descriptors, memory or ports left, or forbids it
    (connect(2)). The rights of a Unix socket, whose `host` is "", are the backend's matter.
    """
    if error.errno in (errno.EPERM, errno.EACCES):
        return bool(host)
    if error.errno == errno.EADDRNOTAVAIL:
        return ":" not in host  # with IPv6, the reason may be that this machine has no IPv6 address
    return error.errno in _FULL


def readable(fd: int) -> bool:
    """Whether `fd` has data, an error or the end of the connection that the event loop has not reported yet."""
    _poll.register(fd, select.POLLIN | select.POLLRDHUP)
    try:
        return bool(_poll.poll(0))
    finally:
        _poll.unregister(fd)


def hung_up(fd: int, *, half_close: bool) -> bool:
    """Whether the peer has ended the connection. With `half_close`, a FIN alone does not count as the end."""
    _poll.register(fd, 0 if half_close else select.POLLRDHUP)
    try:
        return bool(_poll.poll(0))  # `poll` always reports POLLHUP and POLLERR, too
    finally:
        _poll.unregister(fd)


def has_error(fd: int) -> bool:
    """Whether the connection has an error, such as a reset, that no read or write has reported yet."""
    _poll.register(fd, 0)
    try:
        return any(events & select.POLLERR for _, events in _poll.poll(0))
    finally:
        _poll.unregister(fd)


def descriptor_of(transport: asyncio.BaseTransport) -> int:
    """Return -1 if the socket is closed. With uvloop's TLS, it is gone one turn before `connection_lost`."""
    sock = transport.get_extra_info("socket")
    return -1 if sock is None else int(sock.fileno())


def unsent(transport: asyncio.Transport) -> int:
    """Return the bytes that the peer has not received yet: those in our buffer, and those in the kernel's buffer.

    The kernel accepts more data only when a large part of its buffer is free. So our buffer may stay unchanged for a
    long time although a slow peer reads. See tcp(7), SIOCOUTQ.
    """
    size = transport.get_write_buffer_size()
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:
        return size
    return size + int.from_bytes(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)


def held_back(transport: asyncio.Transport) -> int:
    """Like `unsent`, but without the bytes that are on their way to a distant peer (SIOCOUTQNSD)."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0 or sock.family == socket.AF_UNIX:
        return unsent(transport)
    in_kernel = int.from_bytes(fcntl.ioctl(sock.fileno(), _SIOCOUTQNSD, bytes(4)), sys.byteorder)
    return transport.get_write_buffer_size() + in_kernel


def limit_unsent(transport: asyncio.Transport, size: int) -> None:
    """Limit the unsent data in the kernel's buffer to `size` bytes (tcp(7), TCP_NOTSENT_LOWAT)."""
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, size)
