"""Keeps parts of old configurations after a reload, as long as the worker still needs them.

An exchange keeps its route and its backend until it ends, even if they were removed. A connection of a removed listener
ends after its current response. A removed backend keeps its cells in shared memory as long as any exchange from before
the removal is running. A UDP query counts as an exchange. Idle connections continue with the new settings of their
listener.

If only backends change, all exchanges pick among the new ones at once. So a backend that leaves in this way waits only
for its own requests, and an endless response elsewhere holds nothing back.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState
from balancer.health.standing import removed_standing
from balancer.proxy.downstream.client_connection import ClientConnection
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.proxy.plans.snapshot import BackendKey, Snapshot
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.telemetry.registry import FULL_SWEEP_AFTER

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer

# An idle connection of a removed listener stays open for this time, because its next request may already be on the way.
REMOVED_LISTENER_IDLE_SECONDS = 2.0
STEPS = 1000  # yield to the event loop after checking this many connections or backends (1 or 2 ms)
STILL_COMING = 5.0  # seconds in which another worker may still hand over a connection of a removed listener


@dataclass(slots=True)
class _Replaced:
    """A replaced generation. `pools` are the pools that the next generation does not have.

    `busy` has the exchanges that began before the replacement. Each entry is a connection and the number of an exchange
    on this connection.
    """

    generation: int
    replaced_at: float
    pools: list[PoolPlan]
    busy: list[tuple[ClientConnection, int]] = field(default_factory=list)
    looked_through: bool = False


@dataclass(slots=True)
class _Draining:
    """A removed backend. `generation` is the last generation that had this backend.

    If the backend was `renamed`, its slot also counts the requests under the new name.
    """

    state: BackendState
    generation: int
    renamed: bool


class RetiredGenerations:
    def __init__(
        self,
        server: ConnectionServer,
        listening: Callable[[], set[tuple[str, bool]]],
        udp_uses: Callable[[int], bool],
    ) -> None:
        """`listening` returns the listeners that have sockets in this worker, each with a flag for TLS. `udp_uses` says
        whether UDP still needs a generation.
        """
        self._server = server
        self._listening = listening
        self._udp_uses = udp_uses
        self._replaced: list[_Replaced] = []
        self._draining: dict[BackendKey, _Draining] = {}
        self._plans: dict[tuple[str, bool], tuple[ListenerPlan, float]] = {}
        self._held = False
        self._leaving: dict[BackendKey, BackendState] = {}  # removed by `update_pools`
        self._expected: Collection[BackendKey] = ()
        self._released = 0

    # ---- questions

    @property
    def oldest(self) -> int:
        """The oldest generation that is still partly in use here. O(removed backends).

        Tunnels to removed backends are ignored here, because shared memory already shows that such a backend is in use.
        """
        own = self._server.loads.own
        idle = (each.generation for each in self._draining.values() if not each.renamed and not own[each.state.slot])
        return min([self._oldest_exchange, *idle])

    @property
    def _oldest_exchange(self) -> int:
        return self._replaced[0].generation if self._replaced else self._server.snapshot.generation

    def backends(self) -> dict[BackendKey, BackendState]:
        """Return the removed backends that may still have requests under way. O(number of them)."""
        return {key: draining.state for key, draining in self._draining.items()} | self._leaving

    def plan(self, listener: str, *, tls: bool) -> ListenerPlan | None:
        """Return the plan of a listener that was removed, or that has since changed between TLS and plain text."""
        found = self._plans.get((listener, tls))
        return None if found is None else found[0]

    def hold(self, held: bool) -> None:
        """While `held` is true, keep all removed backends, because the next generation may contain them again."""
        self._held = held
        self._expected = ()

    def expect(self, backends: Collection[BackendKey]) -> None:
        """Keep these backends and the metrics of their names until the next call of `hold`."""
        self._expected = backends

    # ---- a new generation

    def replaced(self, old: Snapshot, new: Snapshot, now: float) -> None:
        """Called when `new` begins to serve. O(backends + listeners).

        The next turns of the event loop move connections to `new`. `sweep` later moves the connections that are busy
        now, and frees what is no longer used.
        """
        self._returned(new.backends)
        removed = [(key, old.backends[key]) for key in old.backends.keys() - new.backends.keys()]
        slots = {backend.slot for backend in new.backends.values()}
        for key, state in removed:
            state.connections.retire()
            self._draining[key] = _Draining(state, old.generation, renamed=state.slot in slots)
        outdated = [plan for name, plan in old.listeners.items() if new.listeners.get(name) is not plan]
        for plan in outdated:
            plan.replace()
            successor = new.listeners.get(plan.name)
            if successor is None or successor.scheme != plan.scheme:
                self._plans[plan.name, plan.tls is not None] = (plan, now)
        continued = {plan.state for plan in new.pools.values()}
        pools = [plan for plan in old.pools.values() if plan.state not in continued]
        if removed or outdated or pools:
            record = _Replaced(old.generation, now, pools)
            self._replaced.append(record)
            self._step(self._look_through(record, [state for _, state in removed]))

    def update_pools(self, part: Snapshot, removed: Mapping[BackendKey, BackendState]) -> None:
        """Like `replaced`, if only the backends of the pools in `part` have changed."""
        self._returned(part.backends)
        self._leaving.update(removed)
        for state in removed.values():
            state.connections.retire()
            state.connections.close_idle()
        if reserved := frozenset(state for state in removed.values() if state.connections.private):
            self._step(self._end_logins(reserved))

    def _returned(self, backends: Mapping[BackendKey, BackendState]) -> None:
        for removed in (self._draining, self._leaving):
            for key in removed.keys() & backends.keys():
                del removed[key]

    def _end_logins(self, gone: frozenset[BackendState]) -> Iterator[None]:
        for place, downstream in enumerate(list(self._server.downstreams), start=1):
            if downstream.logins is not None:
                downstream.logins.leave(gone)
            if place % STEPS == 0:
                yield

    def _step(self, work: Iterator[None]) -> None:
        for _ in work:
            self._server.loop.call_soon(self._step, work)
            return

    def _look_through(self, record: _Replaced, removed: list[BackendState]) -> Iterator[None]:
        gone = frozenset(removed)
        for place, downstream in enumerate(list(self._server.downstreams), start=1):
            if downstream.listener.outdated:
                self.renew(downstream)
            record.busy += [(downstream, number) for number in downstream.exchanges]
            if gone and downstream.logins is not None:
                downstream.logins.leave(gone)
            if place % STEPS == 0:
                yield
        for place, backend in enumerate(removed, start=1):
            backend.connections.close_idle()
            if place % STEPS == 0:
                yield
        record.looked_through = True

    def renew(self, downstream: ClientConnection) -> ListenerPlan:
        """Let a connection use the newest plan of its listener, unless an exchange is under way. Return the plan that
        it now uses.

        If the listener was removed, the connection closes after its next response, or after it was idle for some time.
        """
        plan = downstream.listener
        new = self._server.snapshot.listeners.get(plan.name)
        if new is None or not new.continues(plan):
            downstream.close_in_order(REMOVED_LISTENER_IDLE_SECONDS)
            return plan
        holds_plan = not downstream.is_multiplexed and downstream.exchanges  # a stream keeps its own reference
        if holds_plan or downstream.closed:
            return plan
        self._server.move(downstream, new)
        return new

    # ---- cleaning up

    def sweep(self, now: float) -> bool:
        """Release what is no longer used. Return whether there was anything to release. Call it about once per second.

        O(exchanges that began before a replacement + removed backends). One call releases at most STEPS backends.
        """
        for record in self._replaced:
            if record.looked_through:
                record.busy = [(one, number) for one, number in record.busy if not self._ended(one, number)]
        count = len(self._replaced)
        while self._replaced and self._is_unused(self._replaced[0]):
            for plan in self._replaced.pop(0).pools:  # reference cycles would keep these pools in memory
                plan.attach(None, None)
                plan.state.replace((), plan.strategy)
        if len(self._replaced) < count:
            self._server.free_spares()  # some of these objects served requests of a replaced generation
        gone = (
            []
            if self._held
            else list(islice((key for key, each in self._draining.items() if self._is_done(key, each)), STEPS))
        )
        for key in gone:
            state = self._draining.pop(key).state
            state.connections = None  # this reference cycle would keep both in memory
        listening = self._listening()
        for (name, tls), (_, since) in list(self._plans.items()):
            if (name, tls) not in listening and now - since > STILL_COMING:
                del self._plans[name, tls]
        return bool(gone) or len(self._replaced) < count

    def sweep_leaving(self) -> bool:
        """Release up to STEPS idle backends that `update_pools` has removed, with their metrics.

        Return whether it is time to check all metrics.
        """
        if self._held or not self._leaving:
            return False
        server = self._server
        pickable = {state for record in self._replaced for plan in record.pools for state in plan.state.backends}
        gone = [
            key
            for key, state in self._leaving.items()
            if not (server.loads.own[state.slot] or state.connections.active or state in pickable)
            and key not in self._expected
        ][:STEPS]
        for key in gone:
            state = self._leaving.pop(key)
            # The session cookie of a request that still waits may name this backend.
            state.apply(removed_standing(state.slot))
            state.connections = None  # this reference cycle would keep both in memory
        names = {key[:2] for key in gone} - {key[:2] for key in (*self.backends(), *self._expected)}
        for pool in {key[0] for key in gone} & server.snapshot.pools.keys():
            names -= {(pool, state.name) for state in server.snapshot.pools[pool].state.backends}
        for pool, name in names:
            server.registry.forget_backend(pool, name)
        sweeps, self._released = divmod(self._released + len(gone), FULL_SWEEP_AFTER)
        return sweeps > 0

    def _is_unused(self, record: _Replaced) -> bool:
        if not record.looked_through or record.busy or self._udp_uses(record.generation):
            return False
        return all(client.exchange.started > record.replaced_at for client in self._server.departed)

    def _ended(self, downstream: ClientConnection, number: int) -> bool:
        """Whether an exchange has ended. If so, try to move its connection to the newest plan of the listener."""
        if not downstream.closed:
            if number in downstream.exchanges:
                return False
            if downstream.listener.outdated:
                self.renew(downstream)
        return True

    def _is_done(self, key: BackendKey, draining: _Draining) -> bool:
        state = draining.state
        return (
            self._oldest_exchange > draining.generation
            and key not in self._expected
            and (draining.renamed or self._server.loads.own[state.slot] == 0)
            and state.connections.active == 0
        )
