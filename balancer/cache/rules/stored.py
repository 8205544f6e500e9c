"""The head of a stored response, and when clients may get this response (RFC 9111 section 4.2, RFC 5861).

All times are seconds of one clock that all processes of the machine share.
"""

import re
from typing import Final

import msgspec

FORMAT: Final = 2
"""The version of keys and of `Stored.packed`. It is part of each key, because the store survives an upgrade."""

BY_ROUTE: Final = -1.0
"""This value means that the response has no directive for stale use, so the route's setting applies."""
_REDIRECT: Final = re.compile(rb"\r\n(?:location|refresh):", re.IGNORECASE)


class Stored:
    """The head of a stored response. Do not change it after it is stored.

    - `lines` are the field lines, each with a CRLF before it. They have a Date, but no Age and no Content-Length.
    - `vary` has the names of the request fields that select this response (see `keys.variant`), or b"".
    - `born` is the time at which the age of the response was 0. The response is fresh until its age is `lifetime`.
    - `while_revalidate` and `if_error` are the seconds for which it may still be used when stale, or BY_ROUTE.
    """

    __slots__ = ("born", "if_error", "lifetime", "lines", "status", "status_line", "vary", "while_revalidate")

    def __init__(self, status_line: bytes, lines: bytes, vary: bytes, born: float, lifetime: float) -> None:
        self.status = int(status_line[9:12])
        self.status_line = status_line
        self.lines = lines
        self.vary = vary
        self.born = born
        self.lifetime = lifetime
        self.while_revalidate = 0.0
        self.if_error = 0.0

    def age(self, now: float) -> int:
        """Return the value for the field Age."""
        return int(now - self.born) if now > self.born else 0

    def is_fresh(self, now: float) -> bool:
        """Whether a request that arrived at `now` may get this response without a backend being asked."""
        return self.lifetime > 0 and now - self.born < self.lifetime

    def is_usable(self, now: float, stale: float) -> bool:
        """Whether the response is fresh, or expired less than `stale` seconds ago."""
        return now - self.born < self.lifetime + stale if stale > 0 else self.is_fresh(now)

    def field(self, name: bytes) -> bytes:
        """Return the first value of a field, or b"". `name` must be in lower case. O(head)."""
        found = re.search(rb"\r\n%b:([^\r]*)" % name, self.lines, re.IGNORECASE)
        return b"" if found is None else found[1].strip(b" \t")

    @property
    def has_validator(self) -> bool:
        """Whether a backend can confirm this response with a 304."""
        return self.status == 200 and bool(self.field(b"etag") or self.field(b"last-modified"))

    @property
    def redirects(self) -> bool:
        """Whether the response sends clients to another URL."""
        return _REDIRECT.search(self.lines) is not None

    def packed(self) -> bytes:
        """Return the bytes from which `unpacked` makes an equal object in another process."""
        return msgspec.msgpack.encode(
            (self.status_line, self.lines, self.vary, self.born, self.lifetime, self.while_revalidate, self.if_error)
        )


def unpacked(data: bytes) -> Stored:
    status_line, lines, vary, born, lifetime, while_revalidate, if_error = msgspec.msgpack.decode(data)
    stored = Stored(status_line, lines, vary, born, lifetime)
    stored.while_revalidate = while_revalidate
    stored.if_error = if_error
    return stored
