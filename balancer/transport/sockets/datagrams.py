"""UDP sockets, without the event loop's transports, which hide the address that a client asked and queue datagrams."""

import asyncio
import select
import socket
import struct
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final

from balancer.clock import monotonic
from balancer.transport.sockets import datagram_calls
from balancer.transport.sockets.datagram_calls import IP_PKTINFO, Ancillary, Peer


def _fastest_calls() -> Any:
    try:
        return import_module("balancer.transport.sockets._datagram_calls")
    except ImportError:
        return datagram_calls


_CALLS: Final = _fastest_calls()
AT_ONCE: Final[int] = _CALLS.AT_ONCE
receive: Final[Callable[[socket.SocketType, int], list[bytes]]] = _CALLS.receive
receive_from: Final[Callable[[socket.SocketType], list[tuple[bytes, Peer, bytes]]]] = _CALLS.receive_from
send_to: Final[Callable[[socket.SocketType, bytes, Peer | None], int]] = _CALLS.send_to
_ready: Final[Callable[[select.epoll], list[int]]] = _CALLS.ready
_disconnect: Final[Callable[[socket.SocketType], bool]] = _CALLS.disconnect

WILDCARDS: Final = ("0.0.0.0", "::")
# Bytes for each direction of a socket. Linux's default of 208 KiB is too small for bursts. Only waiting datagrams take
# memory, and `net.ipv4.udp_mem` limits their sum.
BUFFER_BYTES: Final = 4 * 1024 * 1024
DATAGRAM_MAX: Final = datagram_calls.DATAGRAM_MAX
BATCH: Final = 64  # datagrams of one socket in one turn of the event loop, so that other clients are still served
SPARES: Final = BATCH  # idle sockets of a `Poller`; enough for the queries of one turn
DATAGRAMS_PER_TURN: Final = 256  # of all sockets in a `Poller`
TURN_SECONDS: Final = 0.01  # a turn ends early after this time, because backends that refuse make datagrams costly
_IPV4: Final = int(socket.AF_INET)
_IPV6: Final = int(socket.AF_INET6)
_NONBLOCKING_UDP: Final = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK

# From asm-generic/socket.h and linux/sock_diag.h; the socket module has no names for them.
_SO_SNDBUFFORCE: Final = 32
_SO_RCVBUFFORCE: Final = 33
_SO_MEMINFO: Final = 55
_MEMINFO: Final = struct.Struct("32xI")  # SK_MEMINFO_DROPS is its ninth number


def enlarge_buffers(sock: socket.SocketType) -> None:
    """Only root can get buffers above the limits `net.core.rmem_max` and `wmem_max`."""
    for forced, limited in ((_SO_RCVBUFFORCE, socket.SO_RCVBUF), (_SO_SNDBUFFORCE, socket.SO_SNDBUF)):
        try:
            sock.setsockopt(socket.SOL_SOCKET, forced, BUFFER_BYTES)
        except PermissionError:
            sock.setsockopt(socket.SOL_SOCKET, limited, BUFFER_BYTES)


def prepare_listening(sock: socket.socket, *, is_wildcard: bool) -> None:
    """Call this before `bind`."""
    enlarge_buffers(sock)
    if is_wildcard:
        ask_for_own_address(sock)


def ask_for_own_address(sock: socket.socket) -> None:
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)


def sent_from(own: bytes) -> Ancillary:
    """Return the data for `sendmsg` that sets this source address. Routing still chooses the interface."""
    if len(own) == 4:
        return [(socket.IPPROTO_IP, IP_PKTINFO, bytes(4) + own + bytes(4))]
    return [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, own + bytes(4))] if own else []


def kernel_drops(sock: socket.SocketType) -> int:
    """Return how many datagrams for this socket the kernel has dropped, modulo 2**32."""
    return int(_MEMINFO.unpack(sock.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size))[0])


def new_socket(host: str) -> socket.socket:
    return socket.socket(_IPV6 if ":" in host else _IPV4, _NONBLOCKING_UDP)


def _is_empty(sock: socket.SocketType) -> bool:
    try:
        return not receive(sock, 1)
    except OSError:
        return False


def peer_of(host: str, port: int) -> Peer:
    """Return the argument of `connect`, which would ignore a zone in `host`. Raises OSError for an unknown zone."""
    if "%" not in host:
        return host, port
    return socket.getaddrinfo(host, port, socket.AF_INET6, socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST)[0][4]


class Reader:
    def read(self, most: int, now: float) -> None:
        """Read up to `most` datagrams, or an error."""
        raise NotImplementedError


class Poller:
    """Watches connected sockets. uvloop's `add_reader` would silently stop watching a socket after an ICMP error.

    Opening, registering and closing a socket is costly, so a few stay registered as spares. A spare is as good as a new
    socket: it has no port, no datagram and no error. Its next query gets a new random port.
    """

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._readers: dict[int, Reader] = {}
        self._spares: dict[int, socket.SocketType] = {}  # by descriptor, oldest first
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._epoll.fileno(), self._run)

    def __len__(self) -> int:
        return len(self._readers)

    def socket_for(self, host: str) -> socket.SocketType:
        """Return an unconnected socket, which the caller must `add` at once. Raises OSError."""
        family = _IPV6 if ":" in host else _IPV4
        for descriptor, spare in self._spares.items():
            if spare.family == family and _is_empty(spare):
                return spare
            self._close_spare(descriptor)  # so spares take no descriptor that a reader needs
            break
        return socket.SocketType(family, _NONBLOCKING_UDP)  # `socket.socket` runs Python code to open and close

    def add(self, descriptor: int, reader: Reader) -> None:
        if descriptor in self._spares:
            del self._spares[descriptor]
        else:
            self._epoll.register(descriptor, select.EPOLLIN)
        self._readers[descriptor] = reader

    def release(self, sock: socket.SocketType, *, is_reusable: bool) -> None:
        """Close a socket, or keep it as a spare. It is reusable if no answer is due, and no other process has it."""
        descriptor = sock.fileno()
        del self._readers[descriptor]
        if is_reusable and len(self._spares) < SPARES and _disconnect(sock):
            self._spares[descriptor] = sock
        else:
            self._epoll.unregister(descriptor)
            sock.close()

    def close_spares(self) -> None:
        for descriptor in list(self._spares):
            self._close_spare(descriptor)

    def _close_spare(self, descriptor: int) -> None:
        self._epoll.unregister(descriptor)
        self._spares.pop(descriptor).close()

    def close(self) -> None:
        self.close_spares()
        self._loop.remove_reader(self._epoll.fileno())
        self._epoll.close()

    def _run(self) -> None:
        ready = _ready(self._epoll)
        now, most = monotonic(), min(DATAGRAMS_PER_TURN // (len(ready) or 1), BATCH)
        for descriptor in ready:
            reader = self._readers.get(descriptor)
            if reader is not None:
                reader.read(most, now)
            elif descriptor in self._spares:  # otherwise an earlier reader has closed it
                self._close_spare(descriptor)
            if len(ready) > 1 and monotonic() > now + TURN_SECONDS:
                return
