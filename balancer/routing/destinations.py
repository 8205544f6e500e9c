"""Translates client URLs into backend URLs in the WebDAV header fields `Destination` and `If` (RFC 4918 sections 10.3
and 10.4).

A WebDAV server refuses to copy or move a file to another server. If the balancer ends TLS, sends another Host or
rewrites the path, the server does not recognise the client's URL as its own. `backend_urls` does the reverse for
responses.

Invariant: a URL of another server, or a URL whose path `path_for` does not accept, stays as it is.
"""

import re
from collections.abc import Callable
from typing import Final

from balancer.routing.backend_urls import AUTHORITY, same_host

_FIELDS: Final = re.compile(rb"(\r\n(?:(destination)|if):[ \t]*)([^\r]*)", re.IGNORECASE)
_TAGS: Final = re.compile(rb"\([^)]*\)|<([^>]*)>")  # URLs are outside of the parentheses

type PathFor = Callable[[bytes], bytes | None]
"""Returns the path at the backend for a path of the client, or None if the backend may not get it."""


def with_backend_urls(head: bytes, client: bytes, backend: bytes, path_for: PathFor) -> bytes:
    """Return the `head` of a request with URLs for the backend. `client` is the host that the client used, with its
    port if there is one. `backend` is the beginning of URLs at the backend, such as `http://app:9001`.
    """

    def translated(url: bytes) -> bytes:
        own = _own_path(url, client)
        path = None if own is None else path_for(own)
        if path is None:
            return url
        return path if own == url else backend + path

    def field(found: re.Match[bytes]) -> bytes:
        if found[2] is not None:
            return found[1] + translated(found[3].rstrip(b" \t"))
        return found[1] + _TAGS.sub(lambda tag: tag[0] if tag[1] is None else b"<%b>" % translated(tag[1]), found[3])

    return _FIELDS.sub(field, head)


def destination_paths(head: bytes, client: bytes) -> list[bytes]:
    """Return the paths in the Destination fields of `head`. Only absolute URLs with the host `client` count.

    A Destination with only a path is left out, because such a path can have another meaning. In OpenStack Swift, for
    example, such a path is relative to the account.
    """
    urls = [found[3].rstrip(b" \t") for found in _FIELDS.finditer(head) if found[2] is not None]
    return [path for url in urls if (path := _own_path(url, client)) is not None and path != url]


def _own_path(url: bytes, client: bytes) -> bytes | None:
    """Return the path of a URL at the host `client`, or None for any other URL."""
    found = AUTHORITY(url)
    if found is None:
        return url if url.startswith(b"/") else None
    return (url[found.end() :] or b"/") if same_host(found[2].lower(), client, (found[1] or b"").lower()) else None
