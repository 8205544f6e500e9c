"""Decides which peers are trusted proxies, and reads the addresses that they report."""

import functools
from collections.abc import Collection, Iterable
from ipaddress import ip_address
from typing import Final

from balancer.protocols.http1.ip_numbers import ipv4_number
from balancer.protocols.http1.mapped_addresses import plain_address
from balancer.protocols.http1.network_sets import networks_of
from balancer.protocols.http1.proxy_fields import REPORTS

# Entries with more bytes than this are not read. The limit has room for an IPv6 address in brackets (41 bytes) with a
# zone and a port.
NODE_BYTES_MAX: Final = 128
# This many parsed entries are kept, with about 300 bytes each. Parsing an entry takes microseconds, and most clients
# send many requests.
NODES_REMEMBERED: Final = 1024


class TrustedProxies:
    """The `trusted_proxies` of a listener. `ignored` has the names of the fields that even they may not send."""

    __slots__ = ("_networks", "ignored", "unix")

    def __init__(self, entries: Iterable[str] = (), trusted_for: Collection[str] = ("scheme", "host")) -> None:
        self.ignored = frozenset([name for kind in REPORTS if kind not in trusted_for for name in REPORTS[kind]])
        self._networks = networks_of(tuple(entries))
        self.unix = self._networks.has_unix

    def trusts_peer(self, address: str) -> bool:
        """Whether the peer at `address` is a trusted proxy. "" means a peer on a Unix socket."""
        return self._networks.contains(address) if address else self.unix


def node_address(node: bytes) -> str | None:
    """Return the address in an entry of X-Forwarded-For or in a `for` parameter of Forwarded. Returns None if the entry
    has no address, for example `unknown`.

    The entry may have a port, brackets around IPv6, and quotes. A zone after % is dropped, because it can be any text
    and has a meaning on only one machine. An IPv4-mapped IPv6 address is returned as IPv4.
    """
    if ipv4_number(node) >= 0:
        return node.decode("ascii")
    return _node_address(node) if len(node) <= NODE_BYTES_MAX else None


@functools.lru_cache(maxsize=NODES_REMEMBERED)
def _node_address(node: bytes) -> str | None:
    text = node.strip(b' \t"').decode("latin-1")
    if text.startswith("["):
        text, closed, behind = text[1:].partition("]")
        if not closed or behind[:1] not in ("", ":"):
            return None
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        return str(plain_address(ip_address(text.partition("%")[0])))
    except ValueError:
        return None
