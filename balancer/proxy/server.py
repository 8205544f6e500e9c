"""The data path of one worker: its listeners, the configuration in use, and how it stops."""

import asyncio
import hashlib
import math
import socket
from collections.abc import Callable, Collection, Iterator, Mapping, MutableSequence, Sequence
from functools import partial
from random import Random
from typing import Final

import msgspec

from balancer.balancing.backend import Address, BackendState, LoadTable
from balancer.balancing.queue.tables import QueueTables
from balancer.clock import monotonic
from balancer.config import model
from balancer.errors import BACKEND_UNHEALTHY, CLIENT_BLOCKED, DRAINED, ROLE_LOST_IN_TUNNEL, SHUTDOWN, TUNNEL_CLOSED
from balancer.health.standing import HealthState, Standing
from balancer.health.streak import Streak
from balancer.protocols.http1.host_fields import host_fields
from balancer.protocols.http1.loop_mark import LoopMark
from balancer.protocols.http1.network_sets import NETWORK_FILES
from balancer.proxy.downstream.client_connection import ClientConnection
from balancer.proxy.downstream.connection_server import ConnectionServer
from balancer.proxy.downstream.http3_ports import Http3Ports
from balancer.proxy.downstream.listeners import WorkerListeners
from balancer.proxy.downstream.retired_generations import RetiredGenerations
from balancer.proxy.exchange.exchange import AWAITING_HEAD, RESPONDING, WAITING, Exchange
from balancer.proxy.exchange.grpc_adapter import is_stream
from balancer.proxy.exchange.route_entry import route_at
from balancer.proxy.exchange.tracer import Tracer
from balancer.proxy.plans.challenges import Challenges
from balancer.proxy.plans.live_states import LiveStates
from balancer.proxy.plans.snapshot import BackendKey, Snapshot
from balancer.proxy.plans.snapshot_builder import SnapshotBuilder, Steps, at_once, in_slices
from balancer.proxy.udp.ports import UdpPorts
from balancer.proxy.upstream.active_pools import ActivePools
from balancer.proxy.upstream.backend_kinds import KindCell
from balancer.proxy.upstream.connections.fastcgi import FastCgiUpstream
from balancer.proxy.upstream.connections.fastcgi_parameters import Parameters
from balancer.proxy.upstream.connections.http1 import Http1Upstream
from balancer.proxy.upstream.connections.http2_pool import Http2Connections
from balancer.proxy.upstream.connections.http2_window import WindowBudget
from balancer.proxy.upstream.connections.pool import BackendConnections, Tls
from balancer.proxy.upstream.connections.script_errors import ScriptErrors
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.proxy.upstream.dispatch import Dispatch
from balancer.proxy.upstream.hedge import rescue
from balancer.proxy.upstream.requester import Requester
from balancer.proxy.upstream.silence_watch import SilenceWatch
from balancer.routing.restrictions import Restrictions
from balancer.telemetry import metrics
from balancer.telemetry.access_log import AccessLog
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry
from balancer.transport.tls.session_tickets import TicketSecret

log: Final = get_logger()

READ_AFTER_FIN_SECONDS: Final = 0.5  # at shutdown, we keep reading an idle connection this long after our FIN
# When a backend stops being the primary, the worker ends this many of its client connections per turn of the event
# loop. That takes up to 30 ms. The number is large because the next turn may come late: the disconnected clients
# reconnect at once and keep the loop busy.
LEAVING_PER_TURN: Final = 500
# Per turn of the event loop, the worker moves the requests of this many client connections away from an unhealthy
# backend. These moves are not urgent.
MOVING_PER_TURN: Final = 50
FLUSH_POLL: Final = 0.05  # seconds; at shutdown, no event says that a backend has received everything
CALL_SECONDS: Final = 5.0  # a call that lasts longer counts as a stream, which does not end by itself
IDLE_AFTER: Final = 2.0  # seconds since the last new connection
BACKENDS_PER_PAUSE: Final = 1000  # the number of backends that are processed between two pauses, in about 5 ms


class ProxyServer(ConnectionServer):
    """Create this object while the event loop runs."""

    def __init__(
        self,
        *,
        loads: LoadTable,
        connections: LoadTable,
        registry: Registry,
        access_log: AccessLog | None,
        connection_budget: int,
        rng: Random | None = None,
        retry_tokens: LoadTable | None = None,
        queue_tables: QueueTables | None = None,
        kinds: MutableSequence[int] | None = None,
    ) -> None:
        """For `connections` and `connection_budget`, see `ConnectionServer`. `kinds` has the cells of `KindCell`."""
        super().__init__(
            loads=loads,
            connections=connections,
            registry=registry,
            access_log=access_log,
            connection_budget=connection_budget,
            rng=rng,
        )
        self.listeners = WorkerListeners(self)
        self.udp = UdpPorts(self)
        self.retired = RetiredGenerations(self, self.listeners.listening, self.udp.uses)
        self.live = LiveStates(retry_tokens or LoadTable([0] * len(loads.own)), self.deadlines, queue_tables)
        self._active = ActivePools()
        self.silence_watch = SilenceWatch(
            registry, self.live.limit_changed, self.live.limits_elsewhere, self._active.touched
        )
        self.challenges = Challenges()
        self.tickets = TicketSecret()
        self.http3 = Http3Ports(self, self.tickets)
        self._windows = WindowBudget()
        self._kinds = [0] * len(loads.own) if kinds is None else kinds
        self._flushing: dict[Upstream, None] = {}  # see `BackendConnections`
        # The times at which the worker ends all remaining exchanges, and all remaining tunnels.
        self._finish_by = math.inf, math.inf
        self._expiry: asyncio.TimerHandle | None = None

    # Configuration.

    def prepare(
        self,
        config: model.Config,
        backends: Sequence[model.ResolvedBackend],
        files: Mapping[str, bytes],
        *,
        generation: int = 0,
        columns: Mapping[str, int] | None = None,
    ) -> Snapshot:
        """Prepare a generation while another one is in use. Raises ValueError, which names what cannot be used.

        `columns` has the number of each listener's column in the table of connections. By default, these numbers begin
        with 1.
        """
        self.retired.hold(True)
        return at_once(self._building(config, backends, files, generation, columns or {}, old=self._snapshot))

    async def prepare_in_slices(
        self,
        config: model.Config,
        backends: Sequence[model.ResolvedBackend],
        files: Mapping[str, bytes],
        *,
        generation: int,
        columns: Mapping[str, int],
    ) -> Snapshot:
        """Like `prepare`, but with pauses in which the current generation serves requests. Calls must not overlap."""
        self.retired.hold(True)
        return await in_slices(self._building(config, backends, files, generation, columns, old=self._snapshot))

    async def prepare_pools(
        self, pools: tuple[model.Pool, ...], backends: Sequence[model.ResolvedBackend], generation: int
    ) -> Snapshot:
        """Prepare other backends for `pools`, whose settings stay. Return a snapshot of only these pools, for
        `commit_pools`.
        """
        whole = self.snapshot
        config = msgspec.structs.replace(whole.config, listeners=(), routes=(), pools=pools)
        old = msgspec.structs.replace(whole, config=config, backends=self._backends_of(pools), logins=None)
        self.retired.expect({(one.pool, one.name, Address(*one.address)) for one in backends})
        return await in_slices(self._building(config, backends, whole.files, generation, {}, old=old))

    def _backends_of(self, pools: Sequence[model.Pool]) -> dict[BackendKey, BackendState]:
        plans = self.snapshot.pools
        return {(one.pool, one.name, one.address): one for pool in pools for one in plans[pool.name].state.backends}

    def _building(
        self,
        config: model.Config,
        backends: Sequence[model.ResolvedBackend],
        files: Mapping[str, bytes],
        generation: int,
        columns: Mapping[str, int],
        *,
        old: Snapshot | None,
    ) -> Steps:
        return SnapshotBuilder(
            config,
            backends,
            files,
            generation=generation,
            columns=columns,
            old=old,
            draining=self.retired.backends(),
            loads=self.loads,
            registry=self.registry,
            rng=self.rng,
            connect=self._new_connections,
            challenges=self.challenges,
            tickets=self.tickets,
            providers=self.providers,
        ).steps()

    def discard(self) -> None:
        """Do not commit the generation that was being prepared."""
        self.retired.hold(False)

    def commit(self, snapshot: Snapshot) -> None:
        """Use the prepared `snapshot` for new exchanges. Exchanges under way keep their old plans."""
        NETWORK_FILES.use(snapshot.files)  # the conditions of the new routes need them
        self.upstream.collecting.before_reload(snapshot.config.routes, partial(_route_in, snapshot))
        old = self._snapshot
        self.host_fields = host_fields(loop_mark_of(snapshot.config))
        tracing = snapshot.config.tracing
        if self.tracer is None or self.tracer.settings != tracing:
            self.tracer = None if tracing is None else Tracer(tracing, Random())
        for update in snapshot.updates:
            update()
        snapshot.updates.clear()
        self.upstream.buffer_space.resize(snapshot.config.buffer_space)
        self.retired.hold(False)
        self.live.rebind(snapshot)
        self.silence_watch.rebind(snapshot.config.pools, snapshot.pools)
        self._snapshot = snapshot
        self.udp.reloaded()
        self.http3.refresh()
        if old is not None:
            self.retired.replaced(old, snapshot, monotonic())
            self.free_spares()

    def commit_pools(self, part: Snapshot) -> None:
        """Use the result of `prepare_pools`. All plans stay. O(backends of these pools)."""
        whole, pools = self.snapshot, part.config.pools
        removed = {key: state for key, state in self._backends_of(pools).items() if key not in part.backends}
        for update in part.updates:
            update()
        for key in removed:
            del whole.backends[key]
        whole.backends.update(part.backends)
        self.retired.hold(False)
        self.live.update_pools(part, removed.values())
        self.silence_watch.update_pools(pools)
        config = msgspec.structs.replace(whole.config, pools=tuple(self.live.settings.values()))
        self._snapshot = msgspec.structs.replace(whole, config=config, generation=part.generation)
        self.udp.reloaded(part.pools)
        self.retired.update_pools(part, removed)

    def replace_networks(self, files: Mapping[str, bytes]) -> None:
        """Use new contents of files of networks. All plans stay, but refused UDP sessions end."""
        NETWORK_FILES.update(files)
        udp = [each for each in self.snapshot.config.listeners if each.udp is not None]
        if any(entry in each.allow or entry in each.deny for each in udp for entry in files):
            self.udp.reloaded()

    def restrict(self, blocks: Mapping[str, float], routes: Mapping[str, float]) -> None:
        """Replace all `Restrictions`, and end what blocked clients have under way. O(clients)."""
        self._apply_restrictions(blocks, routes)
        restrictions = self.restrictions
        if restrictions is None or not blocks:
            return
        self.udp.reloaded()
        for downstream in list(self.downstreams):
            for exchange in downstream.under_way():
                if not restrictions.is_blocked(exchange.client_address()):
                    continue
                if exchange.tunnel is not None:
                    exchange.tunnel.end(CLIENT_BLOCKED)
                elif exchange.state in (WAITING, AWAITING_HEAD, RESPONDING):
                    exchange.limit_time(0.0, CLIENT_BLOCKED)

    def _apply_restrictions(self, blocks: Mapping[str, float], routes: Mapping[str, float]) -> None:
        """The worker ends them itself, so that they also end without a supervisor."""
        if self._expiry is not None:
            self._expiry.cancel()
        now = monotonic()
        restrictions = Restrictions(blocks, routes, now)
        self.restrictions = restrictions if restrictions.next_end else None
        if restrictions.next_end:
            delay = min(restrictions.next_end - now, 86_400.0)  # an end may be infinite
            self._expiry = self.loop.call_later(delay, self._apply_restrictions, blocks, routes)

    def rebuild_pools(self) -> None:
        """Rebuild all pools after the number of workers has changed, because some strategies depend on this number.

        O(n log n) for n backends.
        """
        if self._snapshot is not None:
            for plan in self._snapshot.pools.values():
                plan.state.rebuild()

    def _new_connections(self, pool: model.Pool, backend: BackendState, tls: Tls | None) -> BackendConnections:
        connections = self._connections_for(pool, backend, tls)
        connections.share(self._flushing, self._active.touched)
        connections.share_kind(KindCell(self._kinds, backend.slot, backend.address))
        return connections

    def _connections_for(self, pool: model.Pool, backend: BackendState, tls: Tls | None) -> BackendConnections:
        if pool.protocol == "http2":
            return Http2Connections(
                backend,
                keepalive=pool.keepalive,
                tls=tls,
                registry=self.registry,
                wheel=self.wheel,
                age_limit=self._age_limit,
                windows=self._windows,
            )
        factory: Callable[[BackendConnections], Upstream] = self._new_upstream
        if pool.fastcgi is not None:
            factory = partial(self._new_fastcgi_upstream, Parameters(pool.fastcgi), ScriptErrors())
        return BackendConnections(
            backend,
            keepalive=pool.keepalive,
            tls=tls,
            registry=self.registry,
            wheel=self.wheel,
            factory=factory,
            fastcgi=pool.fastcgi,
            proxy_protocol=pool.proxy_protocol,
        )

    def _new_upstream(self, connections: BackendConnections) -> Upstream:
        return Http1Upstream(connections, self._age_limit(connections))

    def _new_fastcgi_upstream(
        self, parameters: Parameters, errors: ScriptErrors, connections: BackendConnections
    ) -> Upstream:
        return FastCgiUpstream(connections, self._age_limit(connections), parameters, errors)

    def _age_limit(self, connections: BackendConnections) -> float:
        """Return the maximum age for a new connection. The age is partly random, so that connections that were opened
        together do not all close together.
        """
        return connections.max_age * (0.9 + 0.2 * self.rng.random())

    async def listen(self, listener: str, sock: socket.socket) -> int:
        """Accept connections for `listener` on a bound socket. Return a key for `listeners.unlisten`."""
        return await self.listeners.listen(listener, sock)

    # For the supervisor.

    def each_second(self) -> None:
        """Do what is necessary every second: fill retry budgets, look for floods, report successes."""
        now = monotonic()
        self._touch_routes()
        if self._snapshot is not None:
            self._active.turn(self._snapshot.pools)
        self.live.each_second(now, self._active.names())
        self.recorder.each_second()
        self.busiest.each_second(self.downstreams, now)
        self.udp.close_spares()
        self.reports.succeeded(self._active_backends())

    def is_idle(self) -> bool:
        has_clients = self.downstreams or self.departed
        return not has_clients and not self._active.touched and monotonic() > self.last_accept + IDLE_AFTER

    def _active_backends(self) -> list[BackendState]:
        if self._snapshot is None:
            return []
        plans = self._snapshot.pools
        return [each for name in self._active.names() if name in plans for each in plans[name].state.backends]

    def _touch_routes(self) -> None:
        for mark in self.touched_routes:
            mark.clear()
            self.registry.touch("route", mark.name)
        self.touched_routes.clear()

    def refresh_gauges(self) -> Iterator[None]:
        """Update the gauges and counts of bytes that are computed only on demand, and tell the registry which series
        may have changed. O(backends of active pools), with pauses.
        """
        if self._snapshot is None:
            return
        self.udp.count_kernel_drops()
        self.http3.count()
        pools = self._active.names()
        for pool in pools:
            if pool in self._snapshot.pools:
                self.registry.cells(metrics.QUEUE_LENGTH, pool)[0] = self.live.queue_length(pool)
        retired = list(self.retired.backends().values())
        for backend in retired:  # its address may share the gauges with one in use, also after its release
            self._active.touched[backend.pool] = None
        backends = self._active_backends() + retired
        totals: dict[tuple[str, str, str], int] = {}  # the addresses of a name share their series
        for number, backend in enumerate(backends, start=1):
            if number % BACKENDS_PER_PAUSE == 0:
                yield
            connections: BackendConnections | None = backend.connections
            if connections is None:  # the backend was removed during a pause
                continue
            for state, value in zip(("active", "idle"), connections.counts(), strict=True):
                labels = (backend.pool, backend.name, state)
                totals[labels] = totals.get(labels, 0) + value
                self.registry.cells(metrics.UPSTREAM_CONNECTIONS, *labels)[0] = totals[labels]
            for direction, count in zip(("in", "out"), connections.take_bytes(), strict=True):
                if count:
                    self.registry.cells(metrics.BACKEND_BYTES, backend.pool, backend.name, direction)[0] += count
        self._touch_routes()
        for pool in pools + self._active.names():
            self.registry.touch("pool", pool)

    def take_results(self) -> Iterator[list[tuple[int, float, Streak]]]:
        """Yield the slot and the new results of each backend that has some, in parts."""
        snapshot = self._snapshot
        backends = self._active_backends()
        for first in range(0, len(backends), BACKENDS_PER_PAUSE):
            if self._snapshot is not snapshot:  # the slot of a removed backend may get a new owner
                for backend in backends[first:]:
                    self._active.touched[backend.pool] = None
                return
            part = backends[first : first + BACKENDS_PER_PAUSE]
            yield [(each.slot, new[0], new[1]) for each in part if (new := each.counters.take_results()) is not None]

    def in_flight(self) -> int:
        """Return the number of exchanges and tunnels under way in this process. O(backends of active pools)."""
        backends = (*self._active_backends(), *self.retired.backends().values())
        return sum(self.loads.own[slot] for slot in {backend.slot for backend in backends})

    def end_tunnels(self, slots: Collection[int]) -> None:
        """End all tunnels, UDP sessions and streams to these backends, because an operator wants no more
        traffic there. Data that has arrived is still sent. O(clients).
        """
        self.udp.leave(dict.fromkeys(slots, TUNNEL_CLOSED))
        for exchange in _under_way(list(self.downstreams), slots):
            if exchange.tunnel is not None:
                exchange.tunnel.end(TUNNEL_CLOSED)
            elif is_stream(exchange) or exchange.attempt.account.is_endless:
                exchange.limit_time(CALL_SECONDS if exchange.head_s < 0.0 else 0.0, DRAINED)

    def apply_standings(self, changes: Sequence[Standing], down: Sequence[str]) -> None:
        """Apply the supervisor's decisions. If a backend has lost the role that its pool requires, or is a standby
        after a failback, also end all connections to it. If the health checks of a backend fail, move the requests that
        wait for its response to other backends. With many clients, this work is spread over several turns of the event
        loop. O(clients).
        """
        self.upstream.collecting.before_standings(changes)
        superseded = self.live.take_superseded(changes)
        self.live.apply_standings(changes, down)
        lost_role = frozenset([each.slot for each in changes if each.health is HealthState.WRONG_ROLE] + superseded)
        failing = [each.slot for each in changes if each.fails_checks] + superseded
        self.udp.leave({slot: ROLE_LOST_IN_TUNNEL if slot in lost_role else BACKEND_UNHEALTHY for slot in failing})
        frozen = frozenset(each.slot for each in changes if each.needs_rescue)
        if frozen:
            self._leave_detached(rescue, frozen)
            self._leave(rescue, frozen, list(self.downstreams), MOVING_PER_TURN)
        if not lost_role or self._snapshot is None:
            return
        for backend in (*self._snapshot.backends.values(), *self.retired.backends().values()):
            if backend.slot in lost_role:
                backend.connections.cut_unused()
        self._leave_detached(Dispatch.leave_former_role, lost_role)
        self._leave(Dispatch.leave_former_role, lost_role, list(self.downstreams), LEAVING_PER_TURN)

    def _leave_detached(self, leave: Callable[[Dispatch], None], slots: Collection[int]) -> None:
        """Call `leave` for the requests at these backends that belong to no client connection."""
        for client in list(self.departed):
            if client.exchange.dispatch.is_at(slots):
                leave(client.exchange.dispatch)
        for fetch in list(self.fetches):
            if fetch in self.fetches and fetch.dispatch.is_at(slots):
                leave(fetch.dispatch)

    def _leave(
        self, leave: Callable[[Dispatch], None], slots: Collection[int], left: list[ClientConnection], per_turn: int
    ) -> None:
        """Call `leave` for each exchange at the backends in `slots`. `left` holds the client connections that are still
        to be checked. Each turn of the event loop takes `per_turn` connections from `left`.
        """
        for exchange in _under_way(left[-per_turn:], slots):
            leave(exchange.dispatch)
        del left[-per_turn:]
        if left:
            self.loop.call_soon(self._leave, leave, slots, left, per_turn)

    # Stopping, in the phases of balancer/daemon/workers/shutdown.py.

    def announce_close(self, patience: float, site_closes: bool = False) -> None:
        """Phase 1: continue to serve, but add `Connection: close` to every response."""
        self.closing = True
        self.patience = patience
        self.site_closes = site_closes

    async def stop_listening(self) -> None:
        """Phase 2: accept the connections in the queues, close the listening sockets, and send FINs on idle
        connections.
        """
        self.closing = True
        self.udp.release_all()
        await self.listeners.close()
        await self.http3.release_all()
        for downstream in list(self.downstreams):
            downstream.close_for_shutdown(READ_AFTER_FIN_SECONDS)

    async def finish(self, grace: float, tunnel_grace: float) -> None:
        """Phase 3: wait for exchanges and for tunnels, each with its own time limit in seconds. Then end what
        is left.
        """
        self.hasten(grace, tunnel_grace)
        await self.listeners.greeted(grace)
        await self.http3.release_all()
        while self.downstreams:
            now = monotonic()
            exchanges_end, tunnels_end = self._finish_by
            for downstream in list(self.downstreams):
                if now >= (tunnels_end if downstream.in_tunnel else exchanges_end):
                    for exchange in downstream.under_way():
                        if exchange.call is not None:
                            exchange.fail(SHUTDOWN)  # a reset would tell its client not to try again
                    downstream.end_now(SHUTDOWN)
            left = [end for end in self._finish_by if end > now]
            if not left:
                break
            await self._wait_gone(min(left))
        self.http3.close()
        await self._finish_departed()
        await self.udp.finish(self._is_grace_over)
        await self.cache.finish(self._is_grace_over)
        await self._finish_flushing()
        if self._snapshot is not None:
            for backend in self._snapshot.backends.values():
                backend.connections.close_idle()

    async def _finish_departed(self) -> None:
        """Wait until the backends have the uploads of clients that are gone."""
        while self.departed:
            if self._is_grace_over():
                for client in list(self.departed):
                    client.leave(SHUTDOWN)
                return
            await asyncio.sleep(FLUSH_POLL)

    async def _finish_flushing(self) -> None:
        """Wait until the backends have the last data of tunnels whose clients are gone."""
        while self._flushing:
            if monotonic() >= self._finish_by[1]:
                for upstream in list(self._flushing):
                    if upstream.transport.get_write_buffer_size():  # what the kernel has is sent even after our end
                        upstream.reset()  # a FIN would look like the end of the data
                return
            await asyncio.sleep(FLUSH_POLL)

    def _is_grace_over(self) -> bool:
        return monotonic() >= self._finish_by[0]

    def hasten(self, grace: float, tunnel_grace: float) -> None:
        """Shorten the time for which `finish` waits."""
        now = monotonic()
        exchanges_end, tunnels_end = self._finish_by
        self._finish_by = min(exchanges_end, now + grace), min(tunnels_end, now + tunnel_grace)
        self._all_gone.set()

    async def _wait_gone(self, until: float) -> None:
        if not self.downstreams:
            return
        self._all_gone.clear()
        try:
            async with asyncio.timeout(max(until - monotonic(), 0)):
                await self._all_gone.wait()
        except TimeoutError:
            return  # the caller ends everything that is left


def _under_way(downstreams: Sequence[ClientConnection], slots: Collection[int]) -> Iterator[Exchange]:
    """Yield the exchanges of these client connections whose backend is in `slots`. The caller may end each exchange."""
    for downstream in downstreams:
        for exchange in downstream.under_way():
            if exchange.dispatch.is_at(slots):
                yield exchange


def _route_in(snapshot: Snapshot, requester: Requester) -> str | None:
    """Return the name of the route that the request would get from `snapshot`."""
    assert isinstance(requester, Exchange)  # only clients upload
    listener = snapshot.listeners.get(requester.downstream.listener.name)
    route = None if listener is None else route_at(requester, listener)
    return None if route is None else route.name


def loop_mark_of(config: model.Config) -> LoopMark:
    """Return the name that we add to forwarded requests to detect loops. By default, it is derived from the listeners'
    addresses. So two balancers in a chain have different names, and a restart does not change the name.
    """
    if config.via not in (None, "auto"):
        return LoopMark(config.via.encode("ascii"), via=True)
    where = [socket.gethostname(), *(bind.text for listener in config.listeners for bind in listener.bind)]
    made = "balancer-" + hashlib.sha256("\n".join(where).encode()).hexdigest()[:8]
    return LoopMark(made.encode("ascii"), via=config.via is not None)
