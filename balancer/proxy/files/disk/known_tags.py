"""The entity tags of the large files that threads have hashed, so that the event loop need not hash them again.

Invariant: a tag belongs to one version of one inode. Threads and the event loop share the table; each access is one
operation of a dictionary.
"""

import struct
from typing import Final

from balancer.proxy.files.disk.disks import Status

TAGS_MAX: Final = 16_384  # about 3 MiB
_PACK: Final = struct.Struct("QQQQ").pack
_TIME_BITS: Final = 2**62 - 1  # a file system can report a time that does not fit into 64 bits
_TAGS: Final[dict[bytes, bytes]] = {}


def known_tag(status: Status) -> bytes | None:
    return _TAGS.get(_version(status))


def remember_tag(status: Status, tag: bytes) -> None:
    """The file must be so old that its next change gets another timestamp."""
    if len(_TAGS) >= TAGS_MAX:
        _TAGS.clear()  # an order of use would double the memory
    _TAGS[_version(status)] = tag


def _version(status: Status) -> bytes:
    return _PACK(status.device, status.inode, status.size, status.changed_ns & _TIME_BITS)
