"""Writes the header fields that inform a backend about the client: X-Forwarded-For, -Proto, -Host and -Port, and
Forwarded (RFC 7239).

Their values come from the `ClientView` of the request and replace what the peer sent in these fields. There is one
exception: the X-Forwarded-For of a trusted proxy is kept, and the address of our peer is added to it.

Forwarded is written only if the configuration asks for it, or if a trusted proxy sent it. Other fields of this kind,
such as X-Forwarded-Prefix, are passed on only from a trusted proxy. Such a field is dropped if it contradicts the
`ClientView`.
"""

import re
from typing import Final

from balancer.protocols.http1.client_view import SCHEMES, UNKNOWN, ClientView, through_proxies
from balancer.protocols.http1.host_fields import HostFields, target_lines
from balancer.protocols.http1.message import PLAIN, TOKEN, RequestHead
from balancer.protocols.http1.proxy_fields import ADDRESS_FIELDS, SCHEME_FIELDS
from balancer.protocols.http1.trusted_proxies import TrustedProxies, node_address

_WRITTEN: Final = frozenset(
    (b"x-forwarded-for", b"x-forwarded-proto", b"x-forwarded-host", b"x-forwarded-port", b"forwarded")
)
_token: Final = re.compile(TOKEN).fullmatch


class Forwarder:
    """Finds the `ClientView` of each request on one client connection, and writes the header fields for this view.

    - `peer` is the address that connected to us, or "" on a Unix socket. `trusted` is whether it is a trusted proxy.

    - `view_of` is the head whose view is cached.

    - `client` is the client's address in the latest request. It is "" if this address is unknown, for example because
      the peer is a proxy that is not trusted.
    """

    __slots__ = (
        "_block",
        "_block_host",
        "_direct",
        "_forwarded",
        "_hosts",
        "_line",
        "_peer",
        "_proxies",
        "_view",
        "client",
        "trusted",
        "view_of",
    )

    _view: ClientView

    def __init__(self, *, peer: str, hosts: HostFields, proxies: TrustedProxies, forwarded: bool = False) -> None:
        self._peer = peer
        self._line = b"\r\nX-Forwarded-For: " + (peer or UNKNOWN).encode("ascii")
        self._hosts = hosts
        self._proxies = proxies
        self._forwarded = forwarded
        self.trusted = proxies.trusts_peer(peer)
        self.client = "" if self.trusted else peer
        self._block_host: bytes | None = None
        self._block = b""
        self._direct: ClientView | None = None
        self.view_of: RequestHead | None = None

    def view(self, head: RequestHead) -> ClientView:
        """Return the client's address, scheme and host. The view of the latest head is kept for further calls."""
        if head is not self.view_of:
            if self.trusted and head.rare.forwarding:
                self._view = through_proxies(head, self._peer, self._hosts.scheme, self._proxies)
                self.client = self._view.address
            else:
                self._view = self._direct_view(head.host_field)
            self.view_of = head
        return self._view

    def _direct_view(self, authority: bytes) -> ClientView:
        """Nearly all requests of a connection have the same host."""
        if self._direct is None or self._direct.authority != authority:
            self._direct = ClientView(self._peer, self._hosts.scheme, authority)
        return self._direct

    def forget_view(self) -> None:
        """Release the latest head, so that it does not stay in memory."""
        self.view_of = None

    def notice_proxy(self, head: RequestHead) -> None:
        """Forget the client if `head` comes from an untrusted proxy, as `block` does for forwarded requests."""
        if head.rare.forwarding and not self.trusted:
            self.client = ""

    def block(self, head: RequestHead) -> bytes:
        """Return our header fields for `head`, each preceded by CRLF."""
        rare = head.rare
        if rare is not PLAIN:
            if rare.forwarding:
                if self.trusted:
                    return self._lines(head)
                self.client = ""
            if rare.via or rare.cdn_loop:
                return self._lines(head)
        if not self._forwarded:
            hosts = self._hosts
            return self._line + (hosts.known[head.minor].get(head.host_field) or hosts.write(head))
        if not head.minor:  # Via contains the HTTP version, and the cached fields are for HTTP/1.1.
            return self._lines(head)
        # The fields are cached as long as the host stays the same. Writing them for each request would add 70 % to the
        # time that Python needs for a request.
        host = head.host_field
        if host != self._block_host:
            self._block = self._lines(head)
            self._block_host = host
        return self._block

    def loops(self, head: RequestHead) -> bool:
        """Whether this request has passed through this balancer so often that it must be in a loop."""
        return self._hosts.mark.loops(head)

    def _lines(self, head: RequestHead) -> bytes:
        view = self.view(head)
        received = head.rare.forwarding if self.trusted else []
        lines = [b"\r\nX-Forwarded-For: ", self._chain(view, received), target_lines(view)]
        others = [
            _agreeing(head.raw, name, value, at, view)
            for name, value, at in received
            if name not in _WRITTEN and name not in self._proxies.ignored
        ]
        if others:
            lines += dict.fromkeys(others)  # without duplicates
        if self._forwarded or any(name == b"forwarded" for name, _, _ in received):
            lines += (b"\r\nForwarded: ", self._elements(view))
        return b"".join(lines) + self._hosts.mark.lines(head)

    def _chain(self, view: ClientView, received: list[tuple[bytes, bytes, int]]) -> bytes:
        """Return the value of X-Forwarded-For: the received addresses, followed by our peer."""
        chain = [_in_ipv4(value) for name, value, _ in received if name == b"x-forwarded-for" and value]
        if not chain:
            chain = [address.encode("ascii") for address in view.path]
        return b", ".join(chain + self._own_hop(view))

    def _own_hop(self, view: ClientView) -> list[bytes]:
        """Return our peer, as the last address of the list.

        A trusted proxy on a Unix socket has no address, so it is left out. Listing it as `unknown` would hide the
        client: backends read the list from the right, and stop at the first address that they do not trust.
        """
        if self._peer:
            return [self._peer.encode("ascii")]
        return [] if view.path else [UNKNOWN.encode("ascii")]

    def _elements(self, view: ClientView) -> bytes:
        """Return the value of Forwarded. All parameters are in the first element, because frameworks read only that
        element.
        """
        nodes = [address.encode("ascii") for address in view.path] + self._own_hop(view)
        elements = [b'for="[%b]"' % node if b":" in node else b"for=" + node for node in nodes]
        elements[0] += b";proto=" + view.scheme
        if view.authority:
            elements[0] += b";host=" + (view.authority if _token(view.authority) else b'"%b"' % view.authority)
        return b", ".join(elements)


def _in_ipv4(chain: bytes) -> bytes:
    """Return a received X-Forwarded-For with all IPv4-mapped IPv6 addresses in their IPv4 form."""
    if ord(":") not in chain or b":ffff:" not in chain.lower():  # `in` is far cheaper for a number
        return chain
    entries = [(entry.strip(b" \t"), node_address(entry)) for entry in chain.split(b",")]
    return b", ".join(
        address.encode("ascii") if address is not None and ":" not in address else entry for entry, address in entries
    )


def _agreeing(raw: bytes, name: bytes, value: bytes, start: int, view: ClientView) -> bytes:
    """Return the line that we pass on for a header field of a trusted proxy, or b"" if the field must be dropped. In a
    field for the client's address, the value is replaced by the address in the view.
    """
    if name in ADDRESS_FIELDS:
        known = view.address not in ("", UNKNOWN)
        return raw[start : start + 2 + len(name)] + b": " + view.address.encode("ascii") if known else b""
    if name in SCHEME_FIELDS and SCHEMES.get(value.lower()) != view.scheme:
        return b""
    return raw[start : raw.index(b"\r\n", start + 2)]
