"""Selects one of the responses that are stored under one key (RFC 9111 section 4.1).

Vary names request fields. A stored response fits a new request only if these fields have the same values as in the
original request.
"""

import re
from functools import lru_cache
from hashlib import blake2b
from typing import Final

from balancer.protocols.http1.message import RequestHead

_PLAIN_MAX: Final = 64  # longer texts are replaced by their hash, because keys and variants stay in memory
# In these fields, spaces and the case of letters have no meaning.
_LISTS: Final = (b"accept-encoding", b"accept-language")


def variant(head: RequestHead, vary: bytes, ignored_cookie: re.Pattern[str] | None = None) -> bytes:
    """Return a short text for the request's values of the fields in `vary`. Requests with the same text can share a
    response. O(head).
    """
    if not vary:
        return b""
    values: dict[bytes, bytes] = {}
    for name, value in _lines_of(vary).findall(head.raw):
        name = name.lower()
        if name == b"cookie" and ignored_cookie is not None:
            value = _without_cookies(value, ignored_cookie)
            if not value:
                continue
        value = value.lower().replace(b" ", b"") if name in _LISTS else value.strip(b" \t")
        separator = b"; " if name == b"cookie" else b", "
        values[name] = values[name] + separator + value if name in values else value
    return shortened(b"\n".join([name + b":" + values[name] for name in sorted(values)]))


def _without_cookies(line: bytes, ignored: re.Pattern[str]) -> bytes:
    pairs = [pair.strip(b" \t") for pair in line.split(b";")]
    return b"; ".join([pair for pair in pairs if not ignored.match(pair.partition(b"=")[0].decode("latin-1"))])


def shortened(text: bytes) -> bytes:
    """Return `text`, or its hash if it is long. Different texts have different results."""
    return text if len(text) < _PLAIN_MAX else blake2b(text, digest_size=_PLAIN_MAX // 2).hexdigest().encode("ascii")


@lru_cache(maxsize=256)  # the backends of a site send only a few different lists
def _lines_of(vary: bytes) -> re.Pattern[bytes]:
    """Return the pattern for the fields in `vary`. It also finds `_` in place of `-`, as PHP and WSGI do."""
    names = [b"[-_]".join([re.escape(word) for word in re.split(rb"[-_]", name)]) for name in vary.split(b",")]
    return re.compile(rb"\n(%b):([^\r]*)" % b"|".join(names), re.IGNORECASE)
