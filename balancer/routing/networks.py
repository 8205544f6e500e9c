"""Addresses and networks as numbers, and the list that decides which clients are allowed.

An IPv4 address that is written as an IPv6 address (`::ffff:192.0.2.1`) counts as IPv4, also in networks.
"""

import functools
import ipaddress
from collections.abc import Iterable
from typing import Final

from balancer.protocols.http1.mapped_addresses import plain_address, plain_network

# This many parsed addresses are kept, of about 200 bytes each, because many requests come from the same clients.
CLIENTS_REMEMBERED: Final = 1024
# This many lists are kept, because the routes of a listener usually use the same list. A list of 10,000 networks takes
# 1 MB.
LISTS_REMEMBERED: Final = 16
UNIX: Final = "unix"
"""In a list, this word stands for all clients that connect to a Unix socket."""
ALL: Final = "all"
"""In a list, this word stands for every client, even if its address is unknown."""

IpNumber = tuple[int, int]
"""The version (4 or 6) and the address as a number."""


@functools.lru_cache(maxsize=CLIENTS_REMEMBERED)
def ip_number(client: str) -> IpNumber | None:
    """Return the address of a client as a number. None means that `client` is no address: the client uses a Unix
    socket, or a trusted proxy reported a name instead of an address (RFC 7239 section 6).
    """
    try:
        address = ipaddress.ip_address(client)
    except ValueError:
        return None
    address = plain_address(address)
    return address.version, int(address)


@functools.lru_cache(maxsize=CLIENTS_REMEMBERED)
def client_identity(client: str) -> str:
    """Return the text that identifies a client in rate limits, hashes and queues: its IPv4 address, or the network of
    the first 64 bits of its IPv6 address. Returns "" if the client has no known address.

    The last 64 bits are ignored because providers give each customer a whole /64 network, and devices change these bits
    at least once a day (RFC 8981).
    """
    if ":" not in client:
        return client if "." in client else ""
    number = ip_number(client)
    if number is None:
        return ""
    version, value = number
    if version == 4:
        return str(ipaddress.IPv4Address(value))
    return f"{ipaddress.IPv6Address(value >> 64 << 64)}/64"


def network_number(cidr: str) -> tuple[int, int, int]:
    """Return a network as three numbers: the version, the number of bits after the prefix, and the prefix itself."""
    network = plain_network(cidr)
    shift = network.max_prefixlen - network.prefixlen
    return network.version, shift, int(network.network_address) >> shift


class AccessList:
    """The clients that `allow` and `deny` let in. Both lists contain networks, and can contain the words UNIX and ALL.

    The most specific network that contains the client decides. If no listed network contains the client, it is let in
    only if `allow` is empty. A decision is O(distinct prefix lengths), for any number of networks.
    """

    __slots__ = ("_others", "_unix", "_verdicts")

    def __init__(self, allow: Iterable[str], deny: Iterable[str]) -> None:
        rules = {**dict.fromkeys(deny, False), **dict.fromkeys(allow, True)}
        self._others = rules.pop(ALL, True not in rules.values())
        self._unix = rules.pop(UNIX, self._others)
        verdicts: dict[int, dict[int, dict[int, bool]]] = {4: {}, 6: {}}
        for cidr, verdict in rules.items():
            version, shift, prefix = network_number(cidr)
            verdicts[version].setdefault(shift, {})[prefix] = verdict
        self._verdicts = {version: sorted(found.items()) for version, found in verdicts.items()}

    def admits(self, client: str) -> bool:
        """Whether a client is let in. `client` is its address, "" for a Unix socket, or `unknown`."""
        number = ip_number(client)
        if number is None:
            return self._others if client else self._unix
        version, value = number
        for shift, verdicts in self._verdicts[version]:
            verdict = verdicts.get(value >> shift)
            if verdict is not None:
                return verdict
        return self._others


@functools.lru_cache(maxsize=LISTS_REMEMBERED)
def access_list(allow: tuple[str, ...], deny: tuple[str, ...]) -> AccessList | None:
    """Return the list for these settings, or None if they let in every client.

    Building a list of 10,000 networks takes about 0.1 s. So make the first call in a thread. Later calls get the cached
    result.
    """
    return AccessList(allow, deny) if allow or deny else None
