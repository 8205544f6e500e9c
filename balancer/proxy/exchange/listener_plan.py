"""A listener in the form that connections and exchanges use. `plans/routes.py` makes its tables."""

import ssl
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

from balancer.config import model
from balancer.config.model.effective_access_log import log_of
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.request import RequestParser
from balancer.protocols.http1.trusted_proxies import TrustedProxies
from balancer.protocols.http2.session import MISSING
from balancer.proxy.exchange.route_plan import RoutePlan
from balancer.routing.case_guards import spellings_of
from balancer.routing.edits import RouteEdits
from balancer.routing.error_pages import ErrorPages, Templates
from balancer.routing.letter_case import CaseSpellings
from balancer.routing.lookup_tables import LookupTables
from balancer.routing.restrictions import Restrictions
from balancer.routing.table import RoutingTable
from balancer.routing.values import RequestValues
from balancer.telemetry import metrics
from balancer.telemetry.access_line import head_of
from balancer.telemetry.chosen_log import ChosenLog
from balancer.telemetry.registry import Registry

if TYPE_CHECKING:
    from balancer.proxy.gates.rate_limits import PerClient


class WrappedTable(Protocol):
    """A `RoutingTable` with further routes in front of it: for preflights, or for challenges of ACME."""

    @property
    def needs_values(self) -> bool: ...

    @property
    def allowed_methods(self) -> Callable[[RequestHead | RequestValues, str], Sequence[bytes]]: ...

    def find(self, request: RequestHead | RequestValues, client: str) -> RoutePlan | None: ...


type AnyTable = RoutingTable[RoutePlan] | WrappedTable


class ListenerPlan:
    """The connection settings of a listener. `outdated` means that a reload has replaced or removed this plan."""

    __slots__ = (
        "_beginning",
        "_closed_paths",
        "_routes",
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
        "head_bytes",
        "head_seconds",
        "http2",
        "http3",
        "http10_keepalive",
        "idle_seconds",
        "limits",
        "log_head",
        "lookup_tables",
        "max_requests",
        "name",
        "outdated",
        "parser",
        "passthrough",
        "proxy_protocol",
        "reads_names",
        "requests",
        "scheme",
        "sites",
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
        tables: Mapping[bytes, AnyTable],
        tls: ssl.SSLContext | None,
        registry: Registry,
        *,
        templates: Templates,
        edits: RouteEdits,
        connection_limits: tuple[PerClient, ...] = (),
        lookup_tables: LookupTables | None = None,
        passthrough: RoutingTable[RoutePlan] | None = None,
        sites: frozenset[str] = frozenset(),
        routes: Sequence[RoutePlan] = (),
    ) -> None:
        """`tables` holds one routing table for each scheme that the client can have used. `edits` are the header
        changes without a route. `passthrough` has the routes for TLS connections that are not decrypted. `sites`
        are the hosts that the routes of any listener name, if this listener has `trusted_proxies`.
        """
        self.name = listener.name
        # The listener's column in the shared table of connections; column 0 is the sum of all listeners.
        self.column = column
        self.outdated = False
        self._closed_paths: tuple[Restrictions, CaseSpellings] | None = None
        self.tls = tls
        self.scheme = b"http" if tls is None else b"https"
        self.passthrough = passthrough
        self.carries_tcp = listener.tcp is not None  # whether it forwards TCP connections, and not HTTP requests
        self.http2 = None if MISSING else listener.http2  # None means that clients cannot use HTTP/2
        self.http3 = listener.http3
        self._beginning = tls, listener.proxy_protocol, self.carries_tcp, self.http2 is None
        self.reads_names = listener.tcp is not None and bool(listener.tcp.server_names)
        self.sites = sites
        self._routes = routes
        self.tables = tables
        self.table = self.tables[self.scheme]  # for clients that connect directly
        self.limits = listener.limits
        self.timeouts = listener.timeouts
        self.parser = RequestParser(listener.limits, listener.request_id == "keep")
        # Copies of what each request needs, because compiled code looks up the fields of the model by name.
        self.head_bytes = listener.limits.head_bytes
        self.max_requests = listener.limits.max_requests_per_connection
        self.head_seconds = listener.timeouts.head
        self.idle_seconds = listener.timeouts.keepalive_idle
        self.connection_limits = connection_limits
        self.half_close = listener.half_close == "allow"
        self.http10_keepalive = listener.http10_keepalive
        self.forwarded = listener.forwarded
        self.edits = edits
        self.error_pages = ErrorPages.of(listener.error_pages, templates)
        self.lookup_tables = lookup_tables
        self.trusted_proxies = TrustedProxies(listener.trusted_proxies, listener.trusted_for)
        reporting = listener.proxy_protocol  # the load balancers that begin their connections with a PROXY header
        self.proxy_protocol = TrustedProxies(reporting) if reporting else None
        # The counters of requests without a route.
        self.requests = registry.cells(metrics.REQUESTS, listener.name, "-", "-")
        self.bytes_in = registry.cells(metrics.BYTES, listener.name, "in")
        self.bytes_out = registry.cells(metrics.BYTES, listener.name, "out")
        self.gauge = registry.cells(metrics.DOWNSTREAM_CONNECTIONS, listener.name)
        self.chosen_log = ChosenLog.of(listener)
        self.log_head = head_of(listener.name, "-", "-") if log_of(listener) is None else None

    def paths_in_maintenance(self, restrictions: Restrictions) -> CaseSpellings:
        known = self._closed_paths
        if known is not None and known[0] is restrictions:
            return known[1]
        spellings = spellings_of([plan.guards for plan in self._routes if restrictions.is_in_maintenance(plan.name)])
        self._closed_paths = restrictions, spellings
        return spellings

    def continues(self, plan: ListenerPlan) -> bool:
        """Whether connections can switch from the older `plan` of the same listener to `self`.

        They cannot switch if the connection setup has changed. For example, if a reload requires certificates of
        clients, a client that connected earlier must not continue without one. New certificates of the listener itself
        make no difference, because its TLS context stays the same.
        """
        return self._beginning == plan._beginning

    def replace(self) -> None:
        """Mark the plan as outdated. Connections then use the newest plan as soon as they can."""
        self.outdated = True
