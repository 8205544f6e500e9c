"""A UDP listener in the form that its sessions use."""

from balancer.balancing.backend import Address, BackendState
from balancer.config import model
from balancer.config.model.tcp_routes import UNNAMED
from balancer.proxy.plans.snapshot import Snapshot
from balancer.routing.networks import access_list
from balancer.telemetry import metrics
from balancer.telemetry.cells import Cells
from balancer.telemetry.dropped_datagrams import Drop
from balancer.telemetry.registry import Registry


class BackendCells:
    """The metrics of one backend. `unanswered` is None for queries, whose silence is a failure."""

    __slots__ = ("bytes_in", "bytes_out", "datagrams_in", "datagrams_out", "unanswered")

    def __init__(self, registry: Registry, backend: BackendState, *, has_queries: bool) -> None:
        cells, pool, name = registry.cells, backend.pool, backend.name
        self.bytes_in = cells(metrics.BACKEND_BYTES, pool, name, "in")
        self.bytes_out = cells(metrics.BACKEND_BYTES, pool, name, "out")
        self.datagrams_in = cells(metrics.UDP_DATAGRAMS, pool, name, "in")
        self.datagrams_out = cells(metrics.UDP_DATAGRAMS, pool, name, "out")
        self.unanswered: Cells | None = None if has_queries else cells(metrics.UDP_UNANSWERED, pool, name)


class UdpPlan:
    """`spreads` means that each datagram of a session is balanced. `clients` is None if all are allowed."""

    __slots__ = (
        "_by_address",
        "_cells",
        "_members",
        "_registry",
        "answers",
        "clients",
        "destination",
        "gauge",
        "generation",
        "has_one_answer",
        "has_queries",
        "idle",
        "listener",
        "max_sessions",
        "pool",
        "retry_after",
        "route",
        "spreads",
    )

    def __init__(self, listener: model.Listener, udp: model.Udp, snapshot: Snapshot, registry: Registry) -> None:
        self.generation = snapshot.generation
        self.listener = snapshot.listeners[listener.name]
        self.route = snapshot.routes[listener.name, UNNAMED]
        assert self.route.destination is not None
        self.destination = self.route.destination
        self.pool = self.destination.pool
        self.clients = access_list(listener.allow, listener.deny)
        self.has_queries = udp.mode == "query"
        self.has_one_answer = self.has_queries and udp.answers == 1
        self.spreads = udp.mode == "datagram"
        self.idle = udp.idle
        self.answers = udp.answers
        self.retry_after = udp.retry_after
        self.max_sessions = udp.max_sessions
        self.gauge = registry.cells(metrics.UDP_SESSIONS, listener.name)
        self._registry = registry
        self._cells: dict[BackendState, BackendCells] = {}
        self._members = frozenset(self.pool.state.backends)
        self._by_address = {backend.address: backend for backend in self.pool.state.backends}

    def admits(self, client: str) -> bool:
        return self.clients is None or self.clients.admits(client)

    def backend_at(self, address: Address) -> BackendState | None:
        return self._by_address.get(address)

    def successor_of(self, backend: BackendState) -> BackendState | None:
        """Return the same server in this plan, even if it or its pool was renamed."""
        return backend if backend in self._members else self.backend_at(backend.address)

    def cells_of(self, backend: BackendState) -> BackendCells:
        cells = self._cells.get(backend)
        if cells is None:
            cells = self._cells[backend] = BackendCells(self._registry, backend, has_queries=self.has_queries)
        return cells

    def count_drop(self, reason: Drop, count: int = 1) -> None:
        self._registry.cells(metrics.UDP_DROPPED, self.listener.name, reason.value)[0] += count
