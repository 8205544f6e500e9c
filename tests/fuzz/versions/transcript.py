"""What clients, backends and the access log saw of one session, in a form that is equal for equal versions."""

import re
import time
import zlib
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from functools import lru_cache

SHOWN = 200  # a longer body is compared by its beginning, its length and a checksum

_date = re.compile(rb"[MTWFS][a-z]{2}, [0-9]{2} [A-Z][a-z]{2} [0-9]{4} [0-9:]{8} GMT")
_request_id = re.compile(rb"[^0-9a-z][0-9a-f]{28}(?![0-9a-z])")
_span_id = re.compile(rb"-(?!c{16})[0-9a-f]{16}-0")  # the span of the clients stays
_seconds = re.compile(rb"(\n[Aa]ge: |ttl=)-?[0-9]+")
_encoded_length = re.compile(rb"(\r\nVary: Accept-Encoding\r\nContent-Length: )[0-9]+")


class ComparisonError(AssertionError):
    """The versions differ, or a daemon has failed."""


@dataclass(slots=True)
class Transcript:
    """`seen` has a text for each place, such as `request 3, client`. `counts` has the labels of the paths taken.

    `stalled` means that the machine was so busy that a timer of the daemon may have expired. `exact_sizes` has the
    requests whose sizes in the access log do not depend on the borders of chunks or frames.
    """

    seen: dict[str, bytes] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    stalled: bool = False
    exact_sizes: set[str] = field(default_factory=set)

    def differences(self, other: Transcript) -> Iterator[str]:
        """Describe each place at which `other`, the new version, differs."""
        for place in sorted(self.seen.keys() | other.seen.keys()):
            old, new = self.seen.get(place, b"(nothing)"), other.seen.get(place, b"(nothing)")
            if old != new:
                at = next((at for at, byte in enumerate(old) if new[at : at + 1] != bytes([byte])), len(old))
                shown = slice(max(at - 400, 0), at + 300)
                yield f"{place}, at byte {at}:\n  old {old[shown]!r}\n  new {new[shown]!r}"


@dataclass(slots=True)
class Result:
    """What a comparison has covered, and a text for each difference."""

    counts: Counter[str] = field(default_factory=Counter)
    differences: list[str] = field(default_factory=list)


def plain(text: bytes) -> bytes:
    """`text` without ids, ages, today's dates, and lengths that depend on the library for compression."""
    if b"\r\nContent-Encoding: " in text:
        text = _encoded_length.sub(rb"\1-", text)
    text = _request_id.sub(lambda found: found[0][:1] + b"-", text)
    text = _seconds.sub(rb"\1-", _span_id.sub(b"-span-0", text))
    return _date.sub(lambda found: _unless_today(found[0]), text)


@lru_cache(maxsize=64)
def _unless_today(date: bytes) -> bytes:
    try:
        return b"today" if abs(parsedate_to_datetime(date.decode()).timestamp() - time.time()) < 86_400 else date
    except ValueError:
        return date


def summary(content: bytes) -> bytes:
    """A short form of a body. Pages of the balancer, in HTML or JSON, can contain a request id."""
    if len(content) < 10_000 and content[:1] in b"<{":
        content = plain(content)
    if len(content) <= SHOWN:
        return content
    return b"%b... (%d bytes, CRC %08x)" % (content[:SHOWN], len(content), zlib.crc32(content))
