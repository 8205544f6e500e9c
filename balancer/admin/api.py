"""The admin API: metrics, probes, the state of the pools, and changes of backends.

Every request is checked twice. Its Host field must be an IP address, `localhost` or a configured name. Without this
check, a web page could reach the API through a browser, with a domain that resolves to this machine (DNS rebinding).
Then its token (see `tokens`) or its certificate (see `route_rights`) decides what it may do.
/livez and /readyz need none.
Error messages explain the mistake in the request and reveal nothing about the daemon.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Protocol
from urllib.parse import parse_qs, unquote

import msgspec

from balancer import __version__
from balancer.admin import deployments
from balancer.admin.authors import Author
from balancer.admin.cache import CacheStatus
from balancer.admin.change_requests import BadRequestError, ChangeRequests, check_change
from balancer.admin.changes import (
    OutOfReachError,
    RefusedChangeError,
    SupervisorChanges,
    UncertainChangeError,
    UnknownBackendError,
)
from balancer.admin.coalescing import Coalesced
from balancer.admin.compiled_parts import COMPILED_PARTS
from balancer.admin.containers import ContainerList
from balancer.admin.coordination import CoordinationStatus
from balancer.admin.dashboard.files import page_file
from balancer.admin.floating import FloatingStatus
from balancer.admin.listener_status import Http3Status, UdpStatus
from balancer.admin.pool_summary import Excerpt
from balancer.admin.problems.kinds import Problem
from balancer.admin.refusal_status import RefusalStatus
from balancer.admin.route_rights import right_for, sees_values
from balancer.admin.scrape import Scrapes
from balancer.admin.status import BackendStatus, CertificateStatus, Lately, PoolStatus
from balancer.admin.tokens import PROBES, READABLE, Access, Tokens, TokenSource, TrustedRequest, problems_without_values
from balancer.config.schema.addresses import normal_name
from balancer.credentials.rights import NamedCredential
from balancer.telemetry.aggregate import Aggregate
from balancer.transport.api.host_check import HostCheck
from balancer.transport.api.http_server import Request, Response, error_response

READ = ("GET", "HEAD")
_BACKENDS = "/api/v1/pools/{pool}/backends"
_BACKEND = "/api/v1/pools/{pool}/backends/{name}"
# The starts of the paths that have no answer before the first configuration is in use.
_AFTER_START = (
    "/api/v1/config",
    "/api/v1/explain",
    "/api/v1/pools/",
    "/api/v1/reload",
    "/api/v1/restrictions",
    "/api/v1/shared-config/",
)

_POOLS_PER_TURN = 500  # after this many pools (about 5 ms), the event loop gets time for other work

type _Handler = Callable[
    ..., Awaitable[Response]
]  # called with the request, and with the names in the path of the request
type _Methods = dict[str, _Handler]
type Paths = dict[str, _Methods]
"""Paths of the API, each with the handlers of its methods. Handlers may raise BadRequestError."""


class SupervisorView(Protocol):
    """What the API reads from the supervisor."""

    def readiness(self) -> str | None:
        """Return the reason why the daemon is not ready, as a sentence for operators. Returns None if it is ready."""

    def remark(self) -> str:
        """Return a text about problems that need attention but do not stop the traffic, or ""."""

    async def problems(self) -> list[Problem]:
        """Return all problems that an operator should look at, except those derived from the state of the pools."""

    def removed_backends(self) -> dict[str, list[BackendStatus]]:
        """Return the removed backends that still have work, by the names of their pools."""

    async def listed_problems(self, own: Sequence[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
        """Return one problem for each cause, from the results of `problems` and `pools`."""

    async def aggregate(self) -> Aggregate:
        """Fetch the metrics of all workers, and add them to the metrics of the supervisor."""

    async def excerpt(self, names: Collection[str] | None = None) -> Excerpt | None:
        """Return the named pools, or else a summary of each. None if there are only a few pools."""

    async def pools(self) -> list[PoolStatus]:
        """Return the current state of every pool, in the order of the configuration file."""

    async def last_minute(self) -> Lately:
        """Return the requests of all clients, also those without a route or pool."""

    def certificates(self) -> list[CertificateStatus]:
        """Return the state of every automatic certificate."""

    def cache_status(self) -> CacheStatus | None:
        """Return the statistics of the cache, or None if no route has `cache`."""

    def refusals(self) -> list[RefusalStatus]:
        """Return the heads and connections that were refused in the last minute."""

    def http3_listeners(self) -> list[Http3Status]:
        """Return the state of every listener with HTTP/3."""

    def udp_listeners(self) -> list[UdpStatus]:
        """Return the state of every UDP listener."""

    def floating_address(self) -> FloatingStatus | None:
        """Return who holds the floating address, or None if there is none."""

    def containers(self) -> ContainerList:
        """Return the containers, and the routes that their labels define."""

    async def coordination(self) -> CoordinationStatus | None:
        """Return the state of the cluster, or None if this balancer belongs to no cluster."""

    def generation(self) -> int:
        """Return the number of the configuration in use, or 0 early in the start."""


class KnownRevocations(Protocol):
    @property
    def is_loaded(self) -> bool:
        """False until this process has read them from the cluster."""

    def is_revoked(self, credential: NamedCredential) -> bool: ...


class AdminApi:
    """Answers the requests of an `HttpServer`.

    `hosts` are additional host names, without a port, that the Host field may contain. `further` has more API paths,
    whose handlers are in other parts of the daemon. Without `revocations`, no certificate is accepted.
    """

    def __init__(
        self,
        view: SupervisorView,
        tokens: TokenSource,
        hosts: frozenset[str],
        changes: SupervisorChanges,
        further: Paths | None = None,
        *,
        revocations: KnownRevocations | None = None,
    ) -> None:
        self._view = view
        self._revocations = revocations
        self._public_reports = _Reports(view, changes, shown=problems_without_values)
        self._full_reports = _Reports(view, changes, shown=list)
        self._tokens = tokens
        self._hosts = HostCheck(hosts)
        self._changes = changes
        requests = ChangeRequests(changes)
        self.monitoring_paths: Paths = {  # the metrics port serves these to everybody
            "/metrics": reading(Scrapes(view.aggregate).answer),
            "/livez": reading(self._livez),
            "/readyz": reading(self._readyz),
        }
        self._addresses: Paths = {
            **self.monitoring_paths,
            "/api/v1/pools": reading(self._pools),
            "/api/v1/status": reading(self._status),
            "/api/v1/containers": reading(self._containers),
            "/api/v1/cluster": reading(self._coordination),
            "/api/v1/config": reading(self._config),
            "/api/v1/reload": {"POST": requests.reload},
            "/api/v1/upgrade": {"POST": requests.upgrade},
            _BACKENDS: {"POST": requests.post_backend},
            _BACKEND: {"PATCH": requests.patch_backend, "DELETE": requests.delete_backend},
            **(further or {}),
        }

    async def __call__(self, request: Request) -> Response:
        return await self._answer(request, is_owner=False)

    async def answer_owner(self, request: Request) -> Response:
        """For a Unix socket that only its owner can open. It replaces a generated token, but not a written one."""
        return await self._answer(request, is_owner=True)

    async def _answer(self, request: Request, *, is_owner: bool) -> Response:
        if not self._hosts.accepts(request.headers.get("host", "")):
            return error_response(
                403, "host_refused", "the Host must be an IP address, localhost, or a name in admin.hosts"
            )
        if request.method in READ and (file := page_file(request)) is not None:
            return file  # the page needs no token: it contains no data, and asks the user for the token
        is_probe = request.method in READ and request.path in PROBES  # a probe must not wait for a disk
        tokens = Tokens() if is_probe else await self._tokens.current()
        access = tokens.access(request.headers.get("authorization", ""))
        has_token = access is Access.FULL
        address, names = _pattern_of(request.path)
        methods = self._addresses.get(address)
        credential = request.client.credential
        if has_token or (is_owner and tokens.full is None):
            request = TrustedRequest(*msgspec.structs.astuple(request))
        elif credential is not None and not is_probe:
            refusal = self._refusal_of_name(credential)
            if refusal is None and methods is not None and request.method in methods:
                refusal = _lack_of_right(credential, request, address)
            if refusal is not None:
                return refusal
            request = _as_request_of(credential, request)
        elif refusal := _refusal(request, access, is_written=tokens.full is not None):
            return refusal
        if methods is None:
            return error_response(404, "not_found", f"unknown path; the known paths are {', '.join(self._addresses)}")
        handler = methods.get(request.method)
        if handler is None:
            allow = (("allow", ", ".join(methods)),)
            return error_response(405, "method_not_allowed", f"use {' or '.join(methods)}", allow)
        if not self._view.generation() and address.startswith(_AFTER_START):
            return error_response(503, "not_ready", "the daemon is still starting; try again in a moment")
        try:
            if request.method not in READ:
                check_change(request, with_token=has_token)
            return await handler(request, *names)
        except BadRequestError as error:
            return error_response(error.status, error.code, str(error))
        except UnknownBackendError as error:
            return error_response(404, error.code, str(error))
        except RefusedChangeError as error:
            return error_response(409, "refused", str(error))
        except OutOfReachError as error:
            return error_response(503, "out_of_reach", str(error))
        except UncertainChangeError as error:
            return error_response(504, "outcome_unknown", str(error))

    def _refusal_of_name(self, credential: NamedCredential) -> Response | None:
        revocations = self._revocations
        if revocations is not None and revocations.is_revoked(credential):
            return error_response(403, "revoked", f"the credential {credential.name} was revoked")
        if revocations is None or not revocations.is_loaded:
            reason = "this balancer has not reached its cluster since its start, so it cannot check credentials"
            return error_response(503, "not_ready", reason)
        return None

    async def _livez(self, request: Request) -> Response:
        return Response(200, b"live\n")

    async def _readyz(self, request: Request) -> Response:
        reason = self._view.readiness()
        if reason is not None:
            return error_response(503, "not_ready", reason)
        remark = self._view.remark()
        return Response(200, f"ready\n{remark}\n".encode() if remark else b"ready\n")

    async def _pools(self, request: Request) -> Response:
        query = parse_qs(request.query, keep_blank_values=True)
        reports = self._reports_for(request)
        if "only" in query:
            text = await reports.make_excerpt_text(set(query["only"]))
        elif "summary" in query:
            text = await reports.summary_text()
        else:
            text = await reports.pools_text()
        return Response(200, text, "application/json")

    async def _status(self, request: Request) -> Response:
        return Response(200, await self._reports_for(request).status_text(), "application/json")

    def _reports_for(self, request: Request) -> _Reports:
        return self._full_reports if isinstance(request, TrustedRequest) else self._public_reports

    async def _containers(self, request: Request) -> Response:
        return json_response(self._view.containers())

    async def _coordination(self, request: Request) -> Response:
        return json_response(await self._view.coordination() or {"enabled": False})

    async def _config(self, request: Request) -> Response:
        return json_response({"differs": await self._changes.differs(), "generation": self._view.generation()})


class _Reports:
    """The JSON of the status and the pools. `shown` returns problems as the readers of these texts may see them."""

    def __init__(
        self, view: SupervisorView, changes: SupervisorChanges, shown: Callable[[Iterable[Problem]], list[Problem]]
    ) -> None:
        self._view = view
        self._changes = changes
        self._shown = shown
        self.summary_text = Coalesced(self.make_excerpt_text)
        self.pools_text = Coalesced(self._make_pools_text)
        self.status_text = Coalesced(self._make_status_text)

    async def _make_pools_text(self) -> bytes:
        pools = await self._view.pools()
        own = await self._view.problems()
        problems = await self._view.listed_problems(own, pools)
        whole = Excerpt(problems=problems, pools=pools, last_minute=await self._view.last_minute())
        return await self._text_of(whole, own)

    async def make_excerpt_text(self, names: Collection[str] | None = None) -> bytes:
        excerpt = await self._view.excerpt(names)
        if excerpt is None:
            return await self.pools_text()
        return await self._text_of(excerpt, own=[])

    async def _text_of(self, excerpt: Excerpt, own: list[Problem]) -> bytes:
        pools = []
        for place, pool in enumerate(excerpt.pools, start=1):
            pools.append(msgspec.Raw(msgspec.json.encode(pool)))
            if place % _POOLS_PER_TURN == 0:
                await asyncio.sleep(0)
        known = {
            "problems": self._shown(excerpt.problems),
            "remarks": self._shown(own),
            "certificates": self._view.certificates(),
            "pools": pools,
            "last_minute": excerpt.last_minute,
            "generation": self._view.generation(),
            "version": __version__,
            "compiled_parts": COMPILED_PARTS,
        }
        if excerpt.summaries:
            known["summaries"] = excerpt.summaries
        if (cache := self._view.cache_status()) is not None:
            known["cache"] = cache
        if removed := self._view.removed_backends():
            known["removed"] = removed
        if overrides := self._changes.overrides():
            known["overrides"] = overrides
        if refusals := self._view.refusals():
            known["refusals"] = refusals
        if udp := self._view.udp_listeners():
            known["udp"] = udp
        if http3 := self._view.http3_listeners():
            known["http3"] = http3
        if (floating := self._view.floating_address()) is not None:
            known["floating_address"] = floating
        return msgspec.json.encode(known) + b"\n"

    async def _make_status_text(self) -> bytes:
        pools = await self._view.pools()
        known = {
            "problems": self._shown(await self._view.listed_problems(await self._view.problems(), pools)),
            "generation": self._view.generation(),
            "version": __version__,
        }
        return msgspec.json.encode(known) + b"\n"


def _lack_of_right(credential: NamedCredential, request: Request, pattern: str) -> Response | None:
    right = right_for(pattern, is_change=request.method not in READ)
    if right is None:
        return error_response(403, "not_allowed", "this needs the admin token, which no credential replaces")
    if credential.may(right):
        return None
    remedy = f"`balancer cluster credentials` gives it with --may {right}"
    return error_response(403, "not_allowed", f"the credential {credential.name} lacks the right `{right}`; {remedy}")


def _as_request_of(credential: NamedCredential, request: Request) -> Request:
    """The handlers read the author from the headers, where the caller could write any name."""
    author = Author.from_headers(request.headers).certified_as(credential.name)
    request = msgspec.structs.replace(request, headers=request.headers | dict(author.headers()))
    return TrustedRequest(*msgspec.structs.astuple(request)) if sees_values(credential) else request


def _refusal(request: Request, access: Access, *, is_written: bool) -> Response | None:
    """Return the answer to a request without full access, or None if it may pass."""
    is_readable = request.method in READ and request.path in READABLE
    if (access is Access.READ and is_readable) or (access is Access.NONE and request.path in PROBES):
        return None
    if access is Access.READ and is_written:
        return error_response(
            403, "read_only", "this token only reads metrics and status; use the token of admin.token_file"
        )
    advice = "" if is_written else "; `balancer token` prints it, for root and for the account that started the daemon"
    return error_response(
        401, "token_required", f"send Authorization: Bearer TOKEN{advice}", (("www-authenticate", "Bearer"),)
    )


def json_response(value: object) -> Response:
    return Response(200, msgspec.json.encode(value) + b"\n", "application/json")


def reading(handler: _Handler) -> _Methods:
    """Return the table of HTTP methods for a read-only path."""
    return dict.fromkeys(READ, handler)


def _pattern_of(path: str) -> tuple[str, tuple[str, ...]]:
    """Return the pattern that `path` matches, and the decoded names in `path`.

    If no pattern matches, `path` itself is returned as the pattern.
    """
    match path.split("/"):
        case ["", "api", "v1", "pools", pool, "backends"]:
            pattern, encoded = _BACKENDS, [pool]
        case ["", "api", "v1", "pools", pool, "backends", backend]:
            pattern, encoded = _BACKEND, [pool, backend]
        case ["", "api", "v1", "pools", pool, "deployment"]:
            pattern, encoded = deployments.PATH, [pool]
        case _:
            return path, ()
    try:
        return pattern, tuple(normal_name(unquote(name, errors="strict")) for name in encoded)
    except UnicodeDecodeError:  # no pool and no backend can have such a name
        return path, ()
