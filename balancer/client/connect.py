"""Connections to one server, whose name may have several addresses.

The client uses the address that connects first. An address that has failed moves to the end of the list. So a machine
that is switched off delays only one connection.
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from functools import cache
from ipaddress import ip_address
from typing import Any, Final

from balancer.client.resolver import Address, resolve
from balancer.client.tls import Tls
from balancer.transport.api.first_connection import connected_socket, first_connection
from balancer.transport.api.http_client import address_of, reason_of

_AVOIDED_MAX = 16  # at most this many failed addresses are remembered

type OpenSocket = Callable[[], Awaitable[socket.socket]]
"""A function that opens a connection and returns its socket. It may raise OSError."""

# The TLS settings that are used if the caller gives none. These settings trust the authorities of the system. All
# connectors share one such object, because loading these authorities takes 20 ms.
_usual_tls = cache(Tls)

# The settings in these texts have the same names in Python, in the configuration and on the command line.
_TLS_ADVICE: Final = {
    **dict.fromkeys(
        (18, 19, 20, 21),
        "set `ca` to the file of its authority. After a rotation of the cluster token, "
        "`balancer cluster credentials` makes new files",
    ),
    **dict.fromkeys((62, 64), "connect to a name in the certificate, or set `server_name`"),
}
"""The advice for X509_V_ERR codes of OpenSSL: the authority is not trusted, or the name is wrong."""

_TLS_REASONS: Final = {
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it requires a client certificate; set `cert` and `key`",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": "it refuses the handshake; it may require a client certificate (`cert` and `key`)",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it refuses the client certificate, which has expired; renew it",
    "TLSV1_ALERT_UNKNOWN_CA": "it refuses the client certificate, because it does not trust its authority",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "it refuses the client certificate, which is not for clients",
    "WRONG_VERSION_NUMBER": "it does not use TLS; write http://",
    "RECORD_LAYER_FAILURE": "it does not use TLS; write http://",
}


class Connector:
    """Opens connections to `url`: http, https or a Unix socket. Raises HttpClientError if the URL is not valid.

    If `open_socket` is given, it returns a Unix socket for each connection, and `url` is not used.
    """

    def __init__(self, url: str, tls: Tls | None = None, open_socket: OpenSocket | None = None) -> None:
        self._open_socket = open_socket
        self.host, self.port, self._socket_path = ("", 0, "") if open_socket else address_of(url, https=True)
        self._tls = (tls or _usual_tls()) if url.startswith("https:") else None
        self._avoided: tuple[Address, ...] = ()  # immutable, because loops in several threads may read it
        self.addresses = 1
        """The number of addresses that the last DNS lookup returned."""

    async def connect[P: asyncio.Protocol](self, protocol: Callable[[], P]) -> P:
        """Open a connection, with TLS for https. Raises OSError, including ssl.SSLError."""
        loop = asyncio.get_running_loop()
        if self._open_socket is not None:
            return await _over(await self._open_socket(), protocol)
        if self._socket_path:
            return (await loop.create_unix_connection(protocol, self._socket_path))[1]
        options: dict[str, Any] = {}
        if self._tls is not None:
            options = {"ssl": self._tls.context(), "server_hostname": self._tls.server_name or self.host}
        if _is_ip(self.host):
            return (await loop.create_connection(protocol, self.host, self.port, **options))[1]
        places = await resolve(self.host, self.port)
        self.addresses = len(places)
        address, connected = await self._first(places)
        try:
            return (await loop.create_connection(protocol, sock=connected, **options))[1]
        except BaseException:
            self.avoid(address)
            connected.close()
            raise

    def avoid(self, address: Address) -> None:
        """From now on, try this address last, because it did not answer."""
        others = [other for other in self._avoided if other != address]
        self._avoided = (*others, address)[-_AVOIDED_MAX:]

    async def _first(self, places: Mapping[Address, int]) -> tuple[Address, socket.socket]:
        """Return the first socket that connects, and its address. Raises OSError if all attempts fail."""
        avoided = {address: number for number, address in enumerate(self._avoided)}
        ordered = sorted(places, key=lambda address: avoided.get(address, -1))
        return await first_connection(ordered, lambda address: connected_socket(places[address], address), self.avoid)


def reason(error: OSError) -> str:
    """Return a text that describes `error`, without the address of the server."""
    if isinstance(error, ssl.SSLError):
        return _tls_reason(error)
    return reason_of(error)


def _tls_reason(error: ssl.SSLError) -> str:
    """Return a text that describes `error`. The caller writes this text after the address of the server."""
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = _TLS_ADVICE.get(error.verify_code)
        return f"its certificate is refused: {error.verify_message.rstrip('.')}" + (f"; {advice}" if advice else "")
    reason = error.reason or str(error)
    return _TLS_REASONS.get(reason) or f"TLS failed: {reason.lower().replace('_', ' ')}"


async def _over[P: asyncio.Protocol](sock: socket.socket, protocol: Callable[[], P]) -> P:
    try:
        return (await asyncio.get_running_loop().create_unix_connection(protocol, sock=sock))[1]
    except BaseException:
        sock.close()
        raise


def _is_ip(host: str) -> bool:
    try:
        ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True
