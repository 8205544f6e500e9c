"""Addresses, routes and connections of the kernel, through netlink. Changes need CAP_NET_ADMIN.

The numbers and layouts are those of linux/netlink.h, rtnetlink.h, if_addr.h, sock_diag.h and inet_diag.h.
All functions raise OSError.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final, NamedTuple

type Address = IPv4Address | IPv6Address

_NETLINK_SOCK_DIAG: Final = 4
_NLMSG_ERROR, _NLMSG_DONE = 2, 3
_REQUEST, _ACK, _DUMP, _CREATE_OR_REPLACE = 0x1, 0x4, 0x300, 0x500
_RTM_NEWADDR, _RTM_DELADDR, _RTM_GETADDR, _RTM_GETROUTE = 20, 21, 22, 26
_IFA_ADDRESS, _IFA_LOCAL, _IFA_CACHEINFO, _IFA_FLAGS = 1, 2, 6, 8
_IFA_F_NODAD, _IFA_F_PERMANENT, _IFA_F_NOPREFIXROUTE = 0x2, 0x80, 0x200
_RTA_DST, _RTA_OIF, _RTA_GATEWAY = 1, 4, 5
_SOCK_DIAG_BY_FAMILY, _SOCK_DESTROY = 20, 21
_OPEN_STATES: Final = sum(1 << state for state in (1, 3, 4, 5, 8, 9, 11))  # of TCP, without LISTEN and TIME_WAIT
_HEADER: Final = struct.Struct("=IHHII")
_IFADDRMSG: Final = struct.Struct("=BBBBI")
_RTMSG: Final = struct.Struct("=BB10x")
_DIAG_REQUEST: Final = struct.Struct("=BB2xI48s")
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_FAR_AWAY: Final = {4: ip_address("198.18.0.1"), 6: ip_address("2001:2::1")}  # only looked up, to find the gateway


class Assigned(NamedTuple):
    """An address of this machine."""

    address: Address
    prefix: int
    interface: int
    is_permanent: bool

    def has_neighbour(self, address: Address) -> bool:
        return address != self.address and address in ip_network((self.address, self.prefix), strict=False)

    def reserves(self, address: Address) -> bool:
        """Whether `address` stands for the whole IPv4 subnet. Point-to-point links reserve none."""
        network = ip_network((self.address, self.prefix), strict=False)
        return address.version == 4 and network.num_addresses > 2 and address in (network[0], network[-1])


def assigned_addresses() -> Iterator[Assigned]:
    for message in _ask(socket.NETLINK_ROUTE, _RTM_GETADDR, _DUMP, _IFADDRMSG.pack(0, 0, 0, 0, 0)):
        family, prefix, flags, _, interface = _IFADDRMSG.unpack_from(message)
        if family in _FAMILIES.values():
            attributes = _attributes(message[_IFADDRMSG.size :])
            address = ip_address(attributes.get(_IFA_LOCAL) or attributes[_IFA_ADDRESS])
            yield Assigned(address, prefix, interface, bool(flags & _IFA_F_PERMANENT))


def keep_address(address: Address, interface: int, lifetime: int) -> None:
    """Add or renew an address, which the kernel removes after `lifetime` seconds.

    The machine's own connections must not come from it. A /32 prevents that for IPv4, and no preferred lifetime for
    IPv6. Duplicate detection would delay a takeover, and fail during a handover.
    """
    preferred = lifetime if address.version == 4 else 0
    body = _address_message(address, interface)
    body += _attribute(_IFA_CACHEINFO, struct.pack("=4I", preferred, lifetime, 0, 0))
    if address.version == 6:
        body += _attribute(_IFA_FLAGS, struct.pack("=I", _IFA_F_NODAD | _IFA_F_NOPREFIXROUTE))
    _ask(socket.NETLINK_ROUTE, _RTM_NEWADDR, _ACK | _CREATE_OR_REPLACE, body)


def remove_address(address: Address, interface: int) -> None:
    try:
        _ask(socket.NETLINK_ROUTE, _RTM_DELADDR, _ACK, _address_message(address, interface))
    except OSError as error:
        if error.errno != errno.EADDRNOTAVAIL:  # its lifetime has ended
            raise


def gateway(version: int, interface: int) -> Address | None:
    target = _FAR_AWAY[version]
    body = _RTMSG.pack(_FAMILIES[version], target.max_prefixlen) + _attribute(_RTA_DST, target.packed)
    body += _attribute(_RTA_OIF, struct.pack("=I", interface))
    try:
        (route,) = _ask(socket.NETLINK_ROUTE, _RTM_GETROUTE, _ACK, body)
    except OSError:  # there is no route
        return None
    packed = _attributes(route[_RTMSG.size :]).get(_RTA_GATEWAY)
    return None if packed is None else ip_address(packed)


def reset_connections(address: Address) -> None:
    """Send a reset to each TCP client of `address`, which would otherwise wait until its own timeout."""
    sources = {socket.AF_INET6: address.packed}
    if address.version == 4:  # a socket for both families has it as a mapped address
        sources = {
            socket.AF_INET: address.packed + bytes(12),
            socket.AF_INET6: bytes(10) + b"\xff\xff" + address.packed,
        }
    for family, source in sources.items():
        everything = _DIAG_REQUEST.pack(family, socket.IPPROTO_TCP, _OPEN_STATES, b"")
        for message in _ask(_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _DUMP, everything):
            identity = message[4:52]
            if identity[4:20] == source:
                with suppress(FileNotFoundError):  # it has ended meanwhile
                    one = _DIAG_REQUEST.pack(family, socket.IPPROTO_TCP, _OPEN_STATES, identity)
                    _ask(_NETLINK_SOCK_DIAG, _SOCK_DESTROY, _ACK, one)


def _address_message(address: Address, interface: int) -> bytes:
    header = _IFADDRMSG.pack(_FAMILIES[address.version], address.max_prefixlen, 0, 0, interface)
    return header + _attribute(_IFA_LOCAL, address.packed) + _attribute(_IFA_ADDRESS, address.packed)


def _attribute(kind: int, value: bytes) -> bytes:
    """All values here have a multiple of four bytes, and so need no padding."""
    return struct.pack("=HH", 4 + len(value), kind) + value


def _attributes(data: bytes) -> dict[int, bytes]:
    found = {}
    while data:
        length, kind = struct.unpack_from("=HH", data)
        found[kind], data = data[4:length], data[_aligned(length) :]
    return found


def _aligned(length: int) -> int:
    return (length + 3) & ~3


def _ask(protocol: int, kind: int, flags: int, body: bytes) -> list[bytes]:
    """Send a request with _ACK or _DUMP, and return the bodies of the answers."""
    answers: list[bytes] = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:
        kernel.connect((0, 0))  # then only the kernel can send to this socket
        kernel.send(_HEADER.pack(_HEADER.size + len(body), kind, _REQUEST | flags, 0, 0) + body)
        while True:
            data = kernel.recv(65536)
            while data:
                length, answer_kind, *_ = _HEADER.unpack_from(data)
                answer, data = data[_HEADER.size : length], data[_aligned(length) :]
                if answer_kind not in (_NLMSG_ERROR, _NLMSG_DONE):
                    answers.append(answer)
                elif number := -struct.unpack_from("=i", answer)[0]:
                    raise OSError(number, os.strerror(number))
                else:
                    return answers
