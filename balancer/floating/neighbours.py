"""Announces an address, and asks who has one: ARP for IPv4 (RFC 5227), neighbour discovery for IPv6 (RFC 4861).

Opening needs CAP_NET_RAW, and the use does not. These packets are not signed, so only fixed fields are read.
"""

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

_ETH_P_ARP: Final = 0x0806
_ARP: Final = struct.Struct("!6sH6s4s6s4s")
_ETHERNET_AND_IPV4: Final = struct.pack("!HHBB", 1, 0x0800, 6, 4)
_ARP_REQUEST: Final = 1
_DISCOVERY: Final = struct.Struct("!BxxxB3x16sBB6s")  # with one option; the kernel fills in the checksum
_SOLICITATION, _ADVERTISEMENT = 135, 136
_SOLICITED, _OVERRIDE = 0x40, 0x20
_SOURCE_MAC, _TARGET_MAC = 1, 2
_SOLICITED_NODES: Final = socket.inet_pton(socket.AF_INET6, "ff02::1:ff00:0")[:13]
_READ_MAX: Final = 256  # packets at once, so that a flood delays no heartbeat


class Claim(NamedTuple):
    """The machine with `mac` says that it has `address`."""

    address: bytes
    mac: bytes
    is_announcement: bool


class Arp:
    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._socket.bind((interface, _ETH_P_ARP))

    @property
    def mac(self) -> bytes:
        return bytes(self._socket.getsockname()[4])

    def announce(self, address: bytes) -> None:
        self._request(address, address)

    def probe(self, address: bytes) -> None:
        """Without a sender's address, a probe changes no cache, and Linux does not answer it as a proxy."""
        self._request(bytes(4), address)

    def _request(self, sender: bytes, target: bytes) -> None:
        packet = _ARP.pack(_ETHERNET_AND_IPV4, _ARP_REQUEST, self.mac, sender, b"", target)
        with suppress(OSError):  # the link is down, which is reported
            self._socket.sendto(packet, (self._interface, _ETH_P_ARP, 0, 0, b"\xff" * 6))

    def claims(self) -> Iterator[Claim]:
        for packet in _waiting(self._socket, _ARP.size):
            kinds, _, mac, sender, _, target = _ARP.unpack(packet)
            if kinds == _ETHERNET_AND_IPV4:
                yield Claim(sender, mac, is_announcement=sender == target)


class NeighbourDiscovery:
    def __init__(self, interface: str) -> None:
        self._index = socket.if_nametoindex(interface)
        self._socket = socket.socket(socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMPV6)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
        self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        self._link = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)  # it receives nothing, and only shows the MAC
        self._link.bind((interface, 0))

    @property
    def mac(self) -> bytes:
        return bytes(self._link.getsockname()[4])

    def announce(self, address: bytes) -> None:
        self._send(_DISCOVERY.pack(_ADVERTISEMENT, _OVERRIDE, address, _TARGET_MAC, 1, self.mac), "ff02::1")

    def probe(self, address: bytes) -> None:
        group = socket.inet_ntop(socket.AF_INET6, _SOLICITED_NODES + address[13:])
        self._send(_DISCOVERY.pack(_SOLICITATION, 0, address, _SOURCE_MAC, 1, self.mac), group)

    def _send(self, packet: bytes, group: str) -> None:
        with suppress(OSError):  # the link is down, which is reported
            self._socket.sendto(packet, (group, 0, 0, self._index))

    def claims(self) -> Iterator[Claim]:
        for packet in _waiting(self._socket, _DISCOVERY.size):
            kind, flags, address, option, _, mac = _DISCOVERY.unpack(packet)
            if kind == _ADVERTISEMENT and option == _TARGET_MAC and flags & _OVERRIDE:  # a proxy does not override
                yield Claim(address, mac, is_announcement=not flags & _SOLICITED)


def _waiting(sock: socket.socket, size: int) -> Iterator[bytes]:
    """Yield the first `size` bytes of each packet that has as many."""
    for _ in range(_READ_MAX):
        try:
            packet = sock.recv(size)
        except OSError:  # no packet waits, or the link has gone down
            return
        if len(packet) == size:
            yield packet
