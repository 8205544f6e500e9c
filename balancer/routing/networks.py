"""The identities of clients, and the list that decides which clients are allowed.

An IPv4 address that is written as an IPv6 address (`::ffff:192.0.2.1`) counts as IPv4, also in networks.
"""

import functools
import ipaddress
from collections.abc import Iterable
from typing import Final

from balancer.protocols.http1.ip_numbers import CLIENTS_REMEMBERED, ip_number
from balancer.protocols.http1.network_sets import networks_of
from balancer.protocols.http1.network_table import UNLISTED

LISTS_REMEMBERED: Final = 16  # the routes of a listener usually use the same list


def client_identity(client: str) -> str:
    """Return the text that identifies a client in rate limits, hashes and queues: its IPv4 address, or the network of
    the first 64 bits of its IPv6 address. Returns "" if the client has no known address.

    The last 64 bits are ignored because providers give each customer a whole /64 network, and devices change these bits
    at least once a day (RFC 8981).
    """
    if ":" not in client:
        return client if "." in client else ""
    return _ipv6_identity(client)


@functools.lru_cache(maxsize=CLIENTS_REMEMBERED)
def _ipv6_identity(client: str) -> str:
    number = ip_number(client)
    if number is None:
        return ""
    version, value = number
    if version == 4:
        return str(ipaddress.IPv4Address(value))
    return f"{ipaddress.IPv6Address(value >> 64 << 64)}/64"


class AccessList:
    """The clients that `allow` and `deny` let in. Both lists contain networks, and can contain the words UNIX and ALL.

    The most specific network that contains the client decides, and `allow` wins if both have it. If no listed network
    contains the client, it is let in only if `allow` has no entries. An empty file is an entry.
    """

    __slots__ = ("_allow", "_deny", "_others", "_unix")

    def __init__(self, allow: Iterable[str], deny: Iterable[str]) -> None:
        self._allow = networks_of(tuple(allow))
        self._deny = networks_of(tuple(deny))
        self._others = self._allow.has_all or not (self._allow.is_set or self._deny.has_all)
        self._unix = self._allow.has_unix or (self._others and not self._deny.has_unix)

    def admits(self, client: str) -> bool:
        """Whether a client is let in. `client` is its address, "" for a Unix socket, or `unknown`."""
        if not client:
            return self._unix
        denied = self._deny.longest_prefix(client)
        if denied == UNLISTED:
            return self._others or self._allow.contains(client)
        return self._allow.longest_prefix(client) >= denied


@functools.lru_cache(maxsize=LISTS_REMEMBERED)
def access_list(allow: tuple[str, ...], deny: tuple[str, ...]) -> AccessList | None:
    """Return the list for these settings, or None if they let in every client."""
    return AccessList(allow, deny) if allow or deny else None
