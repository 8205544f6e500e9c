"""Networks as a sorted table of address ranges. Each range has the length of the longest prefix that covers it.

The table is searched in its packed form. So one process can build it, and the others use it without any preparation.
The form has the machine's byte order, and is never stored.
"""

import struct
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from balancer.protocols.http1.ip_numbers import ipv4_number
from balancer.protocols.http1.mapped_addresses import plain_network

type Network = tuple[int, int, int]
"""The version, the first address and the length of the prefix."""

UNLISTED: Final = -1
_HEADER: Final = struct.Struct("4I")  # networks, IPv4 ranges, IPv6 ranges, and bits of the index
_SHORT: Final = 32  # so many IPv4 ranges are also kept as a list, whose scan costs less than reading the views
_LOW_HALF: Final = 2**64 - 1
_IPV4_LENGTHS: Final = {str(length): length for length in range(33)}


def parse_network(text: str) -> Network:
    """Host bits are ignored, and IPv4-mapped networks become IPv4. Raises ValueError."""
    address, slash, suffix = text.partition("/")
    number = ipv4_number(address.encode("ascii", "replace"))
    length = _IPV4_LENGTHS.get(suffix) if slash else 32
    if number >= 0 and length is not None:
        return 4, number >> (32 - length) << (32 - length), length
    network = plain_network(text)
    return network.version, int(network.network_address), network.prefixlen


def pack(networks: Sequence[Network]) -> bytes:
    """Return the content of a NetworkTable. O(n log n)."""
    ipv4 = _ranges([each for each in networks if each[0] == 4], 32)
    ipv6 = _ranges([each for each in networks if each[0] == 6], 128)
    starts = list(ipv4)
    # An index by the first bits leaves about 8 ranges to search, however long the table is.
    bits = (len(starts) // 8).bit_length()
    index = [bisect_left(starts, prefix << (32 - bits)) for prefix in range((1 << bits) + 1)]
    columns = [
        array("Q", [start >> 64 for start in ipv6]),
        array("Q", [start & _LOW_HALF for start in ipv6]),
        array("I", starts),
        array("I", index),
        array("h", ipv4.values()),
        array("h", ipv6.values()),
    ]
    return _HEADER.pack(len(networks), len(ipv4), len(ipv6), bits) + b"".join([each.tobytes() for each in columns])


def _ranges(networks: list[Network], bits: int) -> dict[int, int]:
    """Return the prefix length from each address on at which it can change, in ascending order."""
    limit = 1 << bits
    ranges = {0: UNLISTED}
    around = [(limit + 1, UNLISTED)]  # the ends and lengths of the networks that contain the current address
    keys = sorted([start << 8 | length for _, start, length in networks])  # numbers sort far faster than tuples
    keys.append(limit << 8)  # ends all networks
    for key in keys:
        start = key >> 8
        length = key & 0xFF
        while around[-1][0] <= start:
            end = around.pop()[0]
            ranges[end] = around[-1][1]
        ranges[start] = length
        around.append((start + (1 << (bits - length)), length))
    del ranges[limit]
    return ranges


class NetworkTable:
    """A view of the result of `pack`. `count` is the number of its networks."""

    __slots__ = ("_high", "_index", "_ipv4_lengths", "_ipv6_lengths", "_low", "_shift", "_short", "_starts", "count")

    def __init__(self, packed: bytes) -> None:
        count, ipv4, ipv6, bits = _HEADER.unpack_from(packed)
        self.count: int = count
        self._shift: int = 32 - bits
        rest = memoryview(packed)[_HEADER.size :]
        columns = []
        for size in (8 * ipv6, 8 * ipv6, 4 * ipv4, 4 * ((1 << bits) + 1), 2 * ipv4, 2 * ipv6):
            columns.append(rest[:size])
            rest = rest[size:]
        self._high = columns[0].cast("Q")
        self._low = columns[1].cast("Q")
        self._starts = columns[2].cast("I")
        self._index = columns[3].cast("I")
        self._ipv4_lengths = columns[4].cast("h")
        self._ipv6_lengths = columns[5].cast("h")
        self._short: list[tuple[int, int]] = []  # starts and prefix lengths, descending
        if ipv4 <= _SHORT:
            self._short = sorted(zip(self._starts, self._ipv4_lengths, strict=True), reverse=True)

    def longest_prefix(self, version: int, address: int) -> int:
        """Return the prefix length of the smallest network that contains the address, or UNLISTED."""
        if version == 4:
            for start, length in self._short:
                if start <= address:
                    return length
            prefix = address >> self._shift
            after = bisect_right(self._starts, address, self._index[prefix], self._index[prefix + 1])
            return self._ipv4_lengths[after - 1]
        high = address >> 64
        after = bisect_right(self._high, high)
        if self._high[after - 1] == high:
            first = bisect_left(self._high, high, 0, after)
            after = bisect_right(self._low, address & _LOW_HALF, first, after)
        return self._ipv6_lengths[after - 1]
