"""Makes the plans of routes, and the routing tables of a listener. Patterns and counters are looked up once here, and
never per request.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from balancer.cache.rules.storing import CacheRules
from balancer.config import model
from balancer.config.model.access_rules import knows_visitors
from balancer.config.model.effective_access_log import log_of
from balancer.config.schema.path_pattern import Groups
from balancer.proxy.cache.cached_route import CachedRoute
from balancer.proxy.cache.results import Results
from balancer.proxy.exchange.encoded_response import ResponseEncoding
from balancer.proxy.exchange.grpc_adapter import CallFilter
from balancer.proxy.exchange.late_fields import LateFields, UncachedErrors
from balancer.proxy.exchange.listener_plan import AnyTable
from balancer.proxy.exchange.route_plan import Gate, Handler, ResponseFilter, RoutePlan
from balancer.proxy.exchange.session_fields import SessionFields
from balancer.proxy.files.folder import Folder
from balancer.proxy.files.guarded_files import GuardedScripts
from balancer.proxy.files.internal_files import InternalFiles
from balancer.proxy.functions.request_view import RequestView
from balancer.proxy.functions.route_function import RouteFunction
from balancer.proxy.gates.preparations import preparations_of
from balancer.proxy.gates.route_gates import guards_of, has_private_responses
from balancer.proxy.plans.challenges import Challenges, ChallengeTable, route_for
from balancer.proxy.plans.preflights import PreflightTable
from balancer.proxy.plans.route_edits import announcement, cors_of, edits_of, preflight_edits, redirect_edits
from balancer.proxy.upstream.hedge import HedgePlan
from balancer.proxy.upstream.mirror import MirrorPlan
from balancer.proxy.upstream.pool_plan import OF_CALLS, AttemptTimeouts, Destination, PoolPlan
from balancer.proxy.upstream.pool_shares import PoolShares
from balancer.proxy.upstream.queue_keys import key_text
from balancer.routing.edits import RouteEdits, lets_caches_store
from balancer.routing.error_pages import ErrorPages, Templates
from balancer.routing.file_guards import FileGuards
from balancer.routing.late_edits import LateEdits
from balancer.routing.preflight_routes import PreflightRoutes
from balancer.routing.rewrite import Rewriter
from balancer.routing.route_answer import RouteAnswer
from balancer.routing.table import RoutingTable
from balancer.telemetry import metrics
from balancer.telemetry.access_line import head_of
from balancer.telemetry.chosen_log import ChosenLog
from balancer.telemetry.registry import Registry


def shared_settings(listener: model.Listener) -> object:
    """Return those settings of a listener that are copied into the plans of its routes."""
    shared = listener.cors, listener.compress, listener.error_pages, listener.access_log
    access = listener.allow, listener.deny, listener.rate_limits, listener.basic_auth, listener.forward_auth
    return (
        listener.headers,
        announcement(listener),
        listener.hosts,
        listener.ambiguous_path,
        shared,
        access,
        listener.satisfy,
        knows_visitors(listener),
        listener.jwt,
        listener.oidc,
        listener.token_values,
        listener.maps if listener.token_values else None,  # see `gate_order`
    )


def _handler(
    action: model.Action,
    to: Callable[[str], Destination],
    cache: CachedRoute | None,
    guards: FileGuards | None,
    *,
    world_readable: bool,
) -> Handler | None:
    through_cache = None if cache is None else cache.serve
    if isinstance(action, model.FilesAction):
        php, otherwise = (None if pool is None else to(pool) for pool in (action.php, action.otherwise))
        return Folder(action, php, otherwise, through_cache, guards, world_readable=world_readable)
    return GuardedScripts(guards, through_cache) if guards is not None and guards.are_possible else cache


class RoutePlanner:
    """Makes plans for the routes of one listener. Settings of a route replace those of the listener. The exception is
    `headers`, where both apply.
    """

    def __init__(
        self,
        listener: model.Listener,
        pools: Mapping[str, PoolPlan],
        registry: Registry,
        templates: Templates,
        *,
        world_readable: bool = False,
    ) -> None:
        """With `world_readable`, routes send only the files that every account can read."""
        self._world_readable = world_readable
        self._listener = listener
        self._pools = pools
        self._registry = registry
        self._templates = templates

    def plan(
        self,
        route: model.Route,
        *,
        gates: tuple[Gate, ...] = (),
        cache_rules: CacheRules | None = None,
        function_socket: bytes = b"",
        checked_headers: frozenset[str] = frozenset(),
        file_guards: FileGuards | None = None,
        for_preflight: RouteEdits | None = None,
    ) -> RoutePlan:
        """With `for_preflight`, the plan only answers preflight requests, with these header changes."""
        listener, registry, action = self._listener, self._registry, route.action
        groups = Groups(route.match.path_regex)
        pools = [self._pools[name] for name in route.answering_pools]
        edits = edits_of(listener, route, groups.names, pools)
        requests = registry.cells(metrics.REQUESTS, listener.name, route.name, "-")
        plan = RoutePlan(
            route.name, requests, registry.cells(metrics.REQUEST_DURATION, route.name), for_preflight or edits
        )
        plan.gates = (*preparations_of(route, pools), *gates)
        plan.timeout, plan.max_body = route.timeout, route.max_body
        plan.guards = guards_of(listener, route, has_scripts=any(pool.is_fastcgi for pool in pools))
        plan.carries_calls = any(pool.is_http2 for pool in pools)
        plan.translates = route.rewrite_responses != "off"
        plan.chosen_log = ChosenLog.of(listener, route, groups.names)
        plan.log_head = self._log_head(route, "-")
        plan.capture = groups.capture if groups.names else None
        if route.rewrite is not None:
            strict = listener.ambiguous_path == "reject"
            names_file = isinstance(action, model.FilesAction)
            plan.rewrite = Rewriter(route.rewrite, strict=strict, names_file=names_file).target_of
        plan.error_pages = ErrorPages.of(route.error_pages or listener.error_pages, self._templates)
        if route.internal_files:
            plan.send_file = InternalFiles(
                route.internal_files, route.internal_deny, world_readable=self._world_readable
            ).send
        plan.redirects = redirect_edits(edits, route, pools)
        compress = route.compress or listener.compress
        encoding = ResponseEncoding(compress) if compress is not None and compress.algorithms else None
        plan.filter = self._filter(route, encoding, pools, edits)
        cache = None if cache_rules is None else CachedRoute(cache_rules, Results(registry, route.name), encoding)
        plan.on_uncached = None if cache is None else cache.passes

        to = partial(self._destination, route, groups.names)
        to = partial(to, fallback=None if route.fallback is None else to(route.fallback, is_fallback=True))
        plan.handler = _handler(action, to, cache, file_guards, world_readable=self._world_readable)
        if isinstance(action, model.PoolAction):
            plan.destination = to(action.pool)
        elif isinstance(action, model.SplitAction):
            plan.read, plan.write = to(action.read), to(action.write)
        elif isinstance(action, model.SharesAction):
            plan.shares = PoolShares(action, {name: to(name) for name in action.serving}, groups.names)
        elif not isinstance(action, model.FilesAction):
            plan.answer = RouteAnswer(action, groups.names)

        if for_preflight is not None:
            plan.answer = RouteAnswer(model.RespondAction(status=204))
            plan.gates = tuple(gate for gate in gates if not gate.checks_login)
        elif (answer := preflight_edits(listener, route, groups.names)) is not None:
            plan.preflight = self.plan(route, gates=gates, for_preflight=answer)
        if route.python is not None and for_preflight is None:
            choices = {name: to(name) for name in route.python.pools}
            view = RequestView(listener, route, groups.names, checked_headers)
            plan.ask_function = RouteFunction(route, function_socket, choices, view).ask
        if route.mirror and plan.answer is None:
            plan.mirrors = [MirrorPlan(each, self._pools[each.pool], route.name, registry) for each in route.mirror]
        steps = plan.answer, plan.handler, plan.ask_function, plan.mirrors  # `Exchange.act` takes them
        has_early_edits = plan.edits.varying is not None and not plan.edits.varying.late
        needs_act = has_early_edits or any(step is not None for step in steps)
        plan.only_forwards = plan.destination is not None and not needs_act
        plan.special = bool(plan.gates) or not plan.only_forwards
        return plan

    def _destination(
        self,
        route: model.Route,
        groups: Sequence[str],
        name: str,
        *,
        fallback: Destination | None = None,
        is_fallback: bool = False,
    ) -> Destination:
        pool, hedge = self._pools[name], None
        if pool.hedge is not None and route.hedge != "off":
            hedge = HedgePlan(pool.hedge)
        return Destination(
            pool,
            AttemptTimeouts(pool.timeouts, route.timeouts, pool.events_idle),
            self._registry.cells(metrics.REQUESTS, self._listener.name, route.name, name),
            self._log_head(route, name),
            route=route.name,
            call_timeouts=AttemptTimeouts(pool.timeouts, {**OF_CALLS, **route.timeouts}) if pool.is_http2 else None,
            hedge=hedge,
            fallback=None if fallback is None or fallback.pool.state is pool.state else fallback,
            is_fallback=is_fallback,
            repeatable=route.retry_non_idempotent,
            priority=None if route.priority == "0" else key_text(route.priority, groups),
        )

    def _log_head(self, route: model.Route, pool: str) -> bytes | None:
        listener = self._listener
        return head_of(listener.name, route.name, pool) if log_of(listener, route) is None else None

    def _filter(
        self, route: model.Route, encoding: ResponseEncoding | None, pools: Sequence[PoolPlan], edits: RouteEdits
    ) -> ResponseFilter | None:
        """Return what happens to responses on their way to the client. Each filter calls the one made before it."""
        listener = self._listener
        chain: ResponseFilter | None = encoding
        if any(pool.is_http2 for pool in pools):
            chain = CallFilter(chain)
        if any(pool.affinity is not None and pool.affinity.codes is not None for pool in pools):
            chain = SessionFields(chain)
        if pools and any(map(lets_caches_store, (listener.headers, *listener.hosts.values(), route.headers))):
            chain = UncachedErrors(chain, is_private=has_private_responses(listener, route))
        if isinstance(edits.varying, LateEdits) and edits.varying.late:
            chain = LateFields(edits.varying, chain)
        return chain

    def tables(
        self,
        tables: Mapping[bytes, RoutingTable[RoutePlan]],
        routes: Sequence[tuple[model.Route, RoutePlan]],
        challenges: Challenges | None,
        logins: Callable[[model.Listener, bytes, AnyTable], AnyTable],
    ) -> Mapping[bytes, AnyTable]:
        """Put CORS preflights, `logins` and ACME challenges in front of `tables`, which contain `routes`.

        In metrics and logs, preflight requests without a route have the route name `preflight`.
        """
        listener = self._listener
        wrapped: Mapping[bytes, AnyTable] = tables
        unrouted = None
        if cors_of(listener) is not None:
            unrouted = self.plan(model.Route(name="preflight", action=model.RespondAction(status=204))).preflight
        if unrouted is not None or any(plan.preflight is not None for _, plan in routes):
            every = plain = PreflightRoutes((route.match, cors_of(listener, route), plan) for route, plan in routes)
            if listener.redirect_to_https is not None:
                served = (each for each in routes if each[0].name in listener.plain_routes)
                plain = PreflightRoutes((route.match, cors_of(listener, route), plan) for route, plan in served)
            wrapped = {
                scheme: PreflightTable(table, plain if scheme == b"http" else every, unrouted)
                for scheme, table in tables.items()
            }
        wrapped = {scheme: logins(listener, scheme, table) for scheme, table in wrapped.items()}
        if challenges is None:
            return wrapped
        bare = model.Listener(name=listener.name, bind=(), access_log=listener.access_log)
        answer = RoutePlanner(bare, {}, self._registry, self._templates)._answer_with
        return {scheme: ChallengeTable(table, challenges.texts, answer) for scheme, table in wrapped.items()}

    def _answer_with(self, text: str) -> RoutePlan:
        return self.plan(route_for(text))
