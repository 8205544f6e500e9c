"""One file on the disk, with the data that responses need."""

import functools
import hashlib
import os
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from balancer.clock import http_date

IN_MEMORY_MAX: Final = 1024 * 1024
"""The content of files up to this size is kept in memory. Larger files are read while they are sent. Nearly all scripts
and style sheets of web pages are smaller.
"""
JOINED_MAX: Final = 16 * 1024
"""Content up to this size is joined with the head of its response, so that one write sends both.

For larger content, joining head and content for each response would cost more than a second write. Such copies would
also stay in memory while slow clients read them.
"""
HASHED_MAX: Final = 8 * 1024 * 1024
"""Up to this size, the entity tag is a hash of the whole file. Hashing that much takes about 10 ms. Web pages and their
scripts are smaller.
"""
_PIECE: Final = 1024 * 1024
_SAMPLE: Final = 16 * 1024
_SAMPLES: Final = 64
_DIGITS: Final = 16
_FIRST_DATE: Final = 631_152_000  # 1990, before the first web page; reproducible builds use 1970 and 1980


@dataclass(slots=True, weakref_slot=True, eq=False)
class StoredFile:
    """A file with its content, or with an open descriptor if it is large.

    `etag` depends on the content alone, so several balancers with copies of a file have the same tag. `reliable` means
    that `modified` is the time when the file was written on this machine. Otherwise, a program has set this date, and
    other versions of the file may have the same date.

    `coding` is the content coding of a precompressed file, and otherwise b"". `users` counts the cache and the
    responses that need `descriptor`. The descriptor is closed when `users` falls to 0. So a response keeps the content
    with which it began, even if the file is replaced in the meantime.
    """

    size: int
    modified_ns: int
    etag: bytes
    reliable: bool = True
    coding: bytes = b""
    content: bytes | None = None
    descriptor: int = -1
    is_local: bool = False  # whether `descriptor` is on a local file system
    device: int = 0
    users: int = 0
    modified: int = field(init=False)  # seconds
    date_line: bytes = field(init=False)

    def __post_init__(self) -> None:
        self.modified = self.modified_ns // 10**9
        # Do not send an implausibly old date, because browsers would then cache the file for years without validation.
        is_possible = self.reliable or self.modified > _FIRST_DATE
        self.date_line = _date_line(self.modified) if is_possible else b""


@functools.lru_cache(maxsize=256)  # a deploy writes many files in the same second
def _date_line(second: int) -> bytes:
    return b"\r\nLast-Modified: " + http_date(second)


def is_older(one: StoredFile, other: StoredFile) -> bool:
    """Whether `one` was changed before `other`. Some programs that copy files leave out the fractions of seconds. So a
    date in whole seconds counts as equal to every date in this second.
    """
    if one.modified_ns % 10**9 == 0:
        return one.modified < other.modified
    return one.modified_ns < other.modified_ns


def entity_tag(content: bytes) -> bytes:
    return b'"%b"' % hashlib.sha256(content).hexdigest()[:_DIGITS].encode("ascii")


def entity_tag_of_large(descriptor: int, size: int, modified: int) -> bytes:
    """Return the entity tag of an open file. If the file is larger than HASHED_MAX, the tag depends on its size, its
    date and 64 parts of its content. This function blocks.
    """
    digest = hashlib.sha256(b"%x" % size)
    length = _PIECE
    places: Iterable[int] = range(0, size, _PIECE)
    if size > HASHED_MAX:
        digest.update(b"-%x" % modified)
        length, places = _SAMPLE, [(size - _SAMPLE) * number // (_SAMPLES - 1) for number in range(_SAMPLES)]
    for place in places:
        digest.update(os.pread(descriptor, length, place))
    return b'"%b"' % digest.hexdigest()[:_DIGITS].encode("ascii")


@functools.cache
def keep_freed_memory() -> None:
    """Let the C library keep freed memory, so that the next piece of a large file can use it.

    By default, glibc gives freed blocks of more than 128 KiB back to the system. The next piece then needs new pages,
    which costs a quarter of the CPU time for sending a large file. But once a program has freed a larger block, glibc
    keeps all blocks up to that size (M_MMAP_THRESHOLD in mallopt(3)).
    """
    bytes(16 * 1024 * 1024)


def read_all(descriptor: int, size: int) -> bytes:
    """Return the first `size` bytes of an open file, or fewer if the file has become shorter. This function blocks."""
    pieces, position = [], 0
    while position < size:
        piece = os.pread(descriptor, size - position, position)
        if not piece:
            break
        pieces.append(piece)
        position += len(piece)
    return pieces[0] if len(pieces) == 1 else b"".join(pieces)
