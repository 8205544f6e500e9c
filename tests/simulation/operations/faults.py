"""The faults that accompany the steps of the operator. Each fault ends by itself within a few seconds.

A step gets some faults at random times, and some at the moment of its membership change. After these, the step has calm
in which it must end.
"""

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.simulation.cluster.faults import partition
from tests.simulation.cluster.network import Link
from tests.simulation.operations.machine import Machine
from tests.support.cluster.simulated_disk import Operation

if TYPE_CHECKING:
    from tests.simulation.operations.world import World

KINDS = ("crash", "power", "restart", "pause", "partition", "reset", "slow links", "slow disk", "hang", "fail")
MOMENTS = ("proposed", "proposed", "received", "applied")
"""The moments of a membership change: the leader writes it, a follower writes it, the first member applies it."""
_OPERATIONS: tuple[Operation, ...] = ("write", "sync", "any")


class Faults:
    """`over_at` is the time at which all faults that have begun or are planned for a certain time have ended."""

    def __init__(self, world: World) -> None:
        self.over_at = 0.0
        self._world = world
        self._rng = world.rng
        self._aimed: list[str] = []
        self._storm = 0  # the number of the present storm
        self._deeds: dict[str, Callable[[Machine], None]] = {
            "crash": Machine.kill,
            "power": self._power,
            "restart": Machine.terminate,
            "pause": self._pause,
            "partition": self._partition,
            "reset": self._reset,
            "slow links": self._slow_links,
            "slow disk": self._slow_disk,
            "hang": self._hang,
            "fail": self._fail,
        }

    def storm(self) -> None:
        """Plan the faults for the next seconds."""
        rng = self._rng
        self.calm()
        self._aimed = [rng.choice(MOMENTS) for _ in range(rng.choice((0, 1, 1, 2)))]
        for _ in range(rng.choice(self._world.dials.faults)):
            self._world.after(rng.expovariate(rng.choice((0.5, 2.0, 20.0))), self._strike, self._storm)

    def calm(self) -> None:
        """Begin no further fault."""
        self._storm += 1
        self._aimed = []

    def at_change(self, machine: Machine, moment: str) -> None:
        """Called when a membership change has reached this moment at `machine`."""
        if moment in self._aimed:
            self._aimed.remove(moment)
            self._world.counts[f"faults when a change is {moment}"] += 1
            if self._rng.random() < 0.4:
                self._world.note("fault: cut off", machine)
                self._for_a_while(self._world.network.cuts, self.around(machine))
            else:
                self._do(machine if self._rng.random() < 0.7 else self._victim())

    def around(self, machine: Machine) -> frozenset[Link]:
        """Return all links between `machine` and the other members."""
        others = [host for host in self._world.machines if host != machine.host]
        return frozenset(link for host in others for link in ((host, machine.host), (machine.host, host)))

    def _strike(self, storm: int) -> None:
        if storm == self._storm:
            self._do(self._victim())

    def _victim(self) -> Machine | None:
        """Return a running member, and the leader more often than others."""
        leader, running = self._world.leader(), [each for each in self._world.machines.values() if each.process]
        if leader is not None and self._rng.random() < 0.4:
            return leader
        return self._rng.choice(running) if running else None

    def _do(self, machine: Machine | None) -> None:
        if machine is not None and machine.process is not None:
            kind = self._rng.choices(KINDS, self._world.dials.weights)[0]
            if kind not in ("power", "partition"):  # these report their details themselves
                self._world.note(f"fault: {kind}", machine)
            self.over_at = max(self.over_at, self._world.timeline.now + 2.0)  # the longest delay of a restart
            self._deeds[kind](machine)

    def _later(self, end: Callable[..., object], *args: object) -> None:
        seconds = self._rng.choice((0.3, 1.5, 3.0, 6.0)) * self._rng.uniform(0.5, 1.0)
        self.over_at = max(self.over_at, self._world.timeline.now + seconds + 2.0)
        self._world.after(seconds, end, *args)

    def _for_a_while(self, where: list[frozenset[Link]], links: frozenset[Link]) -> None:
        where.append(links)
        self._later(where.remove, links)

    def _power(self, machine: Machine) -> None:
        """Cut the power at once, or during one of the next operations of the disk."""
        if self._rng.random() < 0.5:
            machine.lose_power()
        else:
            machine.disk.power_left = self._rng.randrange(4)
            self._later(setattr, machine.disk, "power_left", None)

    def _pause(self, machine: Machine) -> None:
        assert machine.process is not None
        machine.process.pause()
        self._later(machine.process.resume)

    def _partition(self, machine: Machine) -> None:
        hosts = [host for host, each in self._world.machines.items() if each.wanted or each is machine]
        links, what = partition(self._rng, machine.host, hosts)
        self._world.note(f"fault: partition, {what}", machine)
        self._for_a_while(self._world.network.cuts, links)

    def _reset(self, machine: Machine) -> None:
        """Break connections, also those of clients. Sometimes the other end does not notice it."""
        for end in self._world.network.of(machine.host):
            if self._rng.random() < 0.6:
                end.lose(ConnectionResetError())
                if self._rng.random() < 0.7:
                    end.other.lose(ConnectionResetError())

    def _slow_links(self, machine: Machine) -> None:
        self._for_a_while(self._world.network.slow, self.around(machine))

    def _slow_disk(self, machine: Machine) -> None:
        machine.disk.slow = True
        self._later(setattr, machine.disk, "slow", False)

    def _hang(self, machine: Machine) -> None:
        machine.disk.hang()
        self._later(machine.disk.release)

    def _fail(self, machine: Machine) -> None:
        rng = self._rng
        code, times = rng.choice((errno.EIO, errno.ENOSPC)), rng.choice((1, 1_000_000))
        machine.disk.fail(rng.choice(_OPERATIONS), after=rng.randrange(4), code=code, times=times)
        self._later(machine.disk.heal)
