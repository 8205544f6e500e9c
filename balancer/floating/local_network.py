"""Brings visitors to this machine on a local network: it keeps the addresses at an interface, and announces them.

All addresses move together, so probes ask only for the first.

Invariant: an address that something else has configured on this machine is never changed.
"""

import errno
import fcntl
import socket
import struct
from ipaddress import ip_address
from math import inf
from typing import Final

from balancer.floating import netlink
from balancer.floating.messages import Settings
from balancer.floating.neighbours import Arp, NeighbourDiscovery
from balancer.floating.netlink import Address, Assigned
from balancer.floating.rules import BEAT, Actions, Rules

_RENEWALS: Final = 4  # within one lifetime; each one wakes the programs that watch the machine's addresses
_RENEW_AT_LEAST: Final = 0.5  # seconds; a renewal also restores an address that a network manager has removed
_KNOCK_AT_LEAST: Final = 5.0
_SIOCGIFFLAGS, _IFF_RUNNING = 0x8913, 0x40
_IFREQ: Final = struct.Struct("16sH22x")


class _Place:
    """One address at its interface. Raises OSError."""

    def __init__(self, address: Address, interface: str | None, assigned: list[Assigned]) -> None:
        self.address = address
        present = [each for each in assigned if each.address == address]
        if any(each.is_permanent or each.prefix != address.max_prefixlen for each in present):
            raise OSError(f"this machine has {address} already, perhaps from keepalived; remove it there")
        self.was_present = bool(present)
        nearest = max((each for each in assigned if each.has_neighbour(address)), key=lambda a: a.prefix, default=None)
        if interface is not None:
            self.interface = interface
        elif nearest is not None:
            self.interface = socket.if_indextoname(nearest.interface)
        else:
            raise OSError(f"no interface of this machine is in the subnet of {address}; write `interface`")
        if self.interface not in (name for _, name in socket.if_nameindex()):
            raise OSError(f"this machine has no interface {self.interface}")
        self.index = socket.if_nametoindex(self.interface)
        self.neighbours = Arp(self.interface) if address.version == 4 else NeighbourDiscovery(self.interface)


class LocalNetwork:
    """Create it with CAP_NET_RAW. All methods raise OSError. `was_held`: an earlier mover left the address."""

    is_routed = True
    failure = ""

    def __init__(self, settings: Settings) -> None:
        assigned = list(netlink.assigned_addresses())
        self._places = [_Place(ip_address(each), settings.interface, assigned) for each in settings.addresses]
        self._first = self._places[0]
        self.was_held = self._first.was_present
        self._lifetime = 0
        self._renewed_at = self._probed_at = self._knocked_at = -inf
        self._probing_since = inf
        self._gateway: Address | None = None
        self._gateway_mac = b""
        self._knock: socket.socket | None = None
        self._any_socket = socket.socket(socket.AF_UNIX)

    def trouble(self, now: float) -> str:
        """The heartbeats may use another interface, and so go on."""
        for place in self._places:
            answer = fcntl.ioctl(self._any_socket, _SIOCGIFFLAGS, _IFREQ.pack(place.interface.encode(), 0))
            if not _IFREQ.unpack(answer)[1] & _IFF_RUNNING:
                return f"the interface {place.interface} has no link"
        return ""

    def observe(self, rules: Rules, now: float) -> None:
        own_mac = self._first.neighbours.mac
        for claim in self._first.neighbours.claims():
            if self._gateway is not None and claim.address == self._gateway.packed:
                self._gateway_mac = claim.mac
                rules.gateway_answered(now)
            elif claim.address == self._first.address.packed and claim.mac not in (own_mac, self._gateway_mac):
                rules.address_answered(now)  # the gateway's answer would be proxy ARP
                if claim.is_announcement:
                    rules.rival_announced(now, wins=claim.mac > own_mac)
        if self._gateway is None:  # then nothing shows that this machine is cut off
            rules.gateway_answered(now)
        if self._knock is not None and self._knock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNREFUSED:
            rules.connection_refused(now)

    def act(self, actions: Actions, rules: Rules, site_port: int, now: float) -> None:
        self._keep(actions.lifetime, now)
        if actions.announce:
            for place in self._places:
                place.neighbours.announce(place.address.packed)
        if not actions.probe:
            self._probing_since = inf
            self._end_knock()
        elif now - self._probed_at > BEAT / 2:
            self._probing_since = min(self._probing_since, now)
            self._probe(site_port, now)

    def release(self) -> None:
        self._keep(0, 0.0)

    def _keep(self, lifetime: int, now: float) -> None:
        is_due = now - self._renewed_at >= min(lifetime / _RENEWALS, _RENEW_AT_LEAST) - BEAT
        if lifetime and (is_due or lifetime != self._lifetime):
            self._renewed_at = now
            for place in self._places:
                netlink.keep_address(place.address, place.index, lifetime)
        elif not lifetime and self._lifetime:
            for place in self._places:
                _reset_connections(place.address)  # first, because a reset needs its source address
                netlink.remove_address(place.address, place.index)
        self._lifetime = lifetime

    def _probe(self, site_port: int, now: float) -> None:
        first = self._first
        self._probed_at = now
        self._gateway = netlink.gateway(first.address.version, first.index)
        if self._gateway is not None:
            first.neighbours.probe(self._gateway.packed)
        first.neighbours.probe(first.address.packed)
        # The address of a killed machine answers until its lifetime ends, but a connection shows the truth at once.
        # Behind a firewall, a sound holder would get these for ever, so they become rare.
        if site_port and now - self._knocked_at >= min((now - self._probing_since) / 2, _KNOCK_AT_LEAST):
            self._end_knock()
            self._knocked_at = now
            family = socket.AF_INET if first.address.version == 4 else socket.AF_INET6
            self._knock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            self._knock.connect_ex((str(first.address), site_port))

    def _end_knock(self) -> None:
        if self._knock is not None:
            self._knock.close()
            self._knock = None


def _reset_connections(address: Address) -> None:
    try:
        netlink.reset_connections(address)
    except OSError as error:
        if error.errno not in (errno.EOPNOTSUPP, errno.ENOENT):  # a kernel without CONFIG_INET_DIAG_DESTROY
            raise
