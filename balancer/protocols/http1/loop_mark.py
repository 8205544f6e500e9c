"""Detects forwarding loops. The balancer adds its own name to a header field that all proxies keep, and so recognises
requests that it has already forwarded.

This field is CDN-Loop (RFC 8586), or Via if the configuration says so. CDN-Loop is the default because nginx and other
servers do not compress responses to requests with Via.
"""

from typing import Final

from balancer.protocols.http1.message import RequestHead

# A request may pass through the balancer twice, because a backend may be one of its own listeners. A request that
# arrives a third time is in a loop (RFC 9110 section 7.6).
PASSES_MAX: Final = 2


class LoopMark:
    """The mark of one balancer. With an empty `name`, requests are not marked and loops are not detected."""

    __slots__ = ("_name", "_via")

    def __init__(self, name: bytes = b"", *, via: bool = False) -> None:
        self._name = name
        self._via = via

    def lines(self, head: RequestHead) -> bytes:
        """Return the received Via and CDN-Loop, with our entry added to one of them. CRLF precedes each line."""
        rare = head.rare
        via, cdn_loop = rare.via, rare.cdn_loop
        if self._name and self._via:
            version = b"%d.0" % head.minor if head.minor >= 2 else b"1.%d" % head.minor
            via = (via and via + b", ") + version + b" " + self._name
        elif self._name:
            cdn_loop = (cdn_loop and cdn_loop + b", ") + self._name
        return (via and b"\r\nVia: " + via) + (cdn_loop and b"\r\nCDN-Loop: " + cdn_loop)

    def loops(self, head: RequestHead) -> bool:
        """Whether the request already has our entry PASSES_MAX times."""
        if not self._name or self._name not in (head.rare.via if self._via else head.rare.cdn_loop):
            return False
        if self._via:  # An entry of Via is the protocol, the name and perhaps a comment.
            entries = [entry.split()[1:2] for entry in head.rare.via.split(b",")]
        else:  # An entry of CDN-Loop is the name and perhaps parameters.
            entries = [entry.partition(b";")[0].split() for entry in head.rare.cdn_loop.split(b",")]
        return entries.count([self._name]) >= PASSES_MAX
