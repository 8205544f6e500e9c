"""The laws for the supervisor's decisions. The simulation compares the decisions with the reported events and the
wishes of operators.

- `wishes`: a backend is eligible only if it has a weight and is not drained. Its weight is the one that operators set.
- `ejected`: outside panic, no backend is eligible that is ejected or fails its checks.
- `cap`: at most `max_ejected` backends are ejected, unless another backend has answered lately. The last usable backend
  is never ejected, and no backend is ejected in the mode `observe`.
- `trials`: of the ejected backends that could serve, the half-open ones wait for a trial. The others do so only if a
  retry hides their last failure. The supervisor has assigned exactly these trials.
- `ruling`: there is panic only if too few of the expected backends are usable. The pool is down only if no backend is
  usable. If a backend may be usable, at least one backend is eligible.
- `slow start`: a backend that returns begins with the lowest share, unless the others fail as well.
- `delivery`: a worker that has received all messages has exactly the standings of the supervisor.
- `recovery`: without faults and wishes, all backends become eligible again, with their whole share.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec

from balancer.config.model import Pool
from balancer.health.ejection import OTHERS_FAIL
from balancer.health.known_backend import EventKind, HealthEvent
from balancer.health.pool_standings import PoolStandings
from balancer.health.retry import RetryRule
from tests.simulation.servers import Server

if TYPE_CHECKING:
    from tests.simulation.standings import Simulation
    from tests.simulation.worker import SimulatedWorker

FLOOR = 0.1  # the share with which a slow start begins


class StandingLaws:
    """The laws of the one pool."""

    def __init__(self, world: Simulation) -> None:
        self._world = world
        self._checked = False  # whether the pool has health checks
        self._proven = 0  # ejected backends that `cap` allows, because another backend answered at their ejection

    @property
    def _pool(self) -> Pool:
        plan = self._world.supervisor.plan
        assert plan is not None
        return plan.config.pools[0]

    @property
    def _servers(self) -> dict[int, Server]:
        return self._world.supervisor.servers

    @property
    def _standings(self) -> PoolStandings:
        return self._world.supervisor.states._pools["p"]

    # ---- what happens

    def another_plan(self) -> None:
        """Called when a new generation is in use. Forget the results of checks that are now off, or were off before."""
        before, self._checked = self._checked, self._pool.health_check is not None
        for server in self._servers.values():
            if self._pool.outlier_detection is None:
                server.ejected = server.half_open = False
            if not self._checked or not before:
                server.healthy = server.unhealthy = False
            if not self._checked:
                server.proven, server.added = True, False

    def note(self, health_events: Iterable[HealthEvent]) -> None:
        """Record the events that the supervisor has reported."""
        world = self._world
        for each in health_events:
            world.happened[each.kind] += 1
            world.tell(f"  {each.kind} {each.slot} {each.cause} {each.evidence}")
            if each.slot is None:
                continue
            server = self._servers.get(each.slot)
            if server is None:
                world.broken(f"{each.kind} of slot {each.slot}, which is nobody's")
            match each.kind:
                case EventKind.EJECTED:
                    if self._serves(server) and not any(map(self._serves, self._others(server))):
                        world.broken(f"{server.entry.name} is ejected, and no other can serve")
                    server.ejected, server.half_open = True, False
                    if any(self._answers(other) for other in self._others(server)):
                        self._proven = sum(other.ejected for other in self._servers.values())
                    if self._pool.outlier_detection is None or self._pool.outlier_detection.mode == "observe":
                        world.broken("ejected although nobody may be")
                case EventKind.HALF_OPEN:
                    server.half_open = True
                case EventKind.RETURNED:
                    server.ejected = server.half_open = False
                    if each.cause != OTHERS_FAIL:
                        self._starts_slowly(server)
                case EventKind.BECAME_UNHEALTHY:
                    server.healthy, server.unhealthy = False, True
                case EventKind.BECAME_HEALTHY:
                    if server.unhealthy or server.added:
                        self._starts_slowly(server)
                    server.healthy, server.unhealthy, server.proven, server.added = True, False, True, False

    def _serves(self, server: Server) -> bool:
        """Whether a backend is known to be usable."""
        return server.wanted and not server.ejected and not server.unhealthy and (server.healthy or not self._checked)

    def _answers(self, server: Server) -> bool:
        """Whether a backend is in use, and has answered within the window of the outlier detection."""
        detection = self._pool.outlier_detection
        window = 0.0 if detection is None else detection.window
        return not server.ejected and self._world.now - server.answered_at <= window + 2.0  # reports take a second

    def _others(self, server: Server) -> list[Server]:
        return [other for other in self._servers.values() if other is not server]

    def _starts_slowly(self, server: Server) -> None:
        if self._pool.slow_start is not None and self._standings.standing(server.slot).share > FLOOR:
            self._world.broken(f"{server.entry.name} comes back with all its weight")

    def delivered(self, worker: SimulatedWorker) -> None:
        """Called when a worker has received standings."""
        if worker.ready and self._world.supervisor.told_all(worker):
            for standing in self._standings.standings():
                held = worker.held.get(standing.slot)
                if held is None or msgspec.structs.replace(held, trial=False) != standing:
                    self._world.broken(f"worker {worker.number} holds {held}, decided is {standing}")

    # ---- what must hold at any moment

    def look(self) -> None:
        """Check the laws that must hold at any moment."""
        broken, servers = self._world.broken, self._servers
        standings = {one.slot: one for one in self._standings.standings()}
        if standings.keys() != servers.keys():
            broken("standings of other backends than there are")
        eligible = [servers[one.slot] for one in standings.values() if one.eligible]
        for server in eligible:
            if not server.wanted:
                broken(f"{server.entry.name} is eligible, drained or of no weight")
            if not self._standings.panic and (server.ejected or server.unhealthy):
                broken(f"{server.entry.name} is eligible outside panic, and known to be bad")
        if any(one.weight != servers[slot].weight or not 0 < one.share <= 1 for slot, one in standings.items()):
            broken("a weight that nobody set, or a share that is none")
        self._look_at_ejections()
        self._look_at_ruling(eligible)

    def _look_at_ejections(self) -> None:
        """Check the laws `cap` and `trials`."""
        servers, detection = self._servers, self._pool.outlier_detection
        count, ejected = len(servers), sum(server.ejected for server in servers.values())
        most = 0.0 if detection is None else min(count - 1, max(1.0, count * detection.max_ejected + 1e-9))
        self._proven = min(self._proven, ejected)
        if ejected and ejected > max(most, self._proven):
            self._world.broken(f"{ejected} of {count} are ejected, {most:g} may be")
        out = [slot for slot, one in servers.items() if one.ejected and one.wanted and not one.unhealthy]
        on_trial = {slot for slot in out if servers[slot].half_open or self._is_failure_hidden(slot)}
        if set(self._standings.trials) != on_trial:
            self._world.broken(f"trials of {set(self._standings.trials)}, not of {on_trial}")
        if self._world.supervisor.states._trials.slots != on_trial:
            self._world.broken(
                f"assigned trials of {set(self._world.supervisor.states._trials.slots)}, not of {on_trial}"
            )

    def _is_failure_hidden(self, slot: int) -> bool:
        retry, detector = self._pool.retry, self._standings._detector
        return retry is not None and detector is not None and RetryRule(retry).hides(detector.reason(slot))

    def _look_at_ruling(self, eligible: list[Server]) -> None:
        """Check the law `ruling`."""
        broken, standings = self._world.broken, self._standings
        wanted = [one for one in self._servers.values() if one.wanted]
        fine = [one for one in wanted if not one.ejected and not one.unhealthy]
        if fine and not eligible:
            broken("nobody is eligible although somebody may be well")
        if standings.down and (eligible or fine or not wanted):
            broken("down, although it is not")
        if not eligible and wanted and not standings.down:
            broken("nobody is eligible, and it is not called down")
        expected = [one for one in wanted if not one.entry.backup and not self._is_to_come(one)]
        share = sum(one in fine for one in expected) / len(expected) if expected else 0.0
        if standings.panic and (share >= self._pool.panic_threshold or self._pool.panic_threshold == 0.0):
            broken(f"panic, although {share:.0%} of the primaries may be well")

    def _is_to_come(self, server: Server) -> bool:
        """Whether a backend was never healthy: it has failed its checks, or it is new and not checked yet."""
        if server.unhealthy:
            return not server.proven
        return self._checked and server.added and not server.healthy and not server.ejected

    def ill(self) -> str:
        """Return what is still wrong when there are no faults and wishes any more, or ""."""
        if self._standings.panic or self._standings.down:
            return "panic or down"
        backups = any(not server.entry.backup for server in self._servers.values())
        for slot, server in self._servers.items():
            standing = self._standings.standing(slot)
            if standing.eligible != (not (server.entry.backup and backups)) or standing.share < 1.0:
                return f"{server.entry.name} has {standing}"
        return ""
