"""The forward proxy for the daemon's calls to outside services, from HTTPS_PROXY, ALL_PROXY and NO_PROXY.

The process for certificates uses `requests`, which reads these variables itself. That library blocks and has no limit
for the time of a whole request, so the supervisor opens its own tunnels (RFC 9110 section 9.3.6).

Invariants: loopback is never reached by a proxy, and no message contains the proxy's password.
"""

import asyncio
import re
import ssl
from base64 import b64encode
from collections.abc import Callable, Mapping
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple, cast
from urllib.parse import quote, unquote_to_bytes, urlsplit

from balancer.client.connect import Connector, reason
from balancer.config.model.tokens import is_loopback
from balancer.transport.api.http_client import HEAD_MAX, HttpClientError, request_head

TUNNEL_TIMEOUT: Final = 5.0  # seconds; shorter than the time of a request, so that the error names the proxy
_LOOPBACK: Final = "localhost,127.0.0.1,127.0.0.0/8,::1"
_PROXY_VARIABLES: Final = ("https_proxy", "http_proxy", "all_proxy")
_LOGIN: Final = re.compile(r"(?P<scheme>\w+://)?(?P<login>.*)@", re.DOTALL)
_STATUS: Final = re.compile(rb"HTTP/1\.[01] (\d{3})")


class Proxy(NamedTuple):
    authority: str
    fields: dict[str, str]

    async def connect(
        self, host: str, port: int, context: ssl.SSLContext, factory: Callable[[], asyncio.Protocol]
    ) -> None:
        """Open TLS to `host` through a tunnel. Raises HttpClientError for the proxy, and OSError for the server."""
        tunnel = _Tunnel()
        try:
            await self._open(tunnel, f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
            protocol = factory()
            assert tunnel.transport is not None
            loop = asyncio.get_running_loop()
            secured = await loop.start_tls(tunnel.transport, protocol, context, server_hostname=host)
        except BaseException:
            if tunnel.transport is not None:
                tunnel.transport.abort()
            raise
        if secured is None:
            raise ConnectionError("the connection ended after the handshake")
        protocol.connection_made(secured)

    async def _open(self, tunnel: _Tunnel, target: str) -> None:
        name = f"the outgoing proxy {self.authority}"
        try:
            async with asyncio.timeout(TUNNEL_TIMEOUT):
                await Connector(f"http://{self.authority}").connect(lambda: tunnel)
                status = await tunnel.ask(request_head("CONNECT", target, target, self.fields.items(), 0))
        except TimeoutError:
            raise HttpClientError(f"{name} opens no tunnel within {TUNNEL_TIMEOUT:g} s") from None
        except OSError as error:
            raise HttpClientError(f"{name}: {reason(error)}") from None
        if status // 100 != 2:
            raise HttpClientError(f"{name} answers with the status {status}")


class _Tunnel(asyncio.Protocol):
    """Reads the answer to CONNECT. In TLS the client speaks first, so no byte of the server follows that head."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self._head = b""
        self._ended = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._head += data
        if b"\r\n\r\n" in self._head or len(self._head) > HEAD_MAX:
            self._ended.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._ended.set()

    async def ask(self, request: bytes) -> int:
        assert self.transport is not None
        if not self.transport.is_closing():
            self.transport.write(request)
        await self._ended.wait()
        line = _STATUS.match(self._head)
        if line is None or b"\r\n\r\n" not in self._head:
            raise ConnectionError("it does not answer in HTTP")
        if line[1].startswith(b"2") and self.transport.is_closing():
            raise ConnectionError("it has closed the tunnel")
        return int(line[1])


def proxy_for(host: str, port: int, environ: Mapping[str, str]) -> Proxy | None:
    """Return the proxy for a server with https. Raises HttpClientError if the variable cannot be used."""
    url = _with_escaped_login(_variable("https_proxy", environ) or _variable("all_proxy", environ))
    exceptions = _variable("no_proxy", environ).lower().replace(",", " ").split()
    if not url or is_loopback(host) or any(_matches(each, host, port) for each in (*exceptions, "localhost")):
        return None
    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        is_valid = parts.scheme == "http" and parts.hostname and parts.port != 0 and parts.path in ("", "/")
    except ValueError:
        is_valid = False
    if not is_valid:
        raise HttpClientError("the outgoing proxy in HTTPS_PROXY or ALL_PROXY is not http://[USER:PASSWORD@]HOST:PORT")
    authority = parts.netloc.rpartition("@")[2]
    if parts.username is None:
        return Proxy(authority, {})
    credentials = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
    return Proxy(authority, {"proxy-authorization": f"Basic {b64encode(credentials).decode()}"})


def with_direct_loopback(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for a process whose libraries would send requests for loopback to the proxy."""
    exceptions = _variable("no_proxy", environ)
    if exceptions != "*":  # which they understand only alone
        exceptions = f"{exceptions},{_LOOPBACK}".lstrip(",").replace("*.", ".")
    urls = {name: _with_escaped_login(_variable(name, environ)) for name in _PROXY_VARIABLES}
    proxies = {spelling: url for name, url in urls.items() if url for spelling in (name, name.upper())}
    return {**environ, **proxies, "no_proxy": exceptions, "NO_PROXY": exceptions}


def without_proxy_logins(text: str, environ: Mapping[str, str]) -> str:
    """Return the message of a library, which may quote a proxy's URL, without the user and the password."""
    for name in _PROXY_VARIABLES:
        if found := _LOGIN.match(_with_escaped_login(_variable(name, environ))):
            text = text.replace(f"{found['login']}@", "")
    return text


def _with_escaped_login(url: str) -> str:
    """A raw `#`, `/` or `?` would end the authority. The password's beginning would then be printed as its port."""
    found = _LOGIN.match(url)
    if found is None:
        return url
    login = quote(found["login"], safe="%:", errors="surrogateescape")
    return f"{found['scheme'] or 'http://'}{login}@{url[found.end() :]}"


def _variable(name: str, environ: Mapping[str, str]) -> str:
    return environ.get(name, "").strip() or environ.get(name.upper(), "").strip()


def _matches(exception: str, host: str, port: int) -> bool:
    try:
        return ip_address(host) in ip_network(exception, strict=False)
    except ValueError:
        domain = exception.removesuffix(f":{port}").lstrip("*.").strip("[]")
        return exception == "*" or f".{host}".endswith(f".{domain}")
