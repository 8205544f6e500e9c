"""The configuration in the form that the data path uses. A reload replaces the snapshot in one step.

A client connection keeps the plan of its listener until the plan is replaced and the connection is idle. An exchange
keeps its route until it ends. Two generations share the parts that are equal in both (`snapshot_builder`), so a small
change needs little memory. If only backends change, the next snapshot keeps all plans, and takes over `backends`
and `resolved`.
"""

import ssl
from collections.abc import Callable, Hashable, Mapping, Set
from typing import TYPE_CHECKING

import msgspec

from balancer.balancing.backend import Address, BackendState
from balancer.config import model
from balancer.config.guarded_paths.protections import Protection
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.proxy.exchange.route_plan import RoutePlan
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.routing.error_pages import Templates

if TYPE_CHECKING:
    from balancer.proxy.logins.login_plans import LoginPlans

type BackendKey = tuple[str, str, Address]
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
    backends: dict[BackendKey, BackendState]
    generation: int
    routes: Mapping[tuple[str, str], RoutePlan]
    contexts: Mapping[Hashable, ssl.SSLContext]
    updates: list[Callable[[], object]]
    templates: Templates = {}
    gate_files: Mapping[str, bytes] = {}
    guards: Mapping[str, object] = {}  # by listener; its routes with files are reused only while these stay equal
    logins: LoginPlans | None = None
    protections: Mapping[tuple[str, str], Protection] = {}  # by listener and route
    sticky_cookies: frozenset[str] = frozenset()
    files: Mapping[str, bytes] = {}
    resolved: dict[str, list[model.ResolvedBackend]] = {}  # by pool
    kept: Set[str] = frozenset()  # the pools in which nothing has changed
