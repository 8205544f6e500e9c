"""Finds a member that listens only on loopback, although the others run on other machines.

The usual cause is Debian's hosts file, which gives the machine's own name the address 127.0.1.1.
"""

import socket
from collections.abc import Mapping
from ipaddress import ip_address
from typing import NamedTuple

from balancer.cluster.procedures import REFOUND
from balancer.config.model import EmbeddedCluster
from balancer.config.schema.addresses import backend_address


class OnLoopback(NamedTuple):
    text: str
    remedy: str


def find_loopback(cluster: EmbeddedCluster, members: Mapping[str, str]) -> OnLoopback | None:
    """`members` has the addresses by name. Blocks for DNS."""
    host = cluster.peer.host
    listed = cluster.members.get(cluster.name)
    if listed is None or host != backend_address(listed)[0]:  # a `bind` on loopback is meant, as behind a tunnel
        return None
    loopback = _loopback_of(host)
    if not loopback:
        return None
    remote = ", ".join(name for name in sorted(members) if name != cluster.name and _is_remote(members[name]))
    if not remote:
        return None
    text = f"{cluster.name} listens only on the loopback address {loopback}, which {remote} cannot reach"
    if host in (loopback, "localhost"):
        remedy = f"Write an address that other machines reach into `members`. If the cluster has begun, {REFOUND}."
        return OnLoopback(text, remedy)
    remedy = (
        f'Write `bind: "0.0.0.0:{cluster.peer.port}"` in `coordination.embedded`, or correct {host} in /etc/hosts. '
        "Then run `balancer upgrade`, or restart."
    )
    return OnLoopback(f"{text}: on this machine, the name {host} leads there", remedy)


def _is_remote(address: str) -> bool:
    host = address.rpartition(":")[0].strip("[]")
    return not _loopback_of(host)


def _loopback_of(host: str) -> str:
    """Return the address to which a socket for `host` is bound, if that is on loopback. Otherwise return ""."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        address = str(socket.getaddrinfo(host, None, family, socket.SOCK_STREAM)[0][4][0])
    except OSError, UnicodeError:  # the bind or the link reports it
        return ""
    return address if ip_address(address).is_loopback else ""
