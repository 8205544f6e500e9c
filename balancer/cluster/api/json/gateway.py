"""etcd's v3 JSON API over HTTP, as the gateway of etcd 3.5 serves it.

Each method is a POST of one JSON object to its own path. Watch, keepalive and observe answer with a stream of objects.
This module checks Host and Origin. Routes, encoding, streams and errors have modules of their own.
"""

from typing import Final
from urllib.parse import parse_qsl, unquote

import msgspec

from balancer import __version__
from balancer.cluster.api.dispatcher import WAITING, Dispatcher
from balancer.cluster.api.json.backup_stream import backup_route
from balancer.cluster.api.json.errors import JSON, PERMISSION_DENIED, error_answer, refusal
from balancer.cluster.api.json.methods import Route, route_of
from balancer.cluster.api.json.required_leader import call_with_leader, requires_leader, stream_with_leader
from balancer.cluster.api.json.routes import PATHS
from balancer.cluster.api.json.streams import GatewayStreams
from balancer.cluster.api.messages import API_VERSION
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.store.checks import REQUEST_MAX
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import DISK_HANGS, NO_SPACE
from balancer.transport.api.host_check import HostCheck
from balancer.transport.api.http_rules import OpenHttp2
from balancer.transport.api.http_server import Budget, HttpServer, Request, Response

# Bytes of a request body. This is enough for REQUEST_MAX bytes as base64, and for the JSON around them.
BODY_MAX: Final = REQUEST_MAX * 4 // 3 + 512 * 1024
CONNECTIONS_MAX: Final = 4096  # each watch and each waiting lock request needs a connection

_TEXT: Final = "text/plain; charset=utf-8"
# In these methods, the request is a stream as well, and not only the answer.
_STREAMS: Final = frozenset(["/v3/watch", "/v3/lease/keepalive"])
_STREAMED_ANSWERS: Final = _STREAMS | {"/v3/election/observe"}
_UNSERVED: Final = frozenset(
    f"/v3/{folder}/{name}"
    for folder, names in {
        "cluster/member": ("update",),
        "maintenance": ("alarm", "defragment", "hash", "snapshot", "downgrade"),
    }.items()
    for name in names
)
"""Methods of etcd 3.5 that this service does not have."""


class Gateway:
    """The handler for `HttpServer`.

    - `hosts`: further names that are allowed in the Host field, without ports. IP addresses and localhost are always
      allowed.
    - `metrics` serves the page /metrics, if it is given.
    - `own`: only the balancer's own parts can reach this gateway. Their requests have the user OWN_USER.
    - `engine`: the name of the consensus engine, for the page /version.
    """

    def __init__(
        self,
        service: CoordinationService,
        *,
        metrics: Route | None = None,
        hosts: frozenset[str] = frozenset(),
        own: bool = False,
        engine: str = "",
    ) -> None:
        self._service = service
        self._engine = engine
        self._hosts = HostCheck(hosts)
        self.dispatcher = dispatcher = Dispatcher(service, Budget(), own=own)
        streams = GatewayStreams(dispatcher)
        routes = {name: route_of(name, dispatcher) for name in set(PATHS.values())}
        self._methods: dict[str, Route] = {
            **{path: routes[name] for path, name in PATHS.items()},
            "/v3/watch": streams.watch,
            "/v3/lease/keepalive": streams.keep_alive,
            "/v3/election/observe": streams.observe,
            "/v3/balancer/snapshot": backup_route(service, dispatcher.callers),
        }
        self._pages: dict[str, Route] = {"/version": self._version, "/health": self._health}
        if metrics is not None:
            self._pages["/metrics"] = metrics

    def server(self, *, connections_max: int = CONNECTIONS_MAX, http2: OpenHttp2 | None = None) -> HttpServer:
        """Return an HTTP server for this API: with streams, large bodies, and refusals in etcd's form."""
        return HttpServer(
            self,
            connections_max=connections_max,
            body_max=BODY_MAX,
            streamed=_is_streamed,
            cancel_when_gone=True,
            refusal=refusal,
            budget=self.dispatcher.budget,
            http2=http2,
        )

    async def __call__(self, request: Request) -> Response:
        host = request.headers.get("host", "")
        origin = request.headers.get("origin")
        if not self._hosts.accepts(host) or (origin is not None and not self._hosts.same_origin(origin, host)):
            return error_answer(
                PERMISSION_DENIED, "the Host must be an IP address, localhost or a configured name; no foreign Origin"
            )
        path = _path_of(request)
        method = self._methods.get(path)
        if method is not None:
            if request.method != "POST":
                return _not_allowed("POST")
            if not requires_leader(request):
                return await method(request)
            serve = stream_with_leader if path in _STREAMED_ANSWERS else call_with_leader
            return await serve(self.dispatcher.leader, method, request)
        page = self._pages.get(path)
        if page is not None:
            allowed = ("GET", "HEAD") if path == "/metrics" else ("GET",)
            return await page(request) if request.method in allowed else _not_allowed(", ".join(allowed))
        if path in _UNSERVED:
            if request.method != "POST":
                return _not_allowed("POST")
            return error_answer(Code.UNIMPLEMENTED, f"{path} is not served by this balancer")
        return Response(404, b"Not Found\n" if path.startswith("/v3/") else b"404 page not found\n", _TEXT)

    async def _version(self, request: Request) -> Response:
        minor = API_VERSION.rpartition(".")[0]
        versions = {"etcdserver": API_VERSION, "etcdcluster": f"{minor}.0", "balancer": __version__}
        if self._engine:
            versions["engine"] = self._engine
        if (admin_url := self._service.users.admin_token.admin_url) is not None:
            versions["admin"] = admin_url
        if self._service.users.admin_token.has_cluster_token:
            versions["trust"] = "token"
        return Response(200, msgspec.json.encode(versions), JSON)

    async def _health(self, request: Request) -> Response:
        """Report whether this member can write. With ?serializable=true, a local read is enough."""
        query = parse_qsl(request.query)
        try:
            reason = "" if ("serializable", "true") in query else await self._why_unhealthy(query)
        except CoordinationError as error:
            reason = f"RANGE ERROR:{error.message}"
        health = {"health": "false" if reason else "true", "reason": reason}
        return Response(503 if reason else 200, msgspec.json.encode(health), _TEXT)

    async def _why_unhealthy(self, query: list[tuple[str, str]]) -> str:
        """Return a reason in etcd's words where it has them, or "". Raises CoordinationError if a read fails."""
        status = await self._service.status()
        if hang := next((error for error in status.errors if error.startswith(DISK_HANGS)), ""):
            return hang
        if NO_SPACE.message in status.errors and ("exclude", "NOSPACE") not in query:
            return "ALARM NOSPACE"
        if not status.leader:
            return "RAFT NO LEADER"
        if failure := await self._service.write_failure():
            return f"WRITE ERROR:{failure}"
        await self._service.catch_up()
        return ""


def is_open_ended(request: Request) -> bool:
    """Whether the request opens a stream, or waits for a lock."""
    path = _path_of(request)
    return path in _STREAMED_ANSWERS or PATHS.get(path) in WAITING


def _is_streamed(request: Request) -> bool:
    return request.method == "POST" and _path_of(request) in _STREAMS


def _path_of(request: Request) -> str:
    """Return the decoded path. /v3beta/ is an old name of /v3/."""
    path = request.path
    if "%" in path:
        path = unquote(path)
    return f"/v3/{path.removeprefix('/v3beta/')}" if path.startswith("/v3beta/") else path


def _not_allowed(allowed: str) -> Response:
    return Response(405, b"Method Not Allowed\n", _TEXT, (("allow", allowed),))
