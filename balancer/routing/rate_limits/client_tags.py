"""The tags that identify clients in `shared_counts`."""

import hashlib
import struct
from typing import Final

from balancer.config.model.rate_limits import RateLimit
from balancer.protocols.http1.ip_numbers import ipv4_of
from balancer.routing.networks import client_identity
from balancer.routing.rate_limits.shared_counts import tag_with

TAGS_KEPT: Final = 10_000  # the number of client tags that a limit caches; each takes about 150 bytes
_TAG_BYTES: Final = 8
_LOW_32: Final = 0xFFFF_FFFF
_LOW_16: Final = 0xFFFF
_MIXER: Final = 0x045D_9F3B
_PACK: Final = struct.Struct("=q").pack


def identity_of(limit: RateLimit) -> bytes:
    """Return a value that makes the tags of this limit different from the tags of all other limits.

    If a reload changes the rate of a limit, its clients get new tags, because their old counts have no meaning for the
    new rate.
    """
    rate = struct.pack("=qdq?", limit.count, limit.period, limit.burst, limit.of_connections)
    return hashlib.blake2b(f"{limit.name}\0{limit.by}\0".encode() + rate, digest_size=32).digest()


def tag_of(identity: bytes, text: bytes) -> bytes:
    """Return the tag of the client with this text. The chance that two clients share a tag is 1 in 2**63."""
    digest = hashlib.blake2b(text, digest_size=_TAG_BYTES, key=identity).digest()
    return tag_with(int.from_bytes(digest, "little") >> 1 or 1)  # the tag 0 would mark a free entry


class AddressTags:
    """The tags of a limit whose `by` has no placeholder but {client}.

    An IPv4 address fits into a tag, so it needs no hash, and no two addresses collide. Only a shared limit hashes it,
    because balancers of other versions count with the same tags.
    """

    __slots__ = ("_by", "_identity", "_ipv4_key", "_recent")

    def __init__(self, limit: RateLimit) -> None:
        self._by = limit.by
        self._identity = identity_of(limit)
        self._recent: dict[str, bytes] = {}
        self._ipv4_key = 0
        if "{client}" in limit.by and not limit.shared:
            self._ipv4_key = int.from_bytes(self._identity[:_TAG_BYTES], "little") >> 3 | 1 << 61

    def of(self, address: str) -> bytes:
        """Return b"" if the address is unknown. Such clients are not counted."""
        tag = self._recent.get(address)
        if tag is None:
            if len(self._recent) >= TAGS_KEPT:
                self._recent.clear()
            tag = self._recent[address] = self._new_tag(client_identity(address))
        return tag

    def _new_tag(self, client: str) -> bytes:
        number = ipv4_of(client) if self._ipv4_key else -1
        if number >= 0:
            return _PACK(self._ipv4_key ^ _shuffled(number ^ (self._ipv4_key & _LOW_32)))
        return tag_of(self._identity, self._by.replace("{client}", client).encode()) if client else b""


def _shuffled(number: int) -> int:
    """A permutation of 32 bits. The low bits choose the place in the table, so they must depend on all others.

    It is a Feistel network, because compiled code multiplies quickly only below 2**30.
    """
    high, low = number >> 16, number & _LOW_16
    for _ in range(3):
        high, low = low, high ^ ((low * _MIXER >> 11) & _LOW_16)
    return high * (_LOW_16 + 1) + low
