"""Builds a Snapshot from a configuration while another snapshot is in use. The steps are so short that the worker
continues to serve requests.

Invariant: nothing that is in use changes until the updates of the new snapshot are applied. Plans with equal settings
are reused. Backends with the same pool, name and address are reused as well, with their connections and counters.
A renamed pool keeps its state, so exchanges that began under the old name still pick among the present backends.
"""

import asyncio
import functools
import ssl
from collections.abc import Callable, Generator, Hashable, Mapping, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING

import msgspec

from balancer.balancing.backend import Address, BackendState, LoadTable
from balancer.balancing.pool import PoolState, same_strategy, strategy_of
from balancer.balancing.strategies.strategy import Strategy
from balancer.cache.rules.fingerprint import cached_pool
from balancer.cache.rules.keys import sticky_cookies
from balancer.cache.rules.storing import CacheRules
from balancer.clock import monotonic
from balancer.config import model
from balancer.config.guarded_paths.protections import Protection, protections
from balancer.config.model.errors import page_files
from balancer.config.model.network_lists import network_lists
from balancer.config.model.sticky import SHARED_SECRET
from balancer.config.model.tcp_routes import for_tcp, passthrough_routes, tcp_routes
from balancer.config.model.tokens import all_logins
from balancer.config.session_labels import NO_PAST
from balancer.protocols.http1.network_sets import SHORT, networks_of
from balancer.protocols.http2 import client_session
from balancer.protocols.http2.session import MISSING
from balancer.protocols.logins.signatures import load_libraries
from balancer.proxy.exchange.listener_plan import AnyTable, ListenerPlan
from balancer.proxy.exchange.route_plan import RoutePlan
from balancer.proxy.files.disk.file_modes import is_root_by_default
from balancer.proxy.gates.gate import GateSources
from balancer.proxy.gates.rate_limits import PerClient
from balancer.proxy.gates.route_gates import gate_files, gate_pools, gates_of, guards_of, slow_parts
from balancer.proxy.logins.login_plans import LoginPlans, settings_of
from balancer.proxy.plans.challenges import Challenges, uses_challenges
from balancer.proxy.plans.login_tables import with_logins
from balancer.proxy.plans.route_edits import edits_of
from balancer.proxy.plans.routes import RoutePlanner, shared_settings
from balancer.proxy.plans.snapshot import BackendKey, Snapshot
from balancer.proxy.upstream.affinity import affinity_of
from balancer.proxy.upstream.backend_counters import BackendCounters
from balancer.proxy.upstream.connections.pool import BackendConnections, Tls
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.routing.edits import forget_shared_editors
from balancer.routing.error_pages import Templates
from balancer.routing.file_guards import FileGuards
from balancer.routing.guards import Guards, named_hosts
from balancer.routing.lookup_tables import LookupTables
from balancer.routing.match import compile_paths
from balancer.routing.page_template import Template
from balancer.routing.table import RoutingTable
from balancer.telemetry.access_line import escape
from balancer.telemetry.registry import Registry
from balancer.transport.tls.contexts import (
    Contexts,
    Digests,
    client_context,
    client_key,
    server_context,
    shown_certificates,
)
from balancer.transport.tls.listener_context import ListenerContext, ShownCertificates
from balancer.transport.tls.session_tickets import TicketSecret

if TYPE_CHECKING:
    from random import Random

    from balancer.proxy.logins.providers import Providers

SHORT_SLICE, SLICE = 0.001, 0.005  # the least and the most seconds of building before the event loop can run
_NO_VALIDATIONS: Mapping[str, ssl.SSLContext] = {}

type Connect = Callable[[model.Pool, BackendState, Tls | None], BackendConnections]
type Steps = Generator[Callable[[], object] | None, object, Snapshot]
"""Yields None where a pause is possible. Also yields functions that may take milliseconds: the caller runs each
function and sends back its result.
"""
type Pauses = Generator[Callable[[], object] | None, object]
type OneContext = Generator[Callable[[], object] | None, object, ssl.SSLContext]


class SnapshotBuilder:
    """Builds one snapshot.

    `old` is the snapshot in use. `draining` lists removed backends that still have requests. `columns` are the
    listeners' columns in the table of connections that all workers share.
    """

    def __init__(
        self,
        config: model.Config,
        resolved: Sequence[model.ResolvedBackend],
        files: Mapping[str, bytes],
        *,
        generation: int,
        columns: Mapping[str, int],
        old: Snapshot | None,
        draining: Mapping[BackendKey, BackendState],
        loads: LoadTable,
        registry: Registry,
        rng: Random,
        connect: Connect,
        challenges: Challenges | None = None,
        tickets: TicketSecret | None = None,
        providers: Providers | None = None,
    ) -> None:
        self._providers = providers
        self._logins: LoginPlans | None = None
        self._protections: Mapping[tuple[str, str], Protection] = {}
        self._sticky_cookies = sticky_cookies(config)
        self._challenges = challenges if uses_challenges(config) else None
        self._tickets = tickets
        self._world_readable = is_root_by_default(config.user)
        self._config = config
        self._files = files
        self._generation = generation
        self._columns = columns
        self._old = old
        self._known = {**draining, **({} if old is None else old.backends)}
        self._loads = loads
        self._registry = registry
        self._rng = rng
        self._connect = connect
        self._by_pool: dict[str, list[model.ResolvedBackend]] = {pool.name: [] for pool in config.pools}
        for entry in resolved:
            self._by_pool[entry.pool].append(entry)
        self._digests = Digests(files)
        self._contexts: dict[Hashable, ssl.SSLContext] = {}
        self._backends: dict[BackendKey, BackendState] = {}
        self._pools: dict[str, PoolPlan] = {}
        self._kept: set[str] = set()
        self._routes: dict[tuple[str, str], RoutePlan] = {}
        self._listeners: dict[str, ListenerPlan] = {}
        self._templates: dict[str, Template] = {}
        self._guards: dict[str, object] = {}
        self._gate_files: dict[str, bytes] = {}
        self._updates: list[Callable[[], object]] = []

    def steps(self) -> Steps:
        """Build the snapshot. Raises ValueError, which names the file or value that cannot be used."""
        forget_shared_editors()
        compile_paths.cache_clear()
        before = {} if self._old is None else {pool.name: pool for pool in self._old.config.pools}
        former = self._former_names()
        for pool in self._config.pools:
            # The check of the file has passed if the missing part was installed after this process had started.
            if client_session.MISSING and pool.http2_key:
                raise ValueError(
                    f"pools.{pool.name}.{'.'.join(pool.http2_key)}: HTTP/2 to backends is not available, because "
                    f"{client_session.MISSING}; after that, run `balancer upgrade`, or restart the daemon"
                )
            context = None
            if pool.tls is not None:
                context = yield from self._client_context(pool.tls)
            if self._keep_pool(pool, before.get(pool.name), context):
                yield None
            else:
                yield from self._pool(pool, before.get(former.get(pool.name, "")), context)
        changed = {name: entries for name, entries in self._by_pool.items() if name not in self._kept}
        if self._old is not None and changed:  # after a change of backends, the old snapshot continues
            self._updates.append(functools.partial(self._old.resolved.update, changed))
        yield from self._network_sets()
        yield from self._error_pages()
        yield from self._token_logins()
        if self._config.routes:
            yield self._find_protections
        yield from self._all_listeners()
        return Snapshot(
            config=self._config,
            listeners=self._listeners,
            pools=self._pools,
            backends=self._backends,
            generation=self._generation,
            routes=self._routes,
            contexts=self._contexts,
            updates=self._updates,
            templates=self._templates,
            gate_files=self._gate_files,
            guards=self._guards,
            logins=self._logins,
            protections=self._protections,
            sticky_cookies=self._sticky_cookies,
            files=self._files,
            resolved=self._by_pool,
            kept=self._kept,
        )

    # ---- TLS

    def _client_context(self, tls: model.PoolTls) -> OneContext:
        """Return the context for these settings and files. If nothing changed, return the context in use, so that
        clients can resume TLS sessions.
        """
        key = client_key(tls, self._digests)
        known = self._contexts.get(key) or (None if self._old is None else self._old.contexts.get(key))
        if known is None:
            made = yield functools.partial(client_context, key[0], self._files)
            assert isinstance(made, ssl.SSLContext)
            known = made
        self._contexts[key] = known
        return known

    def _server_context(self, listener: str, tls: model.ListenerTls) -> OneContext:
        """Return the context of a listener. If only certificates changed, reuse the current context, and register an
        update that replaces its certificates.
        """
        trust = None if tls.client_ca is None else self._digests.of(tls.client_ca)
        key = (listener, tls.min_version, tls.client_auth, trust, tls.alpn)
        old: Contexts = {} if self._old is None else self._old.contexts
        known = {**old, **self._contexts}
        context: object = old.get(key)
        validations = _NO_VALIDATIONS if self._challenges is None else self._challenges.contexts
        if isinstance(context, ListenerContext):
            shown = yield functools.partial(shown_certificates, tls, self._files, known, context.certificates)
            assert isinstance(shown, ShownCertificates)
            if shown is not context.certificates or validations is not context.validations:
                self._updates.append(functools.partial(context.show, shown))
                self._updates.append(functools.partial(context.expect, validations))
        else:
            context = yield functools.partial(
                server_context, tls, self._files, known, tickets=self._tickets, purpose=repr(key).encode()
            )
            assert isinstance(context, ListenerContext)
            shown = context.certificates
            context.expect(validations)
        self._contexts.update(shown.contexts)
        self._contexts[key] = context
        return context

    # ---- pools

    def _former_names(self) -> dict[str, str]:
        """Return for each pool the name of the old pool that it continues. A renamed pool has kept some slots."""
        if self._old is None:
            return {}
        owners = {backend.slot: backend.pool for backend in self._old.backends.values()}
        former = {name: owners[one.slot] for name, each in self._by_pool.items() for one in each if one.slot in owners}
        taken = set(former.values())
        return {name: name for name in self._by_pool if name not in taken} | former

    def _keep_pool(self, pool: model.Pool, before: model.Pool | None, context: ssl.SSLContext | None) -> bool:
        """Take over the plan and the backends of `pool`, if all that they are made from is the same."""
        old = self._old
        if old is None or pool != before or self._by_pool[pool.name] != old.resolved.get(pool.name):
            return False
        plan = old.pools[pool.name]
        if plan.affinity is not None and plan.affinity.secret != self._session_secret(pool):
            return False
        backends = plan.state.backends
        if context is not None and any(each.connections.tls is not context for each in backends):
            return False
        self._pools[pool.name] = plan
        self._kept.add(pool.name)
        for each in backends:
            self._backends[each.pool, each.name, each.address] = each
        return True

    def _pool(self, pool: model.Pool, before: model.Pool | None, context: ssl.SSLContext | None) -> Pauses:
        members = []
        rebuild = False
        for entry in self._by_pool[pool.name]:
            key = (entry.pool, entry.name, Address(*entry.address))
            backend = self._known.get(key)
            tls = None
            if context is not None and pool.tls is not None:
                tls = (context, pool.tls.name_for(entry.host), pool.tls.follows_host(entry.host))
            if backend is None or backend.slot != entry.slot:  # a rename can bring back a name with another slot
                backend = BackendState(pool=entry.pool, name=entry.name, address=key[2], slot=entry.slot)
                backend.log_name = escape(entry.name)
                backend.counters = BackendCounters(self._registry, entry.pool, entry.name)
                backend.connections = self._connect(pool, backend, tls)
                BackendUpdate(backend, entry, pool, tls, self._connect).apply()
            else:
                update = BackendUpdate(backend, entry, pool, tls, self._connect)
                if update.differs():
                    rebuild = rebuild or update.changes_picks()
                    self._updates.append(update.apply)
            self._backends[key] = backend
            members.append(backend)
            yield None
        known = None if self._old is None or before is None else self._old.pools.get(before.name)
        if known is None or before is None:
            strategy = strategy_of(pool, self._loads, self._rng)
            self._pools[pool.name] = self._plan(pool, PoolState(pool.name, strategy, members, self._loads), strategy)
            return
        same = same_strategy(before, pool)
        strategy = known.strategy if same else strategy_of(pool, self._loads, self._rng)
        if rebuild or not same or known.state.backends != tuple(members):
            self._updates.append(functools.partial(known.state.replace, members, strategy))
        if before.name != pool.name:
            self._updates.append(functools.partial(setattr, known.state, "name", pool.name))
        alike = msgspec.structs.replace(before, backends=pool.backends) == pool
        alike = alike and (known.affinity is None or known.affinity.secret == self._session_secret(pool))
        self._pools[pool.name] = known if alike else self._plan(pool, known.state, strategy)

    def _plan(self, pool: model.Pool, state: PoolState, strategy: Strategy) -> PoolPlan:
        affinity = affinity_of(pool, state, self._session_secret(pool), self._registry)
        return PoolPlan(pool, state, strategy, affinity=affinity)

    def _session_secret(self, pool: model.Pool) -> bytes:
        path = None if pool.sticky is None else pool.sticky.secret_file or SHARED_SECRET
        return b"" if path is None else self._files.get(path, b"")

    # ---- `jwt` and `oidc`, whose modules load cryptography

    def _token_logins(self) -> Pauses:
        old = None if self._old is None else self._old.logins
        providers = {login.provider for login in all_logins((*self._config.listeners, *self._config.routes))}
        if providers:
            yield functools.partial(self._plan_logins, old)
        if self._logins is not old and self._providers is not None:
            self._updates.append(functools.partial(self._providers.keep_only, providers))

    def _plan_logins(self, old: LoginPlans | None) -> None:
        try:
            load_libraries()  # here, the imports run in a thread
        except ImportError as error:
            raise ValueError(f"this worker cannot load `jwt` and `oidc` ({error}); run `balancer upgrade`") from error
        assert self._providers is not None
        settings = settings_of(self._config, self._files)
        self._logins = old if old is not None and old.settings == settings else LoginPlans(settings, self._providers)

    def _with_logins(self, listener: model.Listener, scheme: bytes, table: AnyTable) -> AnyTable:
        if self._logins is None or not listener.is_http:
            return table
        is_redirected = scheme == b"http" and listener.redirect_to_https is not None
        by_name = {route.name: route for route in self._config.routes}
        routes = [by_name[name] for name in (listener.plain_routes if is_redirected else listener.routes)]
        return with_logins(table, listener, routes, self._logins, functools.partial(self._route, listener))

    # ---- listeners

    def _find_protections(self) -> None:
        self._protections = protections(self._config)

    def _network_sets(self) -> Pauses:
        """Build the long lists in a thread. The plans then find them in the cache."""
        parts: tuple[model.Listener | model.Route, ...] = (*self._config.listeners, *self._config.routes)
        for part in parts:
            for _, entries in network_lists(part):
                if len(entries) > SHORT:
                    yield functools.partial(networks_of, entries)
            yield None

    def _proxies_stayed(self, listener: model.Listener) -> bool:
        """A connection asks whether its peer is trusted only when its listener gets a new plan."""
        old: Mapping[str, bytes] = {} if self._old is None else self._old.files
        return all(self._files[entry] == old.get(entry) for entry in networks_of(listener.trusted_proxies).files)

    def _error_pages(self) -> Pauses:
        """Read the pages. A page with the same content stays the same object."""
        old: Templates = {} if self._old is None else self._old.templates
        for path in page_files((*self._config.listeners, *self._config.routes)):
            page: object = old.get(path)
            if not isinstance(page, Template) or page.content != self._files[path]:
                page = yield functools.partial(Template, path, self._files[path])
                assert isinstance(page, Template)
            self._templates[path] = page

    def _all_listeners(self) -> Pauses:
        routes = {route.name: route for route in self._config.routes}
        old = self._old
        routes_before = {} if old is None else {route.name: route for route in old.config.routes}
        shared_before = {} if old is None else {one.name: shared_settings(one) for one in old.config.listeners}
        listeners_before = self._listeners_before()
        tcp_before = {} if old is None else {one.name: tcp_routes(one) for one in old.config.listeners}
        same_cookies = old is not None and old.sticky_cookies == self._sticky_cookies
        lookup_tables = yield from self._lookup_tables()
        for place, listener in enumerate(self._config.listeners, start=1):
            tls = None
            if listener.tls is not None:
                tls = yield from self._server_context(
                    listener.name, with_http2(listener.tls, listener.http2 is not None)
                )
            known = None if old is None else old.listeners.get(listener.name)
            column = self._columns.get(listener.name, place)
            alike = known is not None and listeners_before.get(listener.name) == listener
            alike = alike and known is not None and known.tls is tls and known.column == column
            alike = alike and self._pages_stayed(listener) and self._proxies_stayed(listener)
            sites = self._sites if listener.trusted_proxies else frozenset()
            alike = alike and known is not None and known.sites == sites
            shared = shared_settings(listener)
            table = _empty_table(listener)
            plain = table if listener.redirect_to_https is None else _empty_table(listener)
            file_guards = yield from self._file_guards(listener, routes)
            same_guards = old is not None and old.guards.get(listener.name) == self._guards.get(listener.name)
            own, own_before = routes, routes_before
            if not listener.is_http:
                own, own_before = tcp_routes(listener), tcp_before.get(listener.name, {})
            for name in listener.routes if listener.is_http else own:
                route = own[name]
                kept = None if old is None else old.routes.get((listener.name, name))
                stayed = shared == shared_before.get(listener.name) and self._pools_stayed(route)
                stayed = stayed and self._pages_stayed(listener if route.error_pages is None else route)
                stayed = stayed and self._gates_stayed(listener, route) and (same_guards or not self._has_files(route))
                # The keys of a cache depend on further settings of the listener, such as certificates of clients.
                stayed = stayed and (route.cache is None or listeners_before.get(listener.name) == listener)
                stayed = stayed and (route.cache is None or same_cookies)
                self._gate_files.update({path: self._files[path] for path in gate_files(listener, route)})
                if kept is None or own_before.get(name) != route or not stayed:
                    alike = False
                    yield from slow_parts(listener, route, self._files)
                    kept = self._route(listener, route, file_guards.get(name))
                self._routes[listener.name, name] = kept
                for match in kept.guards.spellings():
                    table.add(match, kept)
                    if plain is not table and name in listener.plain_routes:
                        plain.add(match, kept)
                yield None
            passed = passthrough_routes(listener)
            if alike and known is not None and all(self._pools_stayed(route) for route in passed):
                self._listeners[listener.name] = known
                continue
            if listener.redirect_to_https is not None:
                last = to_https_route(listener.redirect_to_https)
                plain.add(last.match, self._planner(listener).plan(last))
            tables = {b"http": plain, b"https": table}
            plans = [(own[name], self._routes[listener.name, name]) for name in listener.routes]
            self._listeners[listener.name] = ListenerPlan(
                listener,
                column,
                self._planner(listener).tables(tables, plans, self._challenges, self._with_logins),
                tls,
                self._registry,
                templates=self._templates,
                edits=edits_of(listener),
                connection_limits=tuple(PerClient(limit) for limit in listener.rate_limits if limit.of_connections),
                lookup_tables=lookup_tables,
                passthrough=self._passthrough(listener, passed),
                sites=sites,
                routes=[plan for _, plan in plans],
            )

    def _listeners_before(self) -> dict[str, model.Listener]:
        """Return the old listeners whose plans may be reused. Their connections mark requests with our name."""
        if self._old is None:
            return {}
        old, new = self._old.config, self._config
        is_same = _own_name(old) == _own_name(new) and uses_challenges(old) == uses_challenges(new)
        return {one.name: one for one in old.listeners} if is_same else {}

    @functools.cached_property
    def _sites(self) -> frozenset[str]:
        return frozenset(host for route in self._config.routes for host in named_hosts(route.match))

    def _has_files(self, route: model.Route) -> bool:
        """Whether the balancer chooses files or scripts for a route."""
        if isinstance(route.action, model.FilesAction):
            return True
        return any(self._pools[name].is_fastcgi for name in route.answering_pools)

    def _file_guards(
        self, listener: model.Listener, routes: Mapping[str, model.Route]
    ) -> Generator[None, object, dict[str, FileGuards]]:
        """Return the guards for each route with files, by its name. They depend on the listener's other routes."""
        with_files = {name for name in listener.routes if self._has_files(routes[name])}
        guards: dict[str, Guards] = {}
        for name in listener.routes if with_files else ():
            own = guards_of(listener, routes[name])
            if own.checks or own.refuses or name in with_files:
                guards[name] = own
            yield None
        ordered = list(guards.values())
        if not any(each.refuses or each.checks != ordered[0].checks for each in ordered):
            return {}
        self._guards[listener.name] = list(guards.items())
        return {name: FileGuards(guards[name], ordered) for name in with_files}

    def _route(self, listener: model.Listener, route: model.Route, file_guards: FileGuards | None = None) -> RoutePlan:
        protection = self._protections.get((listener.name, route.name), Protection())
        sources = GateSources(self._files, self._pools, self._logins if listener.is_http else None, protection)
        gates = gates_of(listener, route, sources)
        rules = None
        if (name := cached_pool(route)) is not None:
            pools = self._config.pools
            is_shared = isinstance(route.action, model.SharesAction)
            shares = [pool for pool in pools if pool.name in route.answering_pools] if is_shared else []
            rules = CacheRules(
                listener, route, next(pool for pool in pools if pool.name == name), shares, self._sticky_cookies
            )
        socket = b"" if route.python is None else self._files[route.python.key]
        return self._planner(listener).plan(
            route,
            gates=gates,
            cache_rules=rules,
            function_socket=socket,
            file_guards=file_guards,
            checked_headers=protection.checked_headers,
        )

    def _planner(self, listener: model.Listener) -> RoutePlanner:
        return RoutePlanner(listener, self._pools, self._registry, self._templates, world_readable=self._world_readable)

    def _passthrough(self, listener: model.Listener, routes: Sequence[model.Route]) -> RoutingTable[RoutePlan] | None:
        """Return the routes for TLS connections that are not decrypted, or None."""
        part = for_tcp(listener)
        sources = GateSources(self._files, self._pools)
        table: RoutingTable[RoutePlan] = RoutingTable()
        for route in routes:
            gates = gates_of(part, route, sources)
            table.add(route.match, self._planner(part).plan(route, gates=gates))
        return table if routes else None

    def _lookup_tables(self) -> Generator[Callable[[], object] | None, object, LookupTables | None]:
        """Return the lookup tables, which all listeners share. Their patterns may take time to compile."""
        maps = self._config.listeners[0].maps if self._config.listeners else {}
        if not maps:
            return None
        made = yield functools.partial(LookupTables, maps)
        assert isinstance(made, LookupTables)
        return made

    def _pools_stayed(self, route: model.Route) -> bool:
        """Whether all pools of a route have kept their plans from the old snapshot."""
        old = {} if self._old is None else self._old.pools
        names = (*route.answering_pools, *(mirror.pool for mirror in route.mirror))
        return all(self._pools[name] is old.get(name) for name in names)

    def _gates_stayed(self, listener: model.Listener, route: model.Route) -> bool:
        """Whether the files and pools for a route's gates are unchanged since the old snapshot."""
        old = self._old
        key = listener.name, route.name
        if old is None or old.logins is not self._logins or old.protections.get(key) != self._protections.get(key):
            return False
        same = all(self._pools[name] is old.pools.get(name) for name in gate_pools(listener, route))
        return same and all(self._files[path] == old.gate_files.get(path) for path in gate_files(listener, route))

    def _pages_stayed(self, part: model.Listener | model.Route) -> bool:
        """Whether the error pages of a listener or route are unchanged since the old snapshot."""
        if part.error_pages is None:
            return True
        old: Templates = {} if self._old is None else self._old.templates
        return all(self._templates[path] is old.get(path) for path in page_files([part]))


def _empty_table(listener: model.Listener) -> RoutingTable[RoutePlan]:
    strict = listener.ambiguous_path == "reject"
    return RoutingTable(guards_of=attrgetter("guards") if listener.is_http else None, strict=strict)


def with_http2(tls: model.ListenerTls, wanted: bool) -> model.ListenerTls:
    """Let clients choose HTTP/2, if it is `wanted` and available here."""
    return msgspec.structs.replace(tls, alpn=("h2", *tls.alpn)) if wanted and not MISSING else tls


def to_https_route(port: int) -> model.Route:
    """Return a route that redirects to HTTPS. It gets every request for which the listener has no other route."""
    to = "https://{host}{target}" if port == 443 else f"https://{{host}}:{port}{{target}}"
    return model.Route(name="redirect_to_https", action=model.RedirectAction(to=to))


def _own_name(config: model.Config) -> object:
    """Return the settings that determine the name of this balancer, which marks the requests that it forwards."""
    return config.via, [listener.bind for listener in config.listeners] if config.via in (None, "auto") else None


class BackendUpdate:
    """Applies the settings in the configuration to a backend that is already in use."""

    __slots__ = ("_backend", "_connect", "_entry", "_host_field", "_pool", "_tls")

    def __init__(
        self,
        backend: BackendState,
        entry: model.ResolvedBackend,
        pool: model.Pool,
        tls: Tls | None,
        connect: Connect,
    ) -> None:
        self._backend = backend
        self._entry = entry
        self._pool = pool
        self._tls = tls
        self._connect = connect
        self._host_field = _host_field(backend.address, entry.host, tls=tls is not None)

    def differs(self) -> bool:
        backend = self._backend
        return (
            self.changes_picks()
            or backend.host_field != self._host_field
            or self._other_protocol()
            or not backend.connections.follows(self._pool)
        )

    def changes_picks(self) -> bool:
        """Whether the pool must determine again which backends can be chosen."""
        backend, entry = self._backend, self._entry
        if backend.host != entry.host or backend.session_past != (entry.session_past or NO_PAST):
            return True  # hashes and the codes of sessions depend on them
        return backend.weight != entry.weight or backend.max_connections != entry.max_connections

    def apply(self) -> None:
        """Apply the settings. Current exchanges continue. Idle connections stay open, unless the settings for TLS,
        the protocol or the PROXY header changed.
        """
        backend, entry = self._backend, self._entry
        backend.configure(
            weight=entry.weight,
            max_connections=entry.max_connections,
            host=entry.host,
            host_field=self._host_field,
        )
        backend.set_session_past(entry.session_past)
        if self._other_protocol():
            backend.connections.retire()
            backend.connections.close_idle()
            backend.connections = self._connect(self._pool, backend, self._tls)
        connections: BackendConnections = backend.connections
        connections.follow(self._pool)

    def _other_protocol(self) -> bool:
        connections: BackendConnections = self._backend.connections
        tls = connections.tls, connections.server_hostname, connections.follows_host
        known = *tls, connections.fastcgi, connections.proxy_protocol, connections.multiplexes
        pool = self._pool
        return known != (
            *(self._tls or (None, None, False)),
            pool.fastcgi,
            pool.proxy_protocol,
            pool.protocol == "http2",
        )


def _host_field(address: Address, host: str, *, tls: bool) -> bytes:
    """Return the value of Host that names a backend. It includes the port, unless this is the scheme's default port."""
    if address.path:
        return b"localhost"
    text = f"[{host}]" if ":" in host else host
    encoded = text.encode("ascii") if text.isascii() else text.encode("idna")
    return encoded if address.port == (443 if tls else 80) else encoded + b":%d" % address.port


def at_once(steps: Steps) -> Snapshot:
    """Build the snapshot without pauses, because there is nothing to serve yet."""
    result: object = None
    while True:
        try:
            wanted = steps.send(result)
        except StopIteration as built:
            return built.value  # type: ignore[no-any-return]
        result = None if wanted is None else wanted()


async def in_slices(steps: Steps) -> Snapshot:
    """Build the snapshot, with pauses for the event loop. Slow functions run in a thread.

    A slice is as long as the pause before it. So requests hardly wait at a calm worker, and a busy one still finishes.
    """
    loop = asyncio.get_running_loop()
    result: object = None
    pause_at = monotonic() + min(SHORT_SLICE, SLICE)
    while True:
        try:
            wanted = steps.send(result)
        except StopIteration as built:
            return built.value  # type: ignore[no-any-return]
        if wanted is not None:
            result = await loop.run_in_executor(None, wanted)
            continue
        result = None
        paused = monotonic()
        if paused >= pause_at:
            await asyncio.sleep(0)
            resumed = monotonic()
            pause_at = resumed + min(max(resumed - paused, SHORT_SLICE), SLICE)
