"""The floating address in a supervisor: tells the mover how the daemon is doing, and shows what the mover knows.

Invariant: only the mover decides who holds the address. The supervisor can only ask for a move.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from balancer.admin.api import Paths, json_response
from balancer.admin.change_requests import decoded_body
from balancer.admin.changes import RefusedChangeError, UncertainChangeError
from balancer.admin.floating import MOVE_PATH, FloatingStatus, Move
from balancer.admin.problems.kinds import Problem
from balancer.clock import monotonic
from balancer.config.model import Config
from balancer.config.schema.addresses import backend_address
from balancer.floating.messages import Orders, Phase, Settings, Sight
from balancer.floating.mover_process import MoverProcess, Spawn
from balancer.floating.problems import problems_of
from balancer.floating.reach import ReachFinder, Server
from balancer.floating.rules import LINGER, State
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.containment import keep_all_running
from balancer.transport.scheduling.ticks import TICK, sleep_about

log = get_logger()

# All times are in seconds.
LOOK_EVERY: Final = 2.0  # at the pools and the members
RESOLVE_EVERY: Final = 10.0
SHOWN_AFTER: Final = 3.0  # in addition to `takeover`; a start or a move is no problem
_QUIET_EVERY: Final = 0.01
_END_WITHIN: Final = 1.0


class Daemon(NamedTuple):
    """What the floating address needs from its supervisor. `members` returns the addresses that the cluster knows."""

    config: Callable[[], Config]
    is_ready: Callable[[], bool]
    workers: Callable[[], Iterable[int]]
    in_flight: Callable[[], Awaitable[int]]
    keys: Callable[[], tuple[bytes, ...]]
    members: Callable[[], Iterable[str]]
    servers: Callable[[], Mapping[str, Sequence[Server]]]
    failing_pools: Callable[[], Collection[str]]


class FloatingAddress:
    """`run` starts a mover, which waits until `begin`. In an upgrade, the last mover works until then."""

    def __init__(self, settings: Settings, daemon: Daemon, spawn: Spawn, counted: Aggregate) -> None:
        self.paths: Paths = {MOVE_PATH: {"POST": self._move}}
        self._settings = settings
        self._daemon = daemon
        self._counted = counted
        self._mover = MoverProcess(settings, spawn, self._sight_changed)
        self._finder = ReachFinder(daemon.servers, daemon.failing_pools)
        self._phase: Phase | None = None
        self._ask = ""
        self._peers: dict[str, list[tuple[str, int]]] = {}  # by their address in the configuration
        self._news = asyncio.Event()
        self._logged = State(settings.name)
        self._problems: dict[str, tuple[Problem, float]] = {}  # by kind, each with its beginning
        self._moving = asyncio.Lock()

    @property
    def _sight(self) -> Sight:
        return self._mover.sight or Sight(State(self._settings.name))

    # ---- the life of the daemon

    async def run(self) -> None:
        works = (self._mover.run, self._keep_ordering, self._follow_pools, self._follow_members)
        await asyncio.gather(*(keep_all_running({"floating address": work}) for work in works))

    async def begin(self) -> None:
        """Call this when the workers serve, and no other daemon on this machine does."""
        self._enter("serves")

    async def stop_with(self, shutdown: Callable[[], Awaitable[None]]) -> None:
        """A successor takes the address before the `shutdown`. Without one, the address stays until its end."""
        if self._sight.own.holds and self._sight.successors:
            await self._until_quiet()
        self._enter("stops")
        if self._sight.own.holds:
            await self._until(lambda: self._is_at_other() or not self._can_move(), self._patience)
            await asyncio.sleep(LINGER if self._is_at_other() else 0)
        await shutdown()
        self._enter("ends")
        await self._until(lambda: not self._mover.runs, _END_WITHIN)

    def leave_to_next_daemon(self) -> None:
        """In an upgrade or a restart, the address stays on this machine."""
        self._enter("replaced")

    def _enter(self, phase: Phase) -> None:
        self._phase = phase
        self._send_orders()

    # ---- orders

    async def _keep_ordering(self) -> None:
        while True:
            self._send_orders()
            await sleep_about(TICK)

    def _send_orders(self) -> None:
        daemon = self._daemon
        keys = daemon.keys()
        if self._phase is None or not keys:  # the problem of the token file is listed
            return
        orders = Orders(
            keys=keys,
            peers=tuple(peer for peers in self._peers.values() for peer in peers),
            phase=self._phase,
            ready=daemon.is_ready(),
            workers=tuple(daemon.workers()),
            reach=self._finder.reach,
            ask=self._ask,
            site_port=_site_port(daemon.config(), self._settings.addresses[0]),
        )
        self._mover.order(orders)

    async def _follow_pools(self) -> None:
        while True:
            await sleep_about(LOOK_EVERY)
            if self._phase == "serves":
                await self._finder.look({pool for peer in self._sight.peers for pool in peer.fitness.reach.lost})

    async def _follow_members(self) -> None:
        """A name that cannot be resolved keeps its last addresses, and delays no other."""
        while True:
            members = set(self._daemon.members())
            self._peers = {member: peers for member, peers in self._peers.items() if member in members}
            await asyncio.gather(*map(self._resolve, members))
            resolved_at = monotonic()
            while members == set(self._daemon.members()) and monotonic() - resolved_at < RESOLVE_EVERY:
                await sleep_about(LOOK_EVERY)

    async def _resolve(self, member: str) -> None:
        host, port = backend_address(member)
        with suppress(OSError, UnicodeError):
            found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
            self._peers[member] = sorted((str(address[0]), port) for *_, address in found)

    # ---- moves

    async def _move(self, request: Request) -> Response:
        target = decoded_body(request, Move, '{"to": "lb2"}').to
        async with self._moving:
            sight = self._sight
            holders = [each.name for each in sight.holders]
            is_done = holders == [target] if target else bool(holders) and not sight.own.holds
            if not is_done:
                await self._move_to(target or next(iter(sight.successors), ""))
        return json_response(self.status())

    async def _move_to(self, target: str) -> None:
        sight = self._sight
        if not sight.holders or not sight.successors:
            reasons = "; ".join(problem.text for problem in problems_of(sight, self._settings))
            raise RefusedChangeError(f"the address cannot move: {reasons}")
        if target not in sight.successors:
            raise RefusedChangeError(f"{target} is not ready for the address; ready: {', '.join(sight.successors)}")
        if sight.own.holds:
            await self._until_quiet()
        self._ask = target
        self._send_orders()
        try:
            await self._until(lambda: self._is_only_at(target), self._patience)
        finally:
            self._ask = ""
            self._send_orders()
        if not self._is_only_at(target):
            raise UncertainChangeError(f"{target} has not taken the address in time; run `balancer status` there")

    @property
    def _patience(self) -> float:
        return self._daemon.config().handover_time

    def _is_only_at(self, name: str) -> bool:
        return [(each.name, each.fitness.is_routed) for each in self._sight.holders] == [(name, True)]

    def _is_at_other(self) -> bool:
        return not self._sight.own.holds and any(each.fitness.is_routed for each in self._sight.holders)

    def _can_move(self) -> bool:
        return any(peer.fitness.ready for peer in self._sight.peers)

    async def _until_quiet(self) -> None:
        """A move resets all connections, so wait up to `shutdown_delay` for a moment without requests."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._daemon.config().shutdown_delay):
                while await self._daemon.in_flight():
                    await asyncio.sleep(_QUIET_EVERY)

    async def _until(self, condition: Callable[[], bool], seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    await self._news.wait()

    # ---- reports

    def _sight_changed(self) -> None:
        sight = self._sight
        self._news.set()
        self._news = asyncio.Event()
        if sight.own.holds and not self._logged.holds:
            log.info(events.FLOATING_TAKEN, address=self._settings.addresses[0])
        elif self._logged.holds and not sight.own.holds:
            log.info(events.FLOATING_RELEASED, address=self._settings.addresses[0])
        self._logged = sight.own
        began = {kind: since for kind, (_, since) in self._problems.items()}
        found = problems_of(sight, self._settings)
        self._problems = {each.kind: (each, began.get(each.kind, monotonic())) for each in found}
        labels = self._settings.addresses[:1]
        self._counted.set(metrics.FLOATING_HELD, labels, float(sight.own.holds))
        self._counted.set(metrics.FLOATING_SUCCESSORS, labels, float(len(sight.successors)))

    def problems(self) -> list[Problem]:
        if self._phase != "serves":
            return []
        latest = monotonic() - self._settings.takeover - SHOWN_AFTER
        return [problem for problem, since in self._problems.values() if since <= latest]

    def status(self) -> FloatingStatus:
        holders = sorted(each.name for each in self._sight.holders)
        return FloatingStatus(self._settings.addresses, self._settings.name, holders, self._sight.successors)


def _site_port(config: Config, address: str) -> int:
    """Probes connect there. At a TCP listener, each of them would reach a backend, so HTTP comes first."""
    hosts = (address, "::" if ":" in address else "0.0.0.0")
    listeners = sorted(config.listeners, key=lambda listener: not listener.is_http)
    return next((bind.port for each in listeners for bind in each.bind if bind.host in hosts and not bind.udp), 0)
