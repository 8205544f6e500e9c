"""Lets a request pass the guards of its file's own path, as nginx does by an internal redirect.

The file stays the one that the first route has found, and backends and logs get the client's target. After a login or
a function, the response gets the header changes of the guarding route, and no cache sees it. After an
allowlist, it is only marked as private.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import unquote_to_bytes

from balancer.protocols.http1.target import normalise_path, split_query, without_parameters
from balancer.proxy.exchange.route_entry import pass_gates_and_act
from balancer.proxy.exchange.route_plan import RoutePlan
from balancer.proxy.upstream.connections.fastcgi_parameters import script_of
from balancer.routing.file_guards import FileGuards, before_rewrite
from balancer.routing.private_responses import with_private_responses

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.pool_plan import Destination

type ThroughCache = Callable[[Exchange, Destination], None]


def below_root(exchange: Exchange) -> bytes:
    """Return the decoded path of a request after the route's rewrite."""
    assert exchange.route is not None
    head, rewrite = exchange.head, exchange.route.rewrite
    if rewrite is None:
        return unquote_to_bytes(head.path_with_parameters)
    target = rewrite(head, exchange.admission.function_values())
    return unquote_to_bytes(normalise_path(split_query(target)[0]))


def pass_on(exchange: Exchange, destination: Destination, through_cache: ThroughCache | None) -> None:
    assert exchange.route is not None
    if through_cache is None or exchange.route.on_uncached is None:  # the plan of a detour has no cache
        exchange.hand_over(destination)
    else:
        through_cache(exchange, destination)


def guarded_path(exchange: Exchange, guards: FileGuards, file: bytes) -> bytes:
    """Return the own path of `file` if that may have further guards. Otherwise return b""."""
    assert exchange.route is not None
    if exchange.route.rewrite is None:
        return guards.guarded_path(file)
    requested = exchange.head.path_with_parameters
    rewritten = below_root(exchange)
    # A rewrite by a pattern may have dropped the parameters.
    paths = [without_parameters(requested), requested] if b";" in requested else [requested]
    for path in paths:
        own = before_rewrite(file, unquote_to_bytes(path), rewritten)
        if own.startswith(b"/") and (guarded := guards.guarded_path(own)):
            return guarded
    return b""


def pass_guards(
    exchange: Exchange, guards: FileGuards, path: bytes, serve: Callable[[], None], *, is_fallback: bool
) -> None:
    """Call `serve` when the request has passed the guards of `path`. Raises ProtocolError."""
    request = exchange.values()
    client = request.view.address
    other = exchange.downstream.listener.tables[request.view.scheme].find(request.with_path(path), client)
    if other is None or not guards.applies(other.guards, request, path, is_fallback=is_fallback):
        serve()
    else:
        _Detour(exchange, other, serve).start(exchange, path)


class GuardedScripts:
    """Sends requests to a pool. A pool with `fastcgi` chooses the script by the path, so its guards come first."""

    def __init__(self, guards: FileGuards, through_cache: ThroughCache | None) -> None:
        self._guards = guards
        self._through_cache = through_cache

    def begin(self, exchange: Exchange) -> None:
        assert exchange.route is not None
        self.send(exchange, exchange.chosen_pool(exchange.route))

    def send(self, exchange: Exchange, destination: Destination) -> None:
        serve = partial(pass_on, exchange, destination, self._through_cache)
        index = destination.pool.index_script
        script, _ = script_of(below_root(exchange), index)
        if index and (path := guarded_path(exchange, self._guards, script)):
            pass_guards(exchange, self._guards, path, serve, is_fallback=script == index)
        else:
            serve()


class _Detour:
    """Takes one request through the guards of `other`. It is the handler that follows these guards."""

    def __init__(self, exchange: Exchange, other: RoutePlan, serve: Callable[[], None]) -> None:
        assert exchange.route is not None
        self._own = exchange.route
        self._other = other
        self._serve = serve
        self._head = exchange.head
        self._edits = exchange.edits
        self._admission = exchange.admission

    def start(self, exchange: Exchange, path: bytes) -> None:
        route = self._other.guarding(self._own, self)
        admission = self._admission.with_changes(())
        if route.ask_function is not None:
            admission = admission.with_decision(None)
        exchange.switch_route(route, self._head.read_as(path), route.edits, admission)
        pass_gates_and_act(exchange, route)

    def begin(self, exchange: Exchange) -> None:
        """Return to the client's request. After a login or a function, the second route stays."""
        assert exchange.route is not None
        before = self._admission
        # The first route's rewrite may need the values of its function.
        admission = exchange.admission.with_decision(before.decided or exchange.admission.decided)
        if self._other.guards.is_personal:
            admission = admission.with_changes((*admission.changes, *before.changes))
            exchange.switch_route(exchange.route, self._head, before.changed(exchange.edits), admission)
        else:
            exchange.switch_route(self._own, self._head, self._edits, admission.with_changes(before.changes))
            if self._other.guards.has_allowlist:
                exchange.change_fields(with_private_responses)  # for edits that only the response selects
                exchange.replace_edits(with_private_responses(exchange.edits))
        self._serve()
