"""Finds URLs in a response that repeat something from the request, such as a redirect that keeps the query.

Invariant: a client never gets a redirect with data of another client that is not in the key.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final
from urllib.parse import unquote_to_bytes

from balancer.cache.rules.urls import url_of
from balancer.protocols.http1.message import RequestHead

_REDIRECTS: Final = (b"location", b"content-location", b"refresh")
# Scripts of pages follow fields such as HX-Redirect, X-Inertia-Location and X-PJAX-URL.
_WITH_URL: Final = (b"location", b"redirect", b"url")
_ORIGIN: Final = re.compile(rb"https?://[^/\s]*", re.IGNORECASE)
_LINE: Final = re.compile(rb"\n([^:\r]+):([^\r]*)")
_WORD: Final = re.compile(rb'[^\s"&,;=?]{3,}')  # shorter words occur in URLs by chance
_WORDS_MAX: Final = 500  # each word costs one search; browsers send fewer than 100


def repeats_request(
    key: bytes, request: RequestHead, omitted: Sequence[bytes], fields: Mapping[bytes, list[bytes]], vary: bytes
) -> bool:
    """Whether a URL in the response `fields` may depend on a part of `request` that is neither in `key` nor in `vary`.
    `omitted` are the query parameters that the key lacks, each as `name=value`.
    """
    urls = b" ".join([value for name in _REDIRECTS for value in fields.get(name, ())])
    if urls and omitted:  # a redirect that only removes the parameters depends on them too
        return True
    urls += b"".join([b" " + value for name, values in fields.items() if name.endswith(_WITH_URL) for value in values])
    if omitted and (named := b" ".join(fields.get(b"link", ())) + urls) and _has_one_of(omitted, named):
        return True
    if not urls:
        return False
    known = (b"host", b"x-forwarded-host", b"x-forwarded-proto", b"x-forwarded-port", *vary.split(b","))
    sent = b" ".join([value for name, value in _LINE.findall(request.raw) if name.lower() not in known])
    own = _decoded(url_of(key))
    words = _WORD.findall(sent + b" " + _ORIGIN.sub(b"", sent))  # a redirect may repeat only the path of a Referer
    return _has_one_of({word for word in words if _decoded(word) not in own}, urls)


def _has_one_of(words: Collection[bytes], urls: bytes) -> bool:
    text = _decoded(urls)
    return len(words) > _WORDS_MAX or any(_decoded(word) in text for word in words)


def _decoded(text: bytes) -> bytes:
    """Decode twice, because a URL in a parameter such as `next` is encoded again."""
    return unquote_to_bytes(unquote_to_bytes(text)).lower()
