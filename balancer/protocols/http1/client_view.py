"""Finds the address of a client behind trusted proxies, and the scheme, host and port that the client used.

Invariant: each request has one view. Routing, limits, redirects, the access log and the header fields for the backend
all use it, so they never contradict each other.

A trusted proxy reports these values in X-Forwarded-* or in Forwarded (RFC 7239). If a request has both, X-Forwarded-*
wins: many proxies write only X-Forwarded-*, and would pass on a Forwarded field that the client has forged.

Each proxy appends its entry to a list, so lists are read from right to left, up to the entry of the first untrusted
peer. That peer could have invented everything before its entry.
"""

from collections.abc import Sequence
from typing import Final

from balancer.errors import ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.proxy_fields import SCHEME_FIELDS
from balancer.protocols.http1.target import check_host
from balancer.protocols.http1.trusted_proxies import TrustedProxies, node_address

HOPS_MAX: Final = 32  # At most this many entries of a list are read. Real requests pass through far fewer proxies.
# RFC 7239 defines four parameters for an element of Forwarded. We read at most this number of parameters.
PARAMETERS_MAX: Final = 8
# Proxies write this for an address that they do not know: in Forwarded (RFC 7239 section 6.2) and in X-Forwarded-For.
UNKNOWN: Final = "unknown"
PORTS: Final = {b"http": b"80", b"https": b"443"}
SCHEMES: Final = {
    **dict.fromkeys((b"https", b"wss", b"ssl", b"on", b"true", b"1"), b"https"),
    **dict.fromkeys((b"http", b"ws", b"off", b"false", b"0"), b"http"),
}
"""The words with which proxies report a scheme, also in fields such as X-Forwarded-Ssl. Traefik writes ws and wss for
WebSocket.
"""
_READ: Final = frozenset(
    [b"forwarded", b"x-forwarded-for", b"x-forwarded-proto", b"x-forwarded-host", b"x-forwarded-port", *SCHEME_FIELDS]
)
"""The fields that can change the view of a request that has an address in X-Forwarded-For."""


class ClientView:
    """One request as its client sent it.

    - `address` is the client's address. It is "" for a peer on a Unix socket, and UNKNOWN if a trusted proxy does not
      know it.
    - `authority` is the host with its port, as the client wrote it, or b"" in an HTTP/1.0 request without a host.
    - `port` is the port of the client's URL.
    - `path` holds the addresses from the client to the last proxy before our peer. It is empty if our peer is the
      client.
    """

    __slots__ = ("address", "authority", "path", "port", "scheme")

    def __init__(self, address: str, scheme: bytes, authority: bytes, port: bytes = b"", path: Sequence[str] = ()):
        self.address = address
        self.scheme = scheme
        self.authority = authority
        self.port = port or _port_of(authority) or PORTS[scheme]
        self.path = path

    @property
    def host(self) -> bytes:
        """The host in lower case without its port, or b"" if the request has none."""
        return check_host(self.authority) if self.authority else b""


def through_proxies(head: RequestHead, peer: str, scheme: bytes, proxies: TrustedProxies) -> ClientView:
    """Return the view of a request that the trusted proxy at `peer` sent us by `scheme`. O(fields)."""
    usual = _usual_view(head, scheme, proxies)
    return _any_view(head, peer, scheme, proxies) if usual is None else usual


def _usual_view(head: RequestHead, scheme: bytes, proxies: TrustedProxies) -> ClientView | None:
    """A quicker `_any_view` for what a CDN sends: one address, and perhaps one scheme. Returns None for all else."""
    address: str | None = None
    reported: bytes | None = None
    for name, value, _ in head.rare.forwarding:
        if name == b"x-forwarded-for" and address is None and b"," not in value:
            address = node_address(value)
            if address is None:
                return None
        elif name in proxies.ignored:
            continue
        elif name == b"x-forwarded-proto" and reported is None and value in SCHEMES:
            reported = SCHEMES[value]
        elif name in _READ:
            return None
    return None if address is None else ClientView(address, reported or scheme, head.host_field, b"", [address])


def _any_view(head: RequestHead, peer: str, scheme: bytes, proxies: TrustedProxies) -> ClientView:
    received: dict[bytes, bytes] = {}
    for name, value, _ in head.rare.forwarding:
        if name not in proxies.ignored:
            received[name] = received[name] + b"," + value if name in received else value
    chain = _last(received.get(b"x-forwarded-for", b""))
    elements = [_parameters(element) for element in _last(received.get(b"forwarded", b""))]
    path = _path(chain or _nodes(elements) or _last(received.get(b"x-real-ip", b"")), proxies)
    back = max(len(path), 1)  # position of the client's entry, counted from the right
    elements = elements[-back:]
    words = _last(received.get(b"x-forwarded-proto", b""))
    # If there are more schemes than addresses in X-Forwarded-For, we do not know which scheme belongs to which address.
    # Then we use the first scheme, as web frameworks do.
    if words:
        words = [words[0] if len(words) > max(len(chain), 1) else words[-back:][0]]
    if elements and b"x-forwarded-proto" not in proxies.ignored:
        words += [element[b"proto"] for element in elements if b"proto" in element]
    words += [word for name, value in received.items() if name in SCHEME_FIELDS for word in _last(value)[:1]]
    hosts = _last(received.get(b"x-forwarded-host", b""))[-back:]
    if not hosts and not chain and b"x-forwarded-host" not in proxies.ignored:
        hosts = [element[b"host"] for element in elements if b"host" in element]
    ports = _last(received.get(b"x-forwarded-port", b""))[-back:]
    return ClientView(
        path[0] if path else peer,
        next((SCHEMES[word.lower()] for word in words if word.lower() in SCHEMES), scheme),
        hosts[0] if hosts and _is_authority(hosts[0]) else head.host_field,
        _port(ports[0]) if ports else b"",
        path,
    )


def _last(value: bytes) -> list[bytes]:
    """Return the last entries of a list. A header field can have thousands, so at most HOPS_MAX are read.

    Commas inside quotes also separate entries. This is safe, because no value that we use contains a comma. If we
    respected quotes, a client could send an unclosed quote, and so hide the entries that proxies append later.
    """
    if not value:
        return []
    if b"," not in value:
        return [value]  # the parsers have removed the whitespace around it
    entries = [piece.strip(b" \t") for piece in value.rsplit(b",", HOPS_MAX)[-HOPS_MAX:]]
    return [entry for entry in entries if entry]


def _parameters(element: bytes) -> dict[bytes, bytes]:
    """Return the parameters of one element of Forwarded, with names in lower case."""
    parameters: dict[bytes, bytes] = {}
    for pair in element.split(b";", PARAMETERS_MAX)[:PARAMETERS_MAX]:
        name, _, value = pair.partition(b"=")
        parameters.setdefault(name.strip(b" \t").lower(), value.strip(b' \t"'))
    return parameters


def _nodes(elements: Sequence[dict[bytes, bytes]]) -> list[bytes]:
    """Return the `for` parameters of the last elements. The search goes backwards, until an element has no `for`."""
    nodes: list[bytes] = []
    for element in reversed(elements):
        if b"for" not in element:
            break
        nodes.insert(0, element[b"for"])
    return nodes


def _path(nodes: list[bytes], proxies: TrustedProxies) -> list[str]:
    """Return the addresses from the client to the last proxy. The last untrusted address is the client."""
    path: list[str] = []
    for node in reversed(nodes):
        address = node_address(node)
        if address is None:
            path.append(UNKNOWN)
            if not (proxies.unix and node == b"unix:"):  # nginx writes this for a peer on a Unix socket
                break
        else:
            path.append(address)
            if not proxies.trusts_peer(address):
                break
    path.reverse()
    return path


def _is_authority(text: bytes) -> bool:
    try:
        check_host(text)
    except ProtocolError:
        return False
    return True


def _port_of(authority: bytes) -> bytes:
    """Return the port in an authority, or b"". The end of `[::1]` is not a number, so it is not taken for a port."""
    return _port(authority.rpartition(b":")[2]) if b":" in authority else b""


def _port(text: bytes) -> bytes:
    return b"%d" % int(text) if text.isdigit() and len(text) <= 5 and 0 < int(text) <= 65535 else b""
