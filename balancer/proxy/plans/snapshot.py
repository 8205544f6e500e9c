"""The configuration in the form that the data path uses. A snapshot never changes. A reload replaces it in one step.

A client connection keeps the plan of its listener until the plan is replaced and the connection is idle. An exchange
keeps its route until it ends. TLS contexts, patterns and counters are looked up once here, and never per request. Two
generations share the parts that are equal in both (`snapshot_builder`), so a small change needs little memory.
"""

import ssl
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from balancer.balancing.backend import Address, BackendState
from balancer.cache.rules.storing import CacheRules
from balancer.config import model
from balancer.config.model.effective_access_log import log_of
from balancer.config.schema.path_pattern import Groups
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.trusted_proxies import TrustedProxies
from balancer.protocols.http2.session import MISSING
from balancer.proxy.cache.cached_route import CachedRoute
from balancer.proxy.cache.results import Results
from balancer.proxy.exchange.encoded_response import ResponseEncoding
from balancer.proxy.exchange.hedge import HedgePlan
from balancer.proxy.exchange.late_fields import LateFields, UncachedErrors
from balancer.proxy.exchange.session_fields import SessionFields
from balancer.proxy.files.folder import Folder
from balancer.proxy.files.internal_files import InternalFiles
from balancer.proxy.gates.rate_limits import PerClient
from balancer.proxy.plans.challenges import Challenges, ChallengeTable, route_for
from balancer.proxy.plans.preflights import PreflightTable
from balancer.proxy.plans.route_edits import cors_of, edits_of, preflight_edits, redirect_edits
from balancer.proxy.upstream.pool_plan import AttemptTimeouts, Destination, PoolPlan
from balancer.proxy.upstream.queue_keys import key_text
from balancer.routing.edits import RouteEdits, lets_caches_store
from balancer.routing.error_pages import ErrorPages, Templates
from balancer.routing.late_edits import LateEdits
from balancer.routing.lookup_tables import LookupTables
from balancer.routing.rewrite import rewrite_target
from balancer.routing.route_answer import RouteAnswer
from balancer.routing.table import RoutingTable
from balancer.telemetry import metrics
from balancer.telemetry.access_line import head_of
from balancer.telemetry.chosen_log import ChosenLog
from balancer.telemetry.registry import Registry

if TYPE_CHECKING:
    from balancer.proxy.gates.gate import Gate

SAFE: Final = frozenset((b"GET", b"HEAD", b"OPTIONS"))


class _Destinations:
    """Makes the destinations of one route. `pools` has the pools of all destinations that were made."""

    __slots__ = ("_listener", "_plans", "_registry", "_route", "pools")

    def __init__(
        self, route: model.Route, listener: model.Listener, plans: Mapping[str, PoolPlan], registry: Registry
    ) -> None:
        self._route = route
        self._listener = listener
        self._plans = plans
        self._registry = registry
        self.pools: list[PoolPlan] = []

    def to(self, pool: str) -> Destination:
        route, listener, plan = self._route, self._listener, self._plans[pool]
        self.pools.append(plan)
        cells = self._registry.cells(metrics.REQUESTS, listener.name, route.name, pool)
        log_head = head_of(listener.name, route.name, pool) if log_of(listener, route) is None else None
        hedge = None if plan.hedge is None or route.hedge == "off" else HedgePlan(plan.hedge)
        return Destination(plan, AttemptTimeouts(plan.timeouts, route.timeouts), cells, log_head, hedge=hedge)


class RoutePlan:
    """A route of one listener.

    - `varying` has the header changes that depend on the request. The attributes `edit_*` have only the other changes.
    - `special` means that the route does more than just forward every request to the same pool.
    - `client_limit` is set if the route is `special` only because of a rate limit per client.
    - `handler` gets the requests in place of a pool. It is the route's folder, or the route's `cache` if there is no
      folder.
    - `stores_bodies` means that a pool of the route needs whole request bodies.
    - `redirects` has the changes for redirects of backends, or None if all responses have the same changes.
    - `translates` means that URLs in the requests of WebDAV clients may be changed.
    - `preflight` is the plan for CORS preflight requests, or None if the route has no CORS setting.
    - `priority` is None if all requests have the priority 0.
    """

    __slots__ = (
        "_read",
        "_write",
        "answer",
        "cache",
        "capture",
        "chosen_log",
        "client_limit",
        "destination",
        "duration",
        "edit_error",
        "edit_request",
        "edit_response",
        "encoding",
        "error_pages",
        "fallback",
        "gates",
        "handler",
        "internal_files",
        "log_head",
        "max_body",
        "name",
        "preflight",
        "priority",
        "redirects",
        "repeatable",
        "requests",
        "rewrite",
        "special",
        "stores_bodies",
        "timeout",
        "translates",
        "varying",
    )

    def __init__(
        self,
        route: model.Route,
        listener: model.Listener,
        pools: Mapping[str, PoolPlan],
        registry: Registry,
        templates: Templates,
        *,
        gates: Sequence["Gate"] = (),
        for_preflight: RouteEdits | None = None,
        cache_rules: CacheRules | None = None,
    ) -> None:
        """Settings of the route replace those of the listener (see `of_listener`). The exception is `headers`, where
        both apply. If `for_preflight` is given, the plan only answers preflight requests, with the header changes in
        that argument.
        """
        self.gates = gates
        self.name = route.name
        self.timeout = route.timeout
        self.max_body = route.max_body
        self.translates = route.rewrite_responses != "off"
        self.requests = registry.cells(metrics.REQUESTS, listener.name, route.name, "-")
        self.duration = registry.cells(metrics.REQUEST_DURATION, route.name)
        groups = Groups(route.match.path_regex)
        self.chosen_log = ChosenLog.of(listener, route, groups.names)
        usual = log_of(listener, route) is None
        self.log_head = head_of(listener.name, route.name, "-") if usual else None
        self.priority = None if route.priority == "0" else key_text(route.priority, groups.names)
        self.capture = groups.capture if groups.names else None
        self.rewrite: Callable[[RequestHead], bytes] | None = None
        rewrite = route.rewrite
        if rewrite is not None:
            self.rewrite = partial(_rewritten, rewrite, listener.ambiguous_path == "reject")
        self.error_pages = ErrorPages.of(route.error_pages or listener.error_pages, templates)
        self.internal_files = InternalFiles(route.internal_files, route.internal_deny) if route.internal_files else None
        self.answer: RouteAnswer | None = None
        self.handler: Folder | CachedRoute | None = None
        self.destination: Destination | None = None
        self._read: Destination | None = None
        self._write: Destination | None = None
        action = route.action
        made = _Destinations(route, listener, pools, registry)
        self.repeatable = route.retry_non_idempotent
        self.fallback = None if route.fallback is None else made.to(route.fallback)
        if isinstance(action, model.PoolAction):
            self.destination = made.to(action.pool)
        elif isinstance(action, model.SplitAction):
            self._read, self._write = made.to(action.read), made.to(action.write)
        elif isinstance(action, model.FilesAction):
            php, otherwise = (None if pool is None else made.to(pool) for pool in (action.php, action.otherwise))
            self.handler = Folder(action, php, otherwise)
        else:
            self.answer = RouteAnswer(action, groups.names)
        self.stores_bodies = any(pool.stores_bodies for pool in made.pools)
        edits = edits_of(listener, route, groups.names, made.pools)
        self.redirects = redirect_edits(edits, route, made.pools)
        compress = route.compress or listener.compress
        encoding = ResponseEncoding(compress) if compress is not None and compress.algorithms else None
        self.cache = None if cache_rules is None else CachedRoute(cache_rules, Results(registry, route.name), encoding)
        self.handler = self.handler or self.cache
        self._change_fields(edits)
        caches = any(map(lets_caches_store, (listener.headers, *listener.hosts.values(), route.headers)))
        self._change_bodies(encoding, made.pools, caches=caches)
        self.preflight: RoutePlan | None = None
        if for_preflight is not None:
            self._become_preflight(for_preflight)
            return
        answer = preflight_edits(listener, route, groups.names)
        if answer is not None:  # `copy.copy` does not work on objects of compiled classes
            self.preflight = RoutePlan(route, listener, pools, registry, templates, gates=gates, for_preflight=answer)

    def _change_fields(self, edits: RouteEdits) -> None:
        self.varying = edits.varying
        self.edit_request = edits.edit_request
        self.edit_response = edits.edit_response
        self.edit_error = edits.edit_error
        early = edits.varying is not None and not edits.varying.late
        answers = self.answer is not None or self.handler is not None
        self.special = early or answers or self.stores_bodies or bool(self.gates) or self.destination is None
        simple = not (early or answers or self.stores_bodies) and self.destination is not None and len(self.gates) == 1
        only: object = self.gates[0] if simple else None
        self.client_limit: PerClient | None = only if isinstance(only, PerClient) else None

    def _change_bodies(self, compress: ResponseEncoding | None, led: Iterable[PoolPlan], *, caches: bool) -> None:
        """Decide what happens to responses on their way to the client. `led` are all pools that can answer. `caches`
        means that the header changes let caches store responses.
        """
        encoding: ResponseEncoding | SessionFields | UncachedErrors | None
        encoding = compress
        if any(pool.affinity is not None and pool.affinity.cookies is not None for pool in led):
            encoding = SessionFields(encoding)
        if caches and led:
            encoding = UncachedErrors(encoding)
        late = self.varying if isinstance(self.varying, LateEdits) and self.varying.late else None
        self.encoding = encoding if late is None else LateFields(late, encoding)

    def _become_preflight(self, edits: RouteEdits) -> None:
        self.answer = RouteAnswer(model.RespondAction(status=204))
        self.gates = tuple(gate for gate in self.gates if not gate.checks_login)
        self._change_fields(edits)

    @staticmethod
    def of_listener(listener: model.Listener) -> object:
        """Return those settings of a listener that are copied into the plans of its routes."""
        shared = listener.cors, listener.compress, listener.error_pages, listener.access_log
        access = listener.allow, listener.deny, listener.rate_limits, listener.basic_auth, listener.forward_auth
        return listener.headers, listener.hosts, listener.ambiguous_path, shared, access, listener.satisfy

    def split(self, method: bytes) -> Destination:
        """Return the destination for `method`. This is for routes with two pools: one for safe methods (RFC 9110
        section 9.2.1), and one for all other methods.
        """
        destination = self._read if method in SAFE else self._write
        assert destination is not None
        return destination


def _rewritten(rewrite: model.Rewrite, strict: bool, head: RequestHead) -> bytes:
    return rewrite_target(rewrite, head.target, strict=strict)


def _challenge_plan(listener: model.Listener, registry: Registry, templates: Templates, text: str) -> RoutePlan:
    return RoutePlan(route_for(text), listener, {}, registry, templates)


AnyTable = RoutingTable[RoutePlan] | PreflightTable | ChallengeTable


class ListenerPlan:
    """The connection settings of a listener. `outdated` means that a reload has replaced or removed this plan."""

    __slots__ = (
        "_beginning",
        "bytes_in",
        "bytes_out",
        "carries_tcp",
        "chosen_log",
        "column",
        "connection_limits",
        "edits",
        "error_pages",
        "forwarded",
        "gauge",
        "half_close",
        "http2",
        "http10_keepalive",
        "limits",
        "log_head",
        "lookup_tables",
        "name",
        "outdated",
        "passthrough",
        "proxy_protocol",
        "reads_names",
        "requests",
        "scheme",
        "table",
        "tables",
        "timeouts",
        "tls",
        "trusted_proxies",
    )

    def __init__(
        self,
        listener: model.Listener,
        column: int,
        tables: Mapping[bytes, RoutingTable[RoutePlan]],
        tls: ssl.SSLContext | None,
        registry: Registry,
        *,
        templates: Templates,
        routes: Iterable[RoutePlan] = (),
        lookup_tables: LookupTables | None = None,
        passthrough: RoutingTable[RoutePlan] | None = None,
        challenges: Challenges | None = None,
    ) -> None:
        """`tables` holds one routing table for each scheme that the client can have used. `routes` are all routes in
        them. `passthrough` has the routes for TLS connections that are not decrypted.
        """
        self.name = listener.name
        # The listener's column in the shared table of connections; column 0 is the sum of all listeners.
        self.column = column
        self.outdated = False
        self.tls = tls
        self.scheme = b"http" if tls is None else b"https"
        self.passthrough = passthrough
        self.carries_tcp = listener.tcp is not None  # whether it forwards TCP connections, and not HTTP requests
        self.http2 = None if MISSING else listener.http2  # None means that clients cannot use HTTP/2
        self._beginning = tls, listener.proxy_protocol, self.carries_tcp, self.http2 is None
        self.reads_names = listener.tcp is not None and bool(listener.tcp.server_names)
        self.tables: Mapping[bytes, AnyTable] = _with_preflights(listener, tables, routes, registry, templates)
        if challenges is not None:
            bare = model.Listener(name=listener.name, bind=(), access_log=listener.access_log)
            plan_for = partial(_challenge_plan, bare, registry, templates)
            self.tables = {
                scheme: ChallengeTable(table, challenges.texts, plan_for) for scheme, table in self.tables.items()
            }
        self.table = self.tables[self.scheme]  # for clients that connect directly
        self.limits = listener.limits
        self.timeouts = listener.timeouts
        self.connection_limits = tuple(PerClient(limit) for limit in listener.rate_limits if limit.of_connections)
        self.half_close = listener.half_close == "allow"
        self.http10_keepalive = listener.http10_keepalive
        self.forwarded = listener.forwarded
        self.edits = edits_of(listener)  # the header changes for responses without a route
        self.error_pages = ErrorPages.of(listener.error_pages, templates)
        self.lookup_tables = lookup_tables
        self.trusted_proxies = TrustedProxies(listener.trusted_proxies)
        reporting = listener.proxy_protocol  # the load balancers that begin their connections with a PROXY header
        self.proxy_protocol = TrustedProxies(reporting) if reporting else None
        # The counters of requests without a route.
        self.requests = registry.cells(metrics.REQUESTS, listener.name, "-", "-")
        self.bytes_in = registry.cells(metrics.BYTES, listener.name, "in")
        self.bytes_out = registry.cells(metrics.BYTES, listener.name, "out")
        self.gauge = registry.cells(metrics.DOWNSTREAM_CONNECTIONS, listener.name)
        self.chosen_log = ChosenLog.of(listener)
        self.log_head = head_of(listener.name, "-", "-") if log_of(listener) is None else None

    def continues(self, plan: "ListenerPlan") -> bool:
        """Whether connections can switch from the older `plan` of the same listener to `self`.

        They cannot switch if the connection setup has changed. For example, if a reload requires certificates of
        clients, a client that connected earlier must not continue without one. New certificates of the listener itself
        make no difference, because its TLS context stays the same.
        """
        return self._beginning == plan._beginning

    def replace(self) -> None:
        """Mark the plan as outdated. Connections then use the newest plan as soon as they can."""
        self.outdated = True


def _with_preflights(
    listener: model.Listener,
    tables: Mapping[bytes, RoutingTable[RoutePlan]],
    routes: Iterable[RoutePlan],
    registry: Registry,
    templates: Templates,
) -> Mapping[bytes, RoutingTable[RoutePlan] | PreflightTable]:
    """Return tables that also find the plans for preflight requests, or the same tables if there are no CORS settings.

    In metrics and logs, preflight requests without a route have the route name `preflight`.
    """
    unrouted = None
    if cors_of(listener) is not None:
        route = model.Route(name="preflight", action=model.RespondAction(status=204))
        unrouted = RoutePlan(route, listener, {}, registry, templates).preflight
    elif all(plan.preflight is None for plan in routes):
        return tables
    return {scheme: PreflightTable(table, unrouted) for scheme, table in tables.items()}


BackendKey = tuple[str, str, Address]
"""The identity of a backend: its pool, name and address."""


class Snapshot(msgspec.Struct, frozen=True):
    """One generation of the configuration. Before it serves, each of its `updates` is called once. These functions
    change objects that are already in use.

    The next generation can reuse the objects in four mappings: `routes` (by listener and route), `contexts` (by
    settings), `templates` (by the path of the page), and `gate_files` (file contents for gates, by path).
    """

    config: model.Config
    listeners: Mapping[str, ListenerPlan]
    pools: Mapping[str, PoolPlan]
    backends: Mapping[BackendKey, BackendState]
    generation: int
    routes: Mapping[tuple[str, str], RoutePlan]
    contexts: Mapping[Hashable, ssl.SSLContext]
    updates: list[Callable[[], object]]
    templates: Templates = {}
    gate_files: Mapping[str, bytes] = {}
