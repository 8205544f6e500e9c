"""Carries requests to one provider: directly, by the outgoing proxy, or to its pool with the public Host and scheme.

Invariant: a request is sent at most once. So each has a new connection, and no redirect is followed.
"""

import asyncio
import os
import socket
import ssl
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final
from urllib.parse import urlencode, urlsplit

from msgspec.structs import replace

from balancer import __version__
from balancer.client.connect import Connector
from balancer.client.http import Connect, exchange_once
from balancer.client.tls import Tls
from balancer.config.model import Pool, Provider, ResolvedBackend
from balancer.config.model.pool_tls import SYSTEM_AUTHORITIES
from balancer.daemon.logins.documents import ProviderError, without_query
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.outgoing_proxy import proxy_for
from balancer.health.standing import Standing
from balancer.transport.api.first_connection import connected_socket
from balancer.transport.api.http_client import ExchangeError, HttpClientError, Response, request_head
from balancer.transport.sockets.proxy_protocol import header_for
from balancer.transport.tls.contexts import client_context, requested_name

TIMEOUT = 6.0  # seconds; a worker's message waits for up to three requests, within REPLY_SECONDS
BACKEND_CONNECT_TIMEOUT: Final = 2.0  # leaves time for other backends
BODY_MAX: Final = 512 * 1024  # bytes; enough for 200 keys with their certificates
_FIELDS: Final = {"accept": "application/json", "user-agent": f"balancer/{__version__}", "connection": "close"}

type StandingOf = Callable[[int], Standing | None]


class SilenceError(ProviderError):
    """The provider did not answer in time."""


class ProviderHttp:
    def __init__(self, provider: Provider, standing: StandingOf) -> None:
        self._provider = provider
        self._standing = standing
        self._pool: Pool | None = None
        self._backends: list[ResolvedBackend] = []  # one that fails moves to the end
        self._files: dict[str, bytes] = {}
        self._tls = Tls(ca=provider.ca, read=lambda path: self._files[path])
        self._pool_context: ssl.SSLContext | None = None

    def configure(self, generation: Prepare) -> bool:
        """Returns whether the way to the provider has changed."""
        pool = next((each for each in generation.config.pools if each.name == self._provider.pool), None)
        backends = [each for each in generation.backends if each.pool == self._provider.pool]
        paths = (pool.tls.ca, pool.tls.cert, pool.tls.key) if pool and pool.tls else ()
        files = {
            path: generation.files.get(path, b"")
            for path in (self._provider.ca or SYSTEM_AUTHORITIES, self._provider.token_file, *paths)
            if path
        }
        if (pool, set(backends), files) == (self._pool, set(self._backends), self._files):
            return False
        if files.get(SYSTEM_AUTHORITIES) != self._files.get(SYSTEM_AUTHORITIES):
            self._tls = Tls()
        self._pool, self._backends, self._files, self._pool_context = pool, backends, files, None
        return True

    async def fetch(self, url: str) -> Response:
        """Ask for the discovery document or the keys. Raises ProviderError."""
        fields = {"accept": "application/json, application/jwk-set+json"}  # RFC 7517 section 8.5
        if self._provider.token_file is not None:
            fields["authorization"] = f"Bearer {self._files[self._provider.token_file].decode('latin-1')}"
        return await self.request(url, fields=fields)

    async def request(
        self, url: str, *, form: Mapping[str, str | bytes] | None = None, fields: Mapping[str, str] | None = None
    ) -> Response:
        """Send a GET, or a POST with `form`. Raises ProviderError."""
        try:
            request = self._message(url, form, fields or {})
            async with asyncio.timeout(TIMEOUT):
                if self._pool is not None:
                    return await self._through(self._pool, urlsplit(url).netloc, request)
                return await exchange_once(await self._connector(url), request, body_max=BODY_MAX)
        except TimeoutError:
            raise SilenceError(f"{without_query(url)} does not answer within {TIMEOUT:g} s") from None
        except (HttpClientError, ValueError) as error:
            text, remedy = f"{without_query(url)}: {error}", ""
            if isinstance(error.__cause__, ssl.SSLCertVerificationError):
                text = text.partition(";")[0]  # the client's advice names other settings
                keys = "`tls.ca` or `tls.server_name` of the pool" if self._pool else "`ca` to its authority's file"
                remedy = f"Give the provider a valid certificate for its name, or set {keys}."
            raise ProviderError(text, remedy) from None

    def _message(self, url: str, form: Mapping[str, str | bytes] | None, own: Mapping[str, str]) -> bytes:
        parts, fields, body = urlsplit(url), {**_FIELDS, **own}, urlencode(form or {}).encode()
        if form:
            fields["content-type"] = "application/x-www-form-urlencoded"
        if self._pool is not None:
            fields |= {"x-forwarded-proto": parts.scheme, "x-forwarded-host": parts.netloc}
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        return request_head("POST" if form else "GET", target, parts.netloc, fields.items(), len(body)) + body

    async def _connector(self, url: str) -> Connect:
        parts = urlsplit(url)
        if parts.scheme == "https":
            context = await asyncio.to_thread(self._tls.context)  # the first call loads the authorities, which is slow
            server = parts.hostname or "", parts.port or 443
            if (proxy := proxy_for(*server, os.environ)) is not None:
                return partial(proxy.connect, *server, context)
        return Connector(f"{parts.scheme}://{parts.netloc}", self._tls).connect

    async def _through(self, pool: Pool, host: str, request: bytes) -> Response:
        context = await self._context(pool)
        failure = ExchangeError(f"no backend of the pool {pool.name} is usable", sent=False)
        for backend in [each for each in self._backends if self._is_usable(each)]:
            connect, response = partial(_connect, pool, backend, host, context), None
            try:
                response = await exchange_once(connect, request, body_max=BODY_MAX)
            except ExchangeError as error:
                if error.sent:
                    raise
                failure = error
            else:
                return response
            finally:
                if response is None or response.status >= 500:
                    self._backends.sort(key=backend.__eq__)
        raise failure

    def _is_usable(self, backend: ResolvedBackend) -> bool:
        standing = self._standing(backend.slot)
        return standing is None or (standing.eligible and standing.weight > 0)  # None if a reload has just removed it

    async def _context(self, pool: Pool) -> ssl.SSLContext | None:
        context, files = self._pool_context, self._files
        if pool.tls is not None and context is None:
            tls = replace(pool.tls, ca=pool.tls.ca or self._provider.ca, http2=False)
            context = await asyncio.to_thread(client_context, tls, files)
            if files is self._files:  # no reload came in between
                self._pool_context = context
        return context


async def _connect(
    pool: Pool,
    backend: ResolvedBackend,
    host: str,
    context: ssl.SSLContext | None,
    protocol: Callable[[], asyncio.Protocol],
) -> None:
    loop, (ip, port, path), name = asyncio.get_running_loop(), backend.address, None
    if pool.tls is not None:
        name = pool.tls.name_for(backend.host)
        name = requested_name(host.encode(), name) if pool.tls.follows_host(backend.host) else name
    family = socket.AF_UNIX if path else socket.AF_INET6 if ":" in ip else socket.AF_INET
    async with asyncio.timeout(BACKEND_CONNECT_TIMEOUT):
        sock = await connected_socket(family, path or (ip, port))
    try:
        if pool.proxy_protocol != "off":
            await loop.sock_sendall(sock, header_for(pool.proxy_protocol, None))
        create = loop.create_unix_connection if path else loop.create_connection
        await create(protocol, sock=sock, ssl=context, server_hostname=name)
    except BaseException:
        sock.close()
        raise
