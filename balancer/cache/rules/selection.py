"""Selects the part of a stored response that a client gets (RFC 9111 section 4.3.2, RFC 9110 sections 13 and 14)."""

import re
from typing import Final, NamedTuple

from balancer.cache.rules.stored import Stored
from balancer.protocols.http1.answers import STATUS_LINE
from balancer.protocols.http1.conditions import SELECTING, Verdict, judge, range_is_current
from balancer.protocols.http1.dates import seconds_of
from balancer.protocols.http1.field_lines import has_field
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.ranges import UnsatisfiableError, content_range, requested

# The fields of a 304 (RFC 9110 section 15.4.5). Set-Cookie is never stored, so it reaches only the client that caused
# the fetch.
_FOR_304: Final = re.compile(
    rb"\r\n(?:(?:cdn-)?cache-control|cache-status|content-location|date|etag|expires|last-modified|vary|set-cookie"
    rb"|access-control-[a-z-]+):[^\r]*",
    re.IGNORECASE,
)
_CONTENT_RANGE: Final = re.compile(rb"\r\ncontent-range:[^\r]*", re.IGNORECASE)


class Part(NamedTuple):
    """A response with the status 206, 304 or 416. Its body is `body[start:end]` of the stored response.

    `lines` have the form of `Stored.lines`, so they have no Age and no Content-Length.
    """

    status: int
    status_line: bytes
    lines: bytes
    start: int = 0
    end: int = 0


def selects(head: RequestHead) -> bool:
    """Whether a request has a condition or a range. O(head)."""
    return has_field(head.raw, SELECTING)


def part_for(head: RequestHead, stored: Stored, size: int) -> Part | None:
    """Return the response to a request, or None if the client gets the whole stored response.

    `size` is the size of the stored body. While the size is unknown, `size` is negative and ranges are ignored.
    """
    if stored.status != 200 or not selects(head):
        return None
    if _is_unchanged(head, stored):
        return _part(304, b"".join(_FOR_304.findall(stored.lines)))
    if head.method != b"GET" or size < 0 or not _range_applies(head, stored):
        return None
    try:
        spans = requested(head, size)
    except UnsatisfiableError:
        return _part(416, b"\r\nDate: %b\r\nContent-Range: bytes */%d" % (stored.field(b"date"), size))
    if len(spans) != 1:
        return None  # few clients ask for several ranges, and a server may always send the whole body
    lines = _CONTENT_RANGE.sub(b"", stored.lines) + b"\r\nContent-Range: " + content_range(spans[0], size)
    return _part(206, lines, spans[0][0], spans[0][1])


def _part(status: int, lines: bytes, start: int = 0, end: int = 0) -> Part:
    return Part(status, STATUS_LINE[status][:-2], lines, start, end)


def _is_unchanged(head: RequestHead, stored: Stored) -> bool:
    """Whether the client has this version already."""
    if head.field(b"if-none-match"):
        return judge(head, stored.field(b"etag").removeprefix(b"W/"), 0) is Verdict.NOT_MODIFIED
    dates = head.field(b"if-modified-since")
    if len(dates) != 1:
        return False
    known, modified = seconds_of(dates[0]), seconds_of(stored.field(b"last-modified") or stored.field(b"date"))
    return known is not None and modified is not None and modified <= known


def _range_applies(head: RequestHead, stored: Stored) -> bool:
    """Whether If-Range is missing, or has a strong validator of this response (RFC 9110 section 8.8.2.2)."""
    tag = stored.field(b"etag")
    modified, sent = seconds_of(stored.field(b"last-modified")), seconds_of(stored.field(b"date"))
    strong = modified is not None and sent is not None and modified < sent
    return range_is_current(head, b"" if tag.startswith(b"W/") else tag, modified or 0, reliable=strong)
