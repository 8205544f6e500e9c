"""Receives and sends on non-blocking UDP sockets. All functions but `disconnect` raise OSError.

This module is the specification of the extension `_datagram_calls`, and serves where that was not built.

A call receives up to AT_ONCE datagrams. If it returns fewer than it could, the reader should wait for the next event.
"""

import select
import socket
from typing import Any, Final

AT_ONCE: int = 1  # here, an error behind the first datagram would get lost
DATAGRAM_MAX: Final = 65_535
SOCKETS_PER_TURN: Final = 128
IP_PKTINFO: Final = 8  # from linux/in.h
_PACKET_INFO_BYTES: Final = socket.CMSG_SPACE(20)

type Peer = tuple[Any, ...]
"""An address as the socket module writes it: the host and the port, and two more numbers for IPv6."""
type Ancillary = list[tuple[int, int, bytes]]


def ready(epoll: select.epoll, /) -> list[int]:
    """Return the descriptors that have an event now."""
    return [descriptor for descriptor, _ in epoll.poll(0, SOCKETS_PER_TURN)]


def receive(sock: socket.SocketType, most: int, /) -> list[bytes]:
    """`most` is between 1 and AT_ONCE."""
    try:
        return [sock.recv(DATAGRAM_MAX)]
    except BlockingIOError:
        return []


def receive_from(sock: socket.SocketType, /) -> list[tuple[bytes, Peer, bytes]]:
    """Return datagrams, each with its sender and the packed address at which it has arrived (b"" if unknown)."""
    try:
        datagram, ancillary, _flags, peer = sock.recvmsg(DATAGRAM_MAX, _PACKET_INFO_BYTES)
    except BlockingIOError:
        return []
    return [(datagram, peer, _own_address(ancillary))]


def _own_address(ancillary: Ancillary) -> bytes:
    for level, kind, info in ancillary:
        if level == socket.IPPROTO_IP and kind == IP_PKTINFO:
            return info[4:8]  # ipi_spec_dst, which is an address of this machine even for a broadcast
        if level == socket.IPPROTO_IPV6 and kind == socket.IPV6_PKTINFO:
            return info[:16]
    return b""


def send_to(sock: socket.SocketType, datagram: bytes, peer: Peer | None, /) -> int:
    """`peer` comes from `receive_from`, or is None for a connected socket."""
    return sock.send(datagram) if peer is None else sock.sendto(datagram, peer)


def disconnect(sock: socket.SocketType, /) -> bool:
    """Try to give up the peer and the own port, so that `connect` draws a new port. Return whether that has worked."""
    return False  # the socket module cannot connect to AF_UNSPEC
