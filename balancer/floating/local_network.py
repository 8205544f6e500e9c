"""Brings visitors to this machine on a local network: it keeps the addresses at an interface, and announces them.

All addresses move together, and the first one decides who holds them. A further one that this machine cannot have, or
that a stranger uses, is left out, so that a slip in it does not end the others.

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
from balancer.floating.neighbours import Arp, Claim, NeighbourDiscovery
from balancer.floating.netlink import Address, Assigned
from balancer.floating.rules import BEAT, Actions, Rules

_RENEWALS: Final = 4  # within one lifetime; each one wakes the programs that watch the machine's addresses
_RENEW_AT_LEAST: Final = 0.5  # seconds; a renewal also restores an address that a network manager has removed
_KNOCK_AT_LEAST: Final = 5.0
_ASK_AGAIN_AFTER: Final = 1.0  # for an address that is left out
_PROBES: Final = 3
_SIOCGIFFLAGS, _IFF_RUNNING = 0x8913, 0x40
_IFREQ: Final = struct.Struct("16sH22x")


def _interface_for(address: Address, interface: str | None, assigned: list[Assigned]) -> str:
    """Raises OSError if this machine must not, or cannot, have the address."""
    present = [each for each in assigned if each.address == address]
    if any(each.is_permanent or each.prefix != address.max_prefixlen for each in present):
        raise OSError(f"this machine has {address} already, perhaps from keepalived; remove it there")
    nearest = max((each for each in assigned if each.has_neighbour(address)), key=lambda a: a.prefix, default=None)
    if interface is None:
        if nearest is None:
            raise OSError(f"no interface of this machine is in the subnet of {address}; correct it, or add `interface`")
        interface = socket.if_indextoname(nearest.interface)
    if interface not in (name for _, name in socket.if_nameindex()):
        raise OSError(f"this machine has no interface {interface}")
    if nearest is not None and nearest.reserves(address):
        raise OSError(f"{address} is reserved in its subnet; choose a free address")
    if address == netlink.gateway(address.version, socket.if_nametoindex(interface)):
        raise OSError(f"{address} is the gateway of this machine; choose a free address")
    return interface


class _Place:
    """One address at its interface. Raises OSError."""

    def __init__(self, address: Address, interface: str, assigned: list[Assigned]) -> None:
        self.address = address
        self.interface = interface
        self.was_present = any(each.address == address for each in assigned)
        self.index = socket.if_nametoindex(self.interface)
        self.neighbours = Arp(self.interface) if address.version == 4 else NeighbourDiscovery(self.interface)
        self._gateway: Address | None = None
        self._proxy_mac = b""

    def probe(self) -> None:
        self._gateway = netlink.gateway(self.address.version, self.index)
        if self._gateway is not None:
            self.neighbours.probe(self._gateway.packed)
        self.neighbours.probe(self.address.packed)

    def listen(self) -> tuple[list[Claim], bool]:
        """Return the claims of other machines to the address, and whether this machine seems to reach its gateway."""
        claims, has_gateway, own_mac = [], self._gateway is None, self.neighbours.mac
        for claim in self.neighbours.claims():
            if self._gateway is not None and claim.address == self._gateway.packed:
                has_gateway = True
                if self.address.version == 4 and self._gateway != self.address:  # with IPv6, a flag marks proxies
                    self._proxy_mac = claim.mac
            if claim.address == self.address.packed and claim.mac not in (own_mac, self._proxy_mac):
                claims.append(claim)
        return claims, has_gateway


class _Doubt:
    """Finds out whether a further address is ours: nobody answers for it, or the holder announces it."""

    def __init__(self) -> None:
        self.is_in_use = False
        self._unanswered = 0
        self._probe_at = -inf

    def is_over(self, place: _Place, rules: Rules, now: float) -> bool:
        claims, _ = place.listen()
        if any(claim.is_announcement for claim in claims) and any(peer.holds for peer in rules.peers.values()):
            return True
        if claims:
            self.is_in_use, self._unanswered, self._probe_at = True, 0, now + _ASK_AGAIN_AFTER
        if now >= self._probe_at:
            if self._unanswered >= _PROBES:
                return True
            self._unanswered, self._probe_at = self._unanswered + 1, now + BEAT
            place.probe()
        return False


class LocalNetwork:
    """Create it with CAP_NET_RAW. All methods raise OSError. `was_held`: an earlier mover left the address."""

    is_routed = True

    def __init__(self, settings: Settings) -> None:
        assigned = list(netlink.assigned_addresses())
        first, *further = map(ip_address, dict.fromkeys(settings.addresses))
        self._interface = settings.interface
        self._first = _Place(first, _interface_for(first, settings.interface, assigned), assigned)
        self._places = [self._first]
        self._doubts: dict[_Place, _Doubt] = {}
        self._unplaced: dict[Address, str] = {}  # with the reason
        for address in further:
            try:
                interface = _interface_for(address, settings.interface, assigned)
            except OSError as error:
                self._unplaced[address] = str(error)
                continue
            place = _Place(address, interface, assigned)
            if place.was_present:
                self._places.append(place)
            else:
                self._doubts[place] = _Doubt()
        self.was_held = self._first.was_present
        self._lifetime = 0
        self._renewed_at = self._probed_at = self._knocked_at = self._placed_at = -inf
        self._probing_since = inf
        self._knock: socket.socket | None = None
        self._any_socket = socket.socket(socket.AF_UNIX)

    @property
    def lacks(self) -> int:
        return len(self._unplaced) + len(self._doubts)

    @property
    def failure(self) -> str:
        """Why further addresses are left out."""
        in_use = (place.address for place, doubt in self._doubts.items() if doubt.is_in_use)
        return "; ".join((*self._unplaced.values(), *(f"another machine uses {each}" for each in in_use)))

    def trouble(self, now: float) -> str:
        """The heartbeats may use another interface, and so go on."""
        for place in self._places:
            answer = fcntl.ioctl(self._any_socket, _SIOCGIFFLAGS, _IFREQ.pack(place.interface.encode(), 0))
            if not _IFREQ.unpack(answer)[1] & _IFF_RUNNING:
                return f"the interface {place.interface} has no link"
        return ""

    def observe(self, rules: Rules, now: float) -> None:
        claims, has_gateway = self._first.listen()
        for claim in claims:
            rules.address_answered(now)
            if claim.is_announcement:
                rules.rival_announced(now, wins=claim.mac > self._first.neighbours.mac)
        if has_gateway:
            rules.gateway_answered(now)
        self._complete(rules, now)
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

    def _complete(self, rules: Rules, now: float) -> None:
        for place, doubt in list(self._doubts.items()):
            if doubt.is_over(place, rules, now):
                del self._doubts[place]
                self._places.append(place)
                self._renewed_at = -inf
        if self._unplaced and now - self._placed_at >= _ASK_AGAIN_AFTER:
            self._placed_at = now
            assigned = list(netlink.assigned_addresses())
            for address in self._unplaced:
                try:
                    _interface_for(address, self._interface, assigned)
                except OSError as error:
                    self._unplaced[address] = str(error)
                else:  # only a new process has the right to open its sockets
                    raise OSError(f"it starts again to add {address}")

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
        first.probe()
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
