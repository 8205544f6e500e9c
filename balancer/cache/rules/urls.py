"""The URL with which each key begins. Purges and unsafe requests remove responses by this URL.

Invariant: a URL has no space, and a space ends it in the key. Its host is in lower case and has no default port.
Its percent-encoding is normalised.
"""

import re
from typing import Final
from urllib.parse import urljoin

from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead

ANY_QUERY: Final = b"?#"
"""This text replaces the query of a URL if the key of the route does not contain the whole query."""

SAFE_METHODS: Final = (b"GET", b"HEAD", b"OPTIONS", b"TRACE")
_URL: Final = re.compile(rb"(https?)://([^/?# ]*)([^# ]*)(?:#.*)?", re.IGNORECASE)
_LOCATION: Final = re.compile(
    rb"\r\n(?:(?:content-)?location:|refresh:[^\r=]*=)[ \t'\"]*([!-~]*[!#-&(-~])", re.IGNORECASE
)
_LOCATIONS_MAX: Final = 6  # three fields, each before and after the route's changes
_ESCAPE: Final = re.compile(rb"%[0-9A-Fa-f]{2}")


def origin(scheme: bytes, authority: bytes) -> bytes:
    """Return the part of a URL before its path."""
    if scheme == b"https":
        return b"https://" + authority.lower().removesuffix(b":443")
    return b"http://" + authority.lower().removesuffix(b":80")


def normal_escapes(target: bytes) -> bytes:
    """Decode unreserved characters, and write other escapes in upper case (RFC 3986 section 6.2.2)."""
    return _ESCAPE.sub(_normal_escape, target)


def _normal_escape(escape: re.Match[bytes]) -> bytes:
    character = bytes([int(escape[0][1:], 16)])
    return character if character.isalnum() or character in b"-._~" else escape[0].upper()


def url_of(key: bytes) -> bytes:
    return key.partition(b" ")[0]


def normal(url: bytes) -> bytes:
    """Normalise a URL or a URL prefix to the form used in keys. Raises ValueError if it does not begin with http or
    https.
    """
    found = _URL.fullmatch(url)
    if found is None:
        raise ValueError("a URL begins with http:// or https:// and has no space, such as https://example.com/news")
    target = normal_escapes(found[3])
    return origin(found[1].lower(), found[2]) + (target if target.startswith(b"/") else b"/" + target)


def forms_of(url: bytes) -> list[bytes]:
    """Return the forms that this normalised URL can have in a key: with its query, and with ANY_QUERY."""
    return [url, url.partition(b"?")[0] + ANY_QUERY]


def invalidated(head: RequestHead, view: ClientView, status: int, lines: bytes) -> list[bytes]:
    """Return the URLs that a response with these field `lines` invalidates, in the form used in keys (RFC 9111 section
    4.4).
    """
    if head.method in SAFE_METHODS or not 200 <= status < 400:
        return []
    site = origin(view.scheme, view.authority)
    urls = forms_of(site + normal_escapes(head.target))
    for location in _LOCATION.findall(lines)[:_LOCATIONS_MAX]:
        try:
            url = normal(urljoin(urls[0].decode("latin-1"), location.decode("ascii")).encode("latin-1"))
        except ValueError:
            continue  # this is not a URL, so nothing is stored under it
        # The scheme does not count, because many applications do not know which one the client uses.
        url = site.partition(b":")[0] + url[url.find(b":") :]
        if url.startswith(site + b"/"):  # a site must not remove the responses of another site
            urls += forms_of(url)
    return list(dict.fromkeys(urls))
