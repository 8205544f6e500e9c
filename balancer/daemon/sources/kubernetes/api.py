"""The two requests to the API server of Kubernetes: a list and a watch of EndpointSlices.

Invariant: each request reads the credentials again, because tokens and certificates are replaced while they are in use.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final, Literal, NamedTuple
from urllib.parse import quote, urlencode

import msgspec

from balancer import __version__
from balancer.client.http import Headers, Server
from balancer.client.tls import Tls
from balancer.clock import wall
from balancer.daemon.sources.kubernetes import credentials
from balancer.daemon.sources.kubernetes.credentials import CA, CERT, KEY, Credentials
from balancer.daemon.sources.kubernetes.slices import SERVICE_LABEL, Slice
from balancer.protocols.http1.dates import retry_after_seconds
from balancer.transport.api.http_client import ExchangeError, HttpClientError

TIMEOUT = 10.0  # seconds for a page of a list, or for the head of a watch
LATE = 10.0  # a watch is silent if the server has not ended it this many seconds after its time
PAGE: Final = 100  # slices; a full one has about 40 KB
PAGES_MAX = 1000  # Kubernetes supports 5,000 Services in a namespace
SELECTED_MAX: Final = 50  # more names of Services could make a URL too long for a proxy
_ADVICE: Final = {
    401: "; the token or the certificate is wrong or has expired",
    403: "; the account needs a Role with `list` and `watch` for `endpointslices`",
}


class Scope(NamedTuple):
    """What one watch covers. None means the same as in `KubernetesService`."""

    kubeconfig: str | None
    context: str | None
    namespace: str | None
    services: frozenset[str]


class ApiError(HttpClientError):
    def __init__(self, message: str, status: int = 0, retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.status = status
        self.retry_after = retry_after


class _PageMetadata(msgspec.Struct, frozen=True):
    version: str = msgspec.field(name="resourceVersion")
    next_page: str | None = msgspec.field(name="continue", default=None)


class Page(msgspec.Struct, frozen=True):
    """The fields are required, so that no other JSON counts as an empty list."""

    metadata: _PageMetadata
    items: list[Slice] | None


class _Event(msgspec.Struct, frozen=True):
    type: Literal["ADDED", "MODIFIED", "DELETED", "BOOKMARK", "ERROR"]
    object: msgspec.Raw


class _Details(msgspec.Struct, frozen=True, rename="camel"):
    retry_after_seconds: int = 0


class _Status(msgspec.Struct, frozen=True):
    code: int = 0
    message: str = ""
    details: _Details | None = None


class SliceApi:
    """Makes one request at a time. The methods raise HttpClientError and CredentialsError."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._credentials: Credentials | None = None
        self._server: Server | None = None
        self.namespace = scope.namespace or ""  # the default is known from the first request on

    async def pages(self) -> AsyncIterator[Page]:
        """List the slices. They can include those of other Services."""
        query: dict[str, object] = {"limit": PAGE}
        for _ in range(PAGES_MAX):
            server, path, headers = await self._request(query)
            answer = await server.exchange(path, b"", method="GET", headers=headers, timeout=TIMEOUT)
            if answer.status != 200:
                raise _refusal(answer.body, answer.status, answer.retry_after)
            page = _decode(answer.body, Page)
            yield page
            if not page.metadata.next_page:
                return
            query["continue"] = page.metadata.next_page
        raise ApiError(f"the list of EndpointSlices has more than {PAGES_MAX:,} pages")

    async def watch(self, version: str, seconds: int, on_event: Callable[[str, Slice], None]) -> str:
        """Report the changes after `version` until the server ends the watch. Returns the version for the next one."""
        query = {"watch": "true", "resourceVersion": version, "allowWatchBookmarks": "true", "timeoutSeconds": seconds}
        server, path, headers = await self._request(query)
        try:
            async with (
                server.stream(path, b"", method="GET", headers=headers, timeout=TIMEOUT) as (status, lines),
                asyncio.timeout(seconds + LATE),
            ):
                if status != 200:
                    raise _refusal(await lines.piece(), status)
                while line := await lines.next():
                    event = _decode(line, _Event)
                    if event.type == "ERROR":
                        raise _refusal(bytes(event.object))
                    changed = _decode(bytes(event.object), Slice)
                    version = changed.metadata.resource_version or version
                    if event.type != "BOOKMARK":
                        on_event(event.type, changed)
                    await asyncio.sleep(0)  # a burst of events must not hold up health checks
        except TimeoutError:
            raise ApiError(f"the watch at {server.url} has become silent") from None
        except ExchangeError as error:
            raise ApiError(f"the watch has failed: {error}") from None
        return version

    def close(self) -> None:
        """Close the connection. A later request opens a new one."""
        if self._server is not None:
            self._server.close()
        self._server = None

    async def _request(self, query: dict[str, object]) -> tuple[Server, str, Headers]:
        found = await asyncio.to_thread(self._read_credentials)
        if self._server is None or found != self._credentials:
            self.close()
            self._server, self._credentials = Server(found.url, _tls(found)), found
        self.namespace = self._scope.namespace or found.namespace
        names = sorted(self._scope.services)
        selector = f"{SERVICE_LABEL} in ({','.join(names)})" if len(names) <= SELECTED_MAX else SERVICE_LABEL
        path = f"{found.path}/apis/discovery.k8s.io/v1/namespaces/{quote(self.namespace, safe='')}/endpointslices"
        headers: Headers = (("user-agent", f"balancer/{__version__}"),)
        if found.token:
            headers += (("authorization", f"Bearer {found.token}"),)
        return self._server, f"{path}?{urlencode({'labelSelector': selector, **query})}", headers

    def _read_credentials(self) -> Credentials:
        if self._scope.kubeconfig is None:
            return credentials.of_service_account(os.environ, credentials.SERVICE_ACCOUNT)
        return credentials.of_kubeconfig(Path(self._scope.kubeconfig), self._scope.context)


def _tls(found: Credentials) -> Tls:
    ca, cert, key = (name if name in found.pem else None for name in (CA, CERT, KEY))
    return Tls(ca=ca, cert=cert, key=key, server_name=found.server_name, read=found.pem.__getitem__)


def _decode[T](data: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ApiError(f"the answer is not that of a Kubernetes API server: {error}") from None


def _refusal(body: bytes, status: int = 0, retry_after: bytes = b"") -> ApiError:
    try:
        told = _decode(body, _Status)
    except ApiError:  # the page of a proxy
        told = _Status()
    status = status or told.code
    reason = f" ({' '.join(told.message.split()):.300})" if told.message else ""
    seconds = retry_after_seconds(retry_after, wall()) or (told.details or _Details()).retry_after_seconds
    return ApiError(f"the API server answers {status}{reason}{_ADVICE.get(status, '')}", status, seconds)
