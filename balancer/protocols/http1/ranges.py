"""Answers requests for parts of a file (RFC 9110 section 14) in the same way as nginx."""

import re
from collections.abc import Sequence
from typing import Final

from balancer.protocols.http1.message import RequestHead

RANGES_MAX: Final = 100
"""A request with more ranges gets the whole file, because each range costs a part of the response with its own fields.
Readers of PDF files and download programs ask for a few dozen at most.
"""
_UNIT: Final = re.compile(rb"bytes=", re.IGNORECASE)
# The quantifiers are possessive, so that matching takes linear time for any input.
_SPEC: Final = re.compile(rb" *+(?:([0-9]++) *+- *+([0-9]*+)|-([0-9]++)) *+(?:,|\Z)")
_DIGITS_MAX: Final = 19  # the maximum number of digits in a number below 2**63

type Span = tuple[int, int]
"""The first byte of a range, and the byte after its last one."""


class UnsatisfiableError(ValueError):
    """No part of the file matches the ranges."""


def requested(head: RequestHead, size: int) -> Sequence[Span]:
    """Return the ranges that a request wants of a file with `size` bytes. An empty result means the whole file.

    Raises UnsatisfiableError if all ranges are after the end of the file, or if the field cannot be read.
    """
    values = head.field(b"range")
    unit = _UNIT.match(values[0]) if values else None
    if unit is None:
        return ()
    spans: list[Span] = []
    position, text = unit.end(), values[0]
    while True:
        found = _SPEC.match(text, position)
        if found is None or any(part is not None and len(part) > _DIGITS_MAX for part in found.groups()):
            raise UnsatisfiableError
        span = _span(found, size)
        if span[0] < span[1]:
            spans.append(span)
        elif span[0] == 0:
            return ()
        if len(spans) > RANGES_MAX:
            return ()
        position = found.end()
        if not found[0].endswith(b","):
            break
    if not spans:
        raise UnsatisfiableError
    # Overlapping ranges could make the response much larger than the file (RFC 9110 section 14.2).
    return () if sum(end - start for start, end in spans) > size else spans


def _span(found: re.Match[bytes], size: int) -> Span:
    first, last, suffix = found.groups()
    if suffix is not None:
        return max(size - int(suffix), 0), size
    return int(first), min(int(last) + 1, size) if last else size


def part_heads(spans: Sequence[Span], size: int, media_type: bytes, boundary: bytes) -> tuple[list[bytes], bytes]:
    """Return the text before each part of a response with several ranges, and the text after the last part."""
    heads = [
        b"\r\n--%b\r\nContent-Type: %b\r\nContent-Range: %b\r\n\r\n" % (boundary, media_type, content_range(span, size))
        for span in spans
    ]
    return heads, b"\r\n--%b--\r\n" % boundary


def content_range(span: Span, size: int) -> bytes:
    return b"bytes %d-%d/%d" % (span[0], span[1] - 1, size)
