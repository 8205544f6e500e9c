"""Answers conditional requests for files (RFC 9110 section 13).

If a request has an entity tag and a date, only the tag counts, because it depends on the content. A date alone counts
under two conditions, so that a client never keeps an old version:

- The client sends the exact date of the file, and not a later date. A rollback may replace a file by an older version,
  and clients must then get that version. nginx has the same rule.
- The date is `reliable` (see `StoredFile`). Many build and deployment tools give all versions of a file the same date.
"""

import re
from collections.abc import Sequence
from enum import Enum, auto

from balancer.protocols.http1.dates import date_of
from balancer.protocols.http1.message import RequestHead

_ENTITY_TAG = re.compile(rb'(?:(?P<weak>W/)?(?P<tag>"[^"]*"))')
SELECTING = (b"if-match", b"if-none-match", b"if-modified-since", b"if-unmodified-since", b"range")
"""A request without these fields gets the whole representation."""


class Verdict(Enum):
    SEND = auto()
    NOT_MODIFIED = auto()
    FAILED = auto()


def judge(head: RequestHead, etag: bytes, modified: int, *, reliable: bool = True) -> Verdict:
    """Return the answer for a file with this entity tag. `modified` is the date of the file in seconds."""
    unmodified_since = date_of(head.field(b"if-unmodified-since"))
    if unmodified_since is not None and unmodified_since < modified:
        return Verdict.FAILED
    wanted = head.field(b"if-match")
    if wanted and not _lists(wanted, etag, weak=False):
        return Verdict.FAILED
    modified_since = head.field(b"if-modified-since")
    known = head.field(b"if-none-match")
    if known:
        return Verdict.NOT_MODIFIED if _lists(known, etag, weak=True) else Verdict.SEND
    return Verdict.NOT_MODIFIED if reliable and date_of(modified_since) == modified else Verdict.SEND


def range_is_current(head: RequestHead, etag: bytes, modified: int, *, reliable: bool = True) -> bool:
    """Whether the client may get a part of the file. This is true if the parts that the client already has are from the
    current version.

    It is also true if the request has no condition (RFC 9110 section 13.1.5).
    """
    condition = head.field(b"if-range")
    if not condition:
        return reliable or not head.field(b"if-unmodified-since")
    if condition[0].endswith(b'"'):
        return condition[0] == etag and not etag.startswith(b"W/")  # a weak tag never matches here
    return reliable and date_of(condition) == modified


def _lists(values: Sequence[bytes], etag: bytes, *, weak: bool) -> bool:
    """Whether a list of entity tags contains `etag`, or is `*`. A weak tag counts only with `weak`."""
    if values[0] == b"*":
        return True
    if weak:
        etag = etag.removeprefix(b"W/")
    tags = _ENTITY_TAG.finditer(b",".join(values))
    return any(found["tag"] == etag and (weak or not found["weak"]) for found in tags)
