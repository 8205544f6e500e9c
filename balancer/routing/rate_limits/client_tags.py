"""The tags that identify clients in `shared_counts`."""

import hashlib
import struct
from typing import Final

from balancer.config.model.rate_limits import RateLimit
from balancer.routing.rate_limits.shared_counts import tag_with

_TAG_BYTES: Final = 8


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
