"""The steps of the operator, as docs/how-to/manual-cluster.md describes them, and what the manual promises about
them.

The operator goes on only after the answers that the manual names. Each wait names what it waits for, and the history
fails if a wait lasts PATIENCE seconds after the last fault.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from balancer.client.errors import CoordinationError
from balancer.cluster.member.backups import backup_of, read_survivor
from balancer.cluster.member.bootstrap import load_origin
from balancer.cluster.member.restored_start import prepare
from balancer.cluster.storage.errors import EXIT_REMOVED, EXIT_SUSPECT
from tests.simulation.operations.commands import BackupFile, Commands
from tests.simulation.operations.laws import PREFIX
from tests.simulation.operations.machine import Machine
from tests.support.running.polling import until

if TYPE_CHECKING:
    from tests.simulation.operations.world import World

PATIENCE = 30.0
"""Seconds. This is enough for a command that times out, a broken connection that goes unnoticed, and an election."""
NOTICED_WITHIN = 10.0
"""Seconds after which `status` must report that writes are impossible."""


def _has_begun(machine: Machine) -> bool:
    origin = load_origin(machine.disk)
    return origin is not None and origin.begun


class Operator:
    """Changes `world.members`, the members that the cluster should have."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.rng
        self._commands = Commands(world)
        self._numbers = itertools.count(1)

    async def work(self) -> None:
        world = self._world
        world.faults.storm()
        await self._found(self._new_machines(world.dials.size))
        world.clients.start()
        for _ in range(world.dials.steps):
            if self._rng.random() < 0.3:
                await world.clients.burst(10)
            steps = self._possible()
            (step,) = self._rng.choices([*steps], [*steps.values()])
            world.note(f"step: {step.__name__.strip('_').replace('_', ' ')}")
            world.faults.storm()
            await step()
            await self._settle()
        world.faults.calm()
        await self._within("a write and a read succeed", self._check_writes())

    def _possible(self) -> dict[Callable[[], Awaitable[None]], int]:
        """Return the steps that fit the size of the cluster, with their weights."""
        size = len(self._world.members)
        return {
            self._grow: 8 if size < 3 else 2 * (size < 5),
            self._shrink: 3 * (size > 1),
            self._replace: 4,
            self._replace_broken: 2 * (size > 2),
            self._add_and_remove: 1,
            self._restart_all: 1,
            self._restore: 1,
            self._restore_survivor: 1 * (size > 1),
            self._start_old_copy: 1 * (size > 2),
            self._outage: 2,
        }

    # ---- waits

    async def _within(self, promise: str, work: Awaitable[object]) -> None:
        world = self._world
        began, task = world.timeline.now, asyncio.ensure_future(work)
        while not task.done():
            left = max(began, world.faults.over_at) + PATIENCE - world.timeline.now
            if left <= 0:
                world.broken(f"after {PATIENCE:g} s without faults, it is not true that {promise}")
            await asyncio.wait([task], timeout=max(left, 0.1))
        task.result()

    async def _until(self, promise: str, kept: Callable[[], object]) -> None:
        await self._within(promise, until(kept, None, pause=0.1))

    async def _settle(self) -> None:
        """Wait until `status` exits with 0. All members must then catch up."""
        await self._within("status exits with 0", self._commands.until_healthy())
        for machine in self._world.members:
            await self._caught_up(machine)

    async def _caught_up(self, machine: Machine) -> None:
        applied = max((each.status.applied for each in self._world.members if each.status), default=0)
        await self._until(f"{machine.name} catches up", lambda: machine.status and machine.status.applied >= applied)

    async def _calm(self) -> None:
        """Wait for the end of all faults."""
        world = self._world
        world.faults.calm()
        await asyncio.sleep(max(0.0, world.faults.over_at - world.timeline.now))
        await self._settle()

    async def _check_writes(self) -> None:
        world = self._world
        while True:
            async with world.client() as client:
                with suppress(CoordinationError):
                    if await world.clients.put(client):
                        needed = dict(world.laws.acknowledged)
                        return world.laws.check_writes(needed, (await client.get_prefix(PREFIX, keys_only=True)).kvs)
            await asyncio.sleep(0.5)

    async def _stays_down(self, machine: Machine, status: int) -> None:
        """Start the balancer of a member that has ended with this exit status. It must end again without serving."""
        await machine.stop()
        machine.start()
        await self._until(f"{machine.name} ends again", lambda: machine.stays_down or machine.serves)
        if machine.exit_status != status:
            self._world.broken(f"{machine.name} has ended with the exit status {status}, but does not stay down")
        self._world.note(f"stayed down with {status}", machine)

    # ---- adding and removing

    def _new_machines(self, count: int, *, join: bool = False) -> list[Machine]:
        numbers = itertools.islice(self._numbers, count)
        return [Machine(self._world, f"n{number}", number, join=join) for number in numbers]

    async def _found(self, machines: list[Machine]) -> None:
        world = self._world
        world.members = machines
        world.laws.founded(each.name for each in machines)
        for machine in machines:
            machine.listed = {each.name: each.address for each in machines}
            machine.start()
            await asyncio.sleep(self._rng.choice((0.0, 0.0, 0.3)))
        await self._settle()

    async def _add(self, instead_of: Machine | None = None) -> Machine:
        """Add a learner. In place of a removed member, it may get the same machine, and then also the same name."""
        world = self._world
        (new,) = self._new_machines(1, join=True)
        if instead_of is not None and self._rng.random() < 0.6:
            new = Machine(world, self._rng.choice((instead_of.name, new.name)), instead_of.host, join=True)
        new.listed = {each.name: each.address for each in (*world.members, new)}
        new.start()
        await self._within(f"{new.name} can be added", self._commands.change("add", new))
        if len(world.members[0].listed) == 1:
            world.members[0].listed = new.listed
        world.members = [*world.members, new]
        return new

    async def _grow(self, instead_of: Machine | None = None) -> None:
        new = await self._add(instead_of)
        await self._caught_up(new)
        await self._within(f"{new.name} can be promoted", self._commands.change("promote", new))
        if self._rng.random() < 0.5:
            await self._commands.transfer(new)

    async def _remove(self, machine: Machine, *, broken: bool = False) -> None:
        world = self._world
        await self._within(f"{machine.name} can be removed", self._commands.change("remove", machine))
        world.members = [each for each in world.members if each is not machine]
        # A new member that has not learned of its addition has no data, and keeps waiting.
        if not broken and not (machine.join and not _has_begun(machine)):
            await self._until(f"{machine.name} notices its removal", lambda: machine.exit_status == EXIT_REMOVED)
            await self._stays_down(machine, EXIT_REMOVED)
        await machine.stop()

    def _any(self) -> Machine:
        """Return a member, and the leader more often than others."""
        leader = self._world.leader()
        return leader if leader is not None and self._rng.random() < 0.3 else self._rng.choice(self._world.members)

    async def _shrink(self) -> None:
        await self._remove(self._any())

    async def _replace(self) -> None:
        old = self._any()
        if len(self._world.members) == 1 or self._rng.random() < 0.5:
            await self._grow()
            self._world.faults.storm()
            await self._remove(old)
        else:
            await self._remove(old)
            self._world.faults.storm()
            await self._grow(old)

    async def _add_and_remove(self) -> None:
        await self._remove(await self._add())

    async def _replace_broken(self) -> None:
        """A member loses its disk, and its balancer may start with an empty one. The member must not serve again."""
        world, old = self._world, self._any()
        await self._lose_disk(old)
        if self._rng.random() < 0.7:
            old.start()
        await asyncio.sleep(self._rng.uniform(0.0, 2.0))
        if old.serves:
            world.broken(f"{old.name} serves although it has lost its disk")
        await self._replace_by_new(old)

    async def _replace_by_new(self, old: Machine) -> None:
        self._world.faults.storm()
        await self._remove(old, broken=True)
        await self._grow(old)

    async def _lose_disk(self, machine: Machine) -> None:
        self._world.note("fault: lost disk", machine)
        machine.lose_power()
        await machine.stop()
        machine.disk.wipe()
        machine.may_be_suspect = True

    async def _restart_all(self) -> None:
        for machine in self._rng.sample(self._world.members, len(self._world.members)):
            await machine.stop()
            machine.start()
            await self._within("status exits with 0", self._commands.until_healthy())

    # ---- backups and copies

    async def _restore(self) -> None:
        world, saved = self._world, asyncio.ensure_future(self._commands.save())
        needed = max(world.laws.acknowledged.values(), default=0)
        await self._within("a backup can be saved", saved)
        await asyncio.sleep(self._rng.uniform(0.0, 2.0))
        await self._found_from(saved.result(), needed)

    async def _restore_survivor(self) -> None:
        """All members but one lose their disks. The backup must have all that the survivor has applied."""
        await self._calm()
        world, survivor = self._world, self._any()
        for machine in world.members:
            if machine is not survivor:
                await self._lose_disk(machine)
        assert survivor.member is not None
        assert survivor.member.service is not None
        needed = survivor.member.service.machine.revision
        await survivor.stop()
        found = read_survivor(survivor.disk)
        world.faults.storm()
        await self._found_from(b"".join(backup_of(found.machine, found.cluster_id, found.members)), needed)

    async def _found_from(self, file: bytes, needed: int) -> None:
        world = self._world
        for machine in world.members:
            await machine.stop()
        await asyncio.sleep(1.0)  # the last answers of the old cluster arrive
        world.clients.restored = True
        size = self._rng.choice((1, 3))
        machines = [Machine(world, each.name, each.host) for each in world.members[:size]]
        machines += self._new_machines(size - len(machines))
        for machine in machines:
            backup = prepare(machine.disk, machine.name, BackupFile(file), now=world.timeline.time)
        world.laws.went_back(backup.summary.revision, needed)
        await self._found(machines)

    async def _start_old_copy(self) -> None:
        """The manual forbids this. Only the present leader can show the member its loss. Then it stays down."""
        await self._calm()
        world, leader = self._world, self._world.leader()
        old = self._rng.choice([each for each in world.members if each is not leader])
        copy = {name: old.disk.read(name) for name in old.disk.names()}
        await world.clients.burst(3)
        await self._caught_up(old)
        await asyncio.sleep(0.5)  # the leader learns that the member has these entries
        await old.stop()
        old.disk.wipe()
        for name, data in copy.items():
            old.disk.replace(name, data)
        old.may_be_suspect = True
        if leader is not None and world.leader() is leader:
            old.start()
            await self._until(
                f"{old.name} notices the old copy", lambda: old.stays_down or world.leader() is not leader
            )
        if old.stays_down:
            await self._commands.transfer(next(each for each in world.members if each not in (old, leader)))
            await self._stays_down(old, EXIT_SUSPECT)
        await self._replace_by_new(old)

    # ---- long faults

    async def _outage(self) -> None:
        """Some members are out of order for a long time. `status` must show it, also if no client writes."""
        await self._calm()
        world, rng = self._world, self._rng
        size, first = len(world.members), self._any()
        count = rng.choice((1, size - size // 2))
        victims = [first, *rng.sample([each for each in world.members if each is not first], count - 1)]
        writable = size - count > size // 2
        if rng.random() < 0.5:
            world.clients.active.clear()
            await asyncio.sleep(2.0)
            world.note("outages in an idle cluster")
        world.note("outages of a minority" if writable else "outages of a majority")
        ends = [await self._disable(each, hang=each is first or rng.random() < 0.5) for each in victims]
        await asyncio.sleep(NOTICED_WITHIN)
        for status in await asyncio.gather(*map(self._commands.status, (None, *world.members))):
            if not status:
                state = "a member is out of order" if writable else "writes have been impossible"
                world.broken(f"status exits with 0, although {state} for {NOTICED_WITHIN:g} s")
        if writable:
            await self._within("the majority writes", self._check_writes())
        for end in ends:
            end()
        world.clients.active.set()

    async def _disable(self, machine: Machine, *, hang: bool) -> Callable[[], None]:
        """Put a member out of order. Return the function that repairs it."""
        world = self._world
        if hang:
            world.note(f"fault: long hang of a {'leader' if machine is world.leader() else 'follower'}", machine)
            machine.disk.hang()
            return machine.disk.release
        if self._rng.random() < 0.5:
            world.note("fault: long stop", machine)
            await machine.stop()
            return machine.start
        world.note("fault: long partition", machine)
        links = world.faults.around(machine)
        world.network.cuts.append(links)
        return lambda: world.network.cuts.remove(links)
