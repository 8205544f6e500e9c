"""The field Cache-Status, which shows what the cache did with a request (RFC 9211).

Each result is a field line with a CRLF before it. Our line comes after the backend's Cache-Status lines, because this
field lists caches in order from the backend to the client.
"""

from math import floor
from typing import Final

from balancer.cache.rules.stored import Stored

# The reasons for which a request went to a backend.
BYPASS: Final = b"bypass"  # the request has no key, or the store is not available
METHOD: Final = b"method"
MISS: Final = b"miss"
STALE: Final = b"stale"

_START: Final = b"\r\nCache-Status: balancer; "


def hit(stored: Stored, now: float) -> bytes:
    """Return the line for a response that needed no backend. A stale response has a negative ttl."""
    return b"%bhit; ttl=%d" % (_START, floor(stored.born + stored.lifetime - now))


def forwarded(reason: bytes, *, status: int = 0, stored: bool = False, collapsed: bool = False) -> bytes:
    """Return the line for a response that needed a backend.

    Pass the backend's status as `status` if the client gets a different status. `collapsed` means that the client
    waited for the request of another client.
    """
    line = _START + b"fwd=" + reason
    if status:
        line += b"; fwd-status=%d" % status
    return line + (b"; stored" if stored else b"") + (b"; collapsed" if collapsed else b"")


def after_error(stored: Stored, now: float, status: int = 0) -> bytes:
    """Return the line for a stale response that replaces an error. `status` is 0 if no backend answered."""
    return b"%b; ttl=%d; detail=error" % (forwarded(STALE, status=status), floor(stored.born + stored.lifetime - now))
