"""Addresses as numbers. An IPv4-mapped IPv6 address counts as IPv4. Hot path."""

import functools
import ipaddress
from typing import TYPE_CHECKING, Final

from balancer.protocols.http1.mapped_addresses import plain_address

if TYPE_CHECKING:
    from mypy_extensions import i64  # compiled, a machine integer without checks for overflow

# This many parsed addresses are kept, of about 200 bytes each, because many requests come from the same clients.
CLIENTS_REMEMBERED: Final = 1024
# With `ord`, compiled code would convert each byte back into a Python integer.
_ZERO: Final = 0x30
_DOT: Final = 0x2E

type IpNumber = tuple[int, int]
"""The version (4 or 6) and the address as a number."""


def ipv4_number(text: bytes) -> int:
    """Return the number of an IPv4 address, or -1. It accepts the same as `ipaddress`, which is far slower."""
    number: i64 = 0
    octet: i64 = -1
    dots: i64 = 0
    for index in range(len(text)):  # compiled, an index is cheaper than an iterator
        byte: i64 = text[index]
        digit = byte - _ZERO
        if 0 <= digit <= 9 and octet != 0:
            octet = digit if octet < 0 else octet * 10 + digit
        elif byte == _DOT and octet >= 0:
            number = number * 256 + octet
            octet = -1
            dots += 1
        else:
            return -1
        if octet > 255 or dots > 3:
            return -1
    return number * 256 + octet if dots == 3 and octet >= 0 else -1


def ipv4_of(client: str) -> int:
    """Like `ipv4_number`. It costs less than a miss in the cache of `ip_number`."""
    return ipv4_number(client.encode()) if client.isascii() else -1


@functools.lru_cache(maxsize=CLIENTS_REMEMBERED)
def ip_number(client: str) -> IpNumber | None:
    """Return the address of a client as a number. None means that `client` is no address: the client uses a Unix
    socket, or a trusted proxy reported a name instead of an address (RFC 7239 section 6).
    """
    number = ipv4_of(client)
    if number >= 0:
        return 4, number
    try:
        address = plain_address(ipaddress.ip_address(client))
    except ValueError:
        return None
    return address.version, int(address)
