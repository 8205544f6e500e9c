"""The addresses at which clients reach the members.

Each member reports its own address. The cluster stores the addresses in the context of the membership, after the fields
of `Member`. So code that reads the context as plain `Member`s (bootstrap_rules.py and the links) ignores these
addresses, and no link restarts when one of them changes.
"""

import ipaddress
from collections.abc import Collection, Mapping, Sequence
from urllib.parse import urlsplit

import msgspec

from balancer.cluster.engine.quorum import majority
from balancer.cluster.peers.frames import Address, Member, Place
from balancer.cluster.procedures import REFOUND, rejoin_steps
from balancer.config.schema.addresses import split_port

URL_MAX = 300
"""The maximum length of a URL in characters. A `Change` frame cannot carry more."""


class PublishedMember(Member, frozen=True, array_like=True):
    """A member with the URL for its clients, and the marks of an automatic membership (autopilot_rules.py).

    `client` is "" if the URL is unknown, or if other machines cannot use it. The previous release ignores the fields
    after `is_heir`, and drops them when it changes the membership.
    """

    client: str = ""
    is_heir: bool = False  # a learner that gets a vote when it has caught up
    shares_seat: bool = False  # one of two voters, of which only one remains
    moves: int = 0  # how often an operator has confirmed a new address for it
    former: bytes = b""  # the uuid of the member whose place it has taken with that member's disk


_decode = msgspec.msgpack.Decoder(tuple[PublishedMember, ...]).decode


def decode_published(context: bytes) -> tuple[PublishedMember, ...]:
    """Decode the result of `bootstrap_rules.encode_members`, with or without the further fields."""
    return _decode(context) if context else ()


def published(member: Member) -> PublishedMember:
    return member if isinstance(member, PublishedMember) else PublishedMember(*msgspec.structs.astuple(member))


def with_heirs(members: Sequence[Member], heirs: Collection[int]) -> tuple[PublishedMember, ...]:
    return tuple(msgspec.structs.replace(published(member), is_heir=member.node_id in heirs) for member in members)


def places_of(members: Sequence[PublishedMember]) -> dict[int, Place]:
    """Return the places of the members that have moved."""
    return {member.node_id: Place(member.moves, member.name, member.address) for member in members if member.moves}


def with_client(members: Sequence[PublishedMember], node_id: int, url: str) -> list[PublishedMember]:
    return [msgspec.structs.replace(member, client=url) if member.node_id == node_id else member for member in members]


def advertised(url: str, peer_address: Address) -> str:
    """Return the URL to publish for a client socket, or "" if other machines cannot use it.

    If the socket listens on all interfaces, the URL gets the host of the peer address, which the other members can
    reach. A loopback URL is useful only if the peer address is a loopback address as well: then all members run on one
    machine.
    """
    parts = urlsplit(url)
    peer_host = _host_of(peer_address)
    ip = _ip_of(parts.hostname or "")
    if ip is not None and ip.is_unspecified:
        return f"{parts.scheme}://{peer_host}:{parts.port}" if peer_host else ""
    if _is_loopback(parts.hostname or "") and not _is_loopback(peer_host.strip("[]")):
        return ""
    return url if len(url) <= URL_MAX else ""


def moved(members: Sequence[Member], node_id: int, listed: Mapping[str, Address], voters: Collection[int]) -> str:
    """Return advice if the file and a manual membership have different peer addresses for this member, else "".

    The other members use the address that the cluster has stored. This address was set when the cluster was founded, or
    by `members add`.
    """
    own = next((member for member in members if member.node_id == node_id), None)
    in_place = {member.node_id for member in members if listed.get(member.name, member.address) == member.address}
    if own is None or node_id in in_place:
        return ""
    in_file = listed[own.name]
    difference = (
        f"the other members reach {own.name} at {own.address}, but its configuration file has {in_file}. Put "
        f"{own.address} back into `members`"
    )
    if len(in_place.intersection(voters)) < majority(len(voters)):
        return f"{difference}. Or move the cluster, which has no majority at its old addresses: {REFOUND}"
    steps = rejoin_steps(own.name, in_file)
    return f"{difference}, or, to move the member, {steps}. If half of the members or more have moved, {REFOUND}"


def _host_of(address: Address) -> str:
    try:
        host, _ = split_port(address, "10.0.0.1:7001", zero=False)
    except ValueError:
        return ""
    return f"[{host}]" if ":" in host else host


def _is_loopback(host: str) -> bool:
    ip = _ip_of(host)
    return host.lower() == "localhost" if ip is None else ip.is_loopback


def _ip_of(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None
