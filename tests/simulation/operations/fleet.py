"""An operator whose cluster has an automatic membership. Machines are started, wiped, moved, copied and switched off.

After each step, the cluster must heal by itself. A history ends with a disaster, after which the cluster may wait for
ever, but must neither lose an acknowledged write nor begin again unnoticed.
"""

import asyncio
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from balancer.cluster.member.autopilot_rules import MOVED_AFTER, YIELD_AFTER
from balancer.cluster.member.backups import backup_of, read_survivor
from balancer.cluster.member.bootstrap import load_origin
from balancer.cluster.member.bootstrap_rules import decode_members
from balancer.cluster.member.member import RunningMember
from balancer.cluster.member.restored_start import prepare
from tests.simulation.operations.commands import BackupFile
from tests.simulation.operations.fleet_laws import FleetLaws
from tests.simulation.operations.machine import Machine
from tests.simulation.operations.seams import DEAD_AFTER
from tests.simulation.operations.steps import Operator

if TYPE_CHECKING:
    from tests.simulation.operations.world import World

VOTERS = (0, 1, 1, 3, 3, 5, 5, 5)
"""By the number of machines."""
WATCH_FOR = 10.0
"""Seconds after a disaster. Empty members would found a cluster in half of this time."""


class Fleet(Operator):
    def __init__(self, world: World, laws: FleetLaws) -> None:
        super().__init__(world)
        self._laws = laws
        self._listed = self._new_machines(self._rng.choice((1, 2, 3, 3, 3, 3, 3, 4, 6)))

    async def work(self) -> None:
        world = self._world
        world.faults.storm()
        await self._start(self._rng.sample(self._listed, len(self._listed)))
        await self._heal()
        world.clients.start()
        for _ in range(world.dials.steps):
            if self._rng.random() < 0.3:
                await world.clients.burst(10)
            size, voters = len(world.members), len(self._voters())
            steps = {
                self._join: 3 * (size < 6),
                self._clone: 1 * (size < 6),
                self._wipe: 4 * (size > 1),
                self._wipe_twice: 1 * (voters > 1),
                self._yield_vote: 3 * (1 < voters < size),
                self._evict: 2 * bool(self._spares()),
                self._reboot_all: 1,
                self._refresh: 4 * (size == voters),  # otherwise the new machine would raise their number
                self._move: 2,
                self._swap: 2 * (size > 1),
                self._clone_while_cut_off: 2 * (voters > 1 and size < 6),
            }
            (step,) = self._rng.choices([*steps], [*steps.values()])
            world.note(f"step: {step.__name__.strip('_').replace('_', ' ')}")
            world.faults.storm()
            await step()
            await self._heal()
        await self._calm()
        await self._within("a write and a read succeed", self._check_writes())
        disasters = [self._lose_majority, self._wipe_at_random]
        if len(world.members) > len(self._listed):
            disasters += [self._lose_listed, self._refound]
        disaster = self._rng.choice(disasters)
        world.note(f"disaster: {disaster.__name__.strip('_').replace('_', ' ')}")
        await disaster()

    async def _start(self, machines: Sequence[Machine]) -> None:
        self._world.members = [*self._world.members, *machines]
        self._write_files()
        for machine in machines:
            machine.start()
            await asyncio.sleep(self._rng.choice((0.0, 0.0, 0.3, 2.0)))

    def _write_files(self) -> None:
        for machine in self._world.members:
            machine.seeds = tuple(each.address for each in self._listed)
            machine.listed = {machine.name: machine.address}
            machine.join = machine not in self._listed

    async def _reload_files(self) -> None:
        """Running members read the new list when they restart, as with `balancer upgrade`."""
        self._write_files()
        for machine in self._world.members:
            await machine.stop()
            machine.start()
            await self._heal()

    def _voters(self) -> list[Machine]:
        return [each for each in self._world.members if self._laws.role(each.name) == "voter"]

    def _spares(self) -> list[Machine]:
        return [each for each in self._world.members if each not in (*self._listed, *self._voters())]

    def _has_voters(self, machines: Sequence[Machine]) -> bool:
        """Whether the cluster has its number of voters, all among these running machines."""
        ids = {each.status.id for each in machines if each.status}
        voters = self._laws.membership.voters
        return len(voters) == VOTERS[len(self._world.members)] and ids.issuperset(voters)

    async def _heal(self) -> None:
        members = self._world.members
        await self._until("all machines serve", lambda: all(each.serves for each in members))
        await self._until("all machines are members", lambda: all(self._laws.role(m.name) != "absent" for m in members))
        await self._until("the cluster has its voters", lambda: self._has_voters(members))
        await self._settle()

    async def _empty(self, machine: Machine) -> None:
        await self._lose_disk(machine)
        self._laws.wiped(machine)

    # ---- steps after which the cluster heals

    async def _join(self) -> None:
        await self._start(self._new_machines(self._rng.choice((1, 2, 2))))

    async def _clone(self) -> None:
        """A new machine starts with an image of a member's disk."""
        await self._calm()
        original = self._rng.choice(self._world.members)
        clone = self._copy_of(original)
        self._laws.displaced.add(original)  # the faults may keep it silent for long enough
        self._world.faults.storm()
        await self._start([clone])

    def _copy_of(self, original: Machine) -> Machine:
        (clone,) = self._new_machines(1)
        _copy_disk(original, clone)
        return clone

    async def _clone_while_cut_off(self) -> None:
        """The copy is older than its original, and looks like a move. The original returns at any moment."""
        await self._calm()
        world, original = self._world, self._rng.choice(self._voters())
        clone = self._copy_of(original)
        await world.clients.burst(3)
        self._laws.displaced.add(original)
        self._laws.out_since[original] = world.timeline.now
        links = world.faults.around(original) | {(original.host, clone.host), (clone.host, original.host)}
        world.network.cuts.append(links)
        world.faults.storm()
        await self._start([clone])
        await asyncio.sleep(MOVED_AFTER + self._rng.uniform(-3.0, 6.0))
        world.faults.storm()
        world.network.cuts.remove(links)

    async def _refresh(self) -> None:
        """Each old machine stops for ever as soon as a new one, at a new address, has caught up."""
        world, laws = self._world, self._laws
        await self._calm()
        retired = self._rng.sample(self._voters(), min(len(self._voters()), 3))
        count = len(self._voters())
        laws.is_stopping = True
        for old in retired:
            (new,) = self._new_machines(1)
            await self._start([new])
            await self._until(f"{new.name} joins", lambda new=new: laws.role(new.name) != "absent")
            await self._caught_up(new)
            await self._until("the votes are complete", lambda: len(laws.membership.voters) % 2)
            await asyncio.sleep(self._rng.choice((0.0, 1.0, 3.0)))
            absent = len(laws.membership.voters) - len(self._voters())  # their votes move first
            has_successor = sum(laws.role(each.name) == "learner" for each in world.members) > absent
            laws.out_since[old] = world.timeline.now
            await old.stop(passes_vote=True)
            if has_successor and laws.role(old.name) == "voter":
                world.broken(f"{old.name} has stopped beside a successor, but still has its vote")
            world.members = [each for each in world.members if each is not old]
            self._listed = [new if each is old else each for each in self._listed]
            await self._within("the cluster writes", self._check_writes())
        laws.is_stopping = False
        if len(laws.membership.voters) < count:
            world.broken("the number of voters has fallen")
        for old in retired:
            laws.requested(old.name, "absent")
            await self._within(f"{old.name} can be removed", self._commands.remove_if_present(old))
        await self._reload_files()

    async def _move(self) -> None:
        """Machines return at new addresses, with their names or with the default names of these addresses.

        Afterwards, a copy may start at an old address. It must not get its identity back, confirmed or not.
        """
        world, rng = self._world, self._rng
        machines = rng.sample(world.members, min(len(world.members), rng.choice((1, 2))))
        first, keeps_names = machines[0], rng.random() < 0.3
        left = Machine(world, first.name, first.host)
        is_copied = not keeps_names and len(self._voters()) > 1 and len(world.members) < 6
        places = zip(machines, self._new_machines(len(machines)), strict=True)
        await self._calm()
        _copy_disk(first, left)
        await self._relocate({each: (each.name if keeps_names else new.name, new.host) for each, new in places})
        if any(each in self._listed for each in machines):
            await self._reload_files()
        if is_copied:
            await self._calm()
            self._laws.left_behind = left
            world.note("copies at an old address", left)
            await self._start([left])
            await self._until(f"{left.name} joins anew", lambda: self._laws.left_behind is None)

    async def _swap(self) -> None:
        machines = self._rng.sample(self._world.members, min(len(self._world.members), self._rng.choice((2, 2, 3))))
        places = [(each.name, each.host) for each in machines]
        after = dict(zip(machines, [*places[1:], places[0]], strict=True))
        by_host = {host: machine for machine, (_, host) in after.items()}
        self._listed = [by_host.get(each.host, each) for each in self._listed]
        await self._relocate(after)

    async def _relocate(self, places: dict[Machine, tuple[str, int]]) -> None:
        """After a power cut, machines have other names and addresses. The operator follows the advice, if any."""
        world = self._world
        await self._calm()
        for machine in places:
            self._laws.displaced.add(machine)
            self._laws.out_since[machine] = world.timeline.now
            machine.lose_power()
            await machine.stop()
        await asyncio.sleep(2.0)  # the old addresses have power again
        for machine, (name, host) in places.items():
            world.machines.pop(machine.host, None)
            machine.name, machine.host = name, host
        self._write_files()
        world.faults.storm()
        for machine in places:
            machine.start()
        await asyncio.sleep(self._rng.choice((0.0, MOVED_AFTER)))
        confirming = asyncio.ensure_future(self._confirm_moves())
        await self._heal()
        await self._until("the log has the new addresses", self._has_addresses)
        confirming.cancel()

    def _has_addresses(self) -> bool:
        """Whether all members have applied a membership with the present names and addresses."""
        members = self._world.members
        wanted = {(each.status and each.status.id, each.name, each.address) for each in members}
        known = (decode_members(status.membership.context) if (status := each.status) else () for each in members)
        return all({(one.node_id, one.name, one.address) for one in each} == wanted for each in known)

    async def _confirm_moves(self) -> None:
        """Run the command that the status of any machine prints."""
        world = self._world
        while True:
            await asyncio.sleep(self._rng.uniform(0.5, 2.0))
            machine = self._rng.choice(world.members)
            member, process = machine.member, machine.process
            if member and process and (command := re.search("confirm-move ([^`]+)`", member.moved)):
                world.note("confirmations of moves", machine, command[1])
                world.after(0.0, process.run, partial(_confirm, member, command[1].split()))

    def _dispensable(self) -> list[Machine]:
        """Return the learners and a minority of the voters, in a random order."""
        voters, leader = self._voters(), self._world.leader()
        self._rng.shuffle(voters)
        if self._rng.random() < 0.3:
            voters.sort(key=lambda each: each is not leader)
        machines = [each for each in self._world.members if each not in voters[len(voters) // 2 :]]
        return self._rng.sample(machines, len(machines))

    async def _wipe(self) -> None:
        victims = self._dispensable()[: self._rng.choice((1, 2, 3))]
        voters = [each for each in victims if each in self._voters()]
        for machine in victims:
            await self._empty(machine)
        for machine in victims:
            await asyncio.sleep(self._rng.choice((0.0, 0.5, 3.0)))
            machine.start()
        await self._heal()
        if any(each not in self._voters() for each in voters):
            self._world.broken("a replaced voter has not got its vote back")

    async def _wipe_twice(self) -> None:
        """The second wipe comes while the machine joins. Only a vote that it may have got by then is at stake."""
        machine = next(each for each in self._dispensable() if each in self._voters())
        await self._empty(machine)
        machine.start()
        await asyncio.sleep(self._rng.uniform(0.0, 3.0))
        await self._empty(machine)
        machine.start()

    async def _yield_vote(self) -> None:
        world = self._world
        dead = next(each for each in self._dispensable() if each in self._voters())
        repair = await self._begin_long_outage(dead, YIELD_AFTER)
        others = [each for each in world.members if each is not dead]
        await self._until(f"{dead.name} yields its vote", lambda: self._has_voters(others))
        repair()

    async def _evict(self) -> None:
        """The machine returns with its old data, and must join again."""
        dead = self._rng.choice(self._spares())
        repair = await self._begin_long_outage(dead, DEAD_AFTER)
        await self._until(f"{dead.name} is evicted", lambda: self._laws.role(dead.name) == "absent")
        repair()

    async def _begin_long_outage(self, machine: Machine, seconds: float) -> Callable[[], None]:
        """Return the repair, shortly before the leader gives the machine up."""
        self._laws.out_since[machine] = self._world.timeline.now
        repair = await self._disable(machine, hang=False)
        await asyncio.sleep(seconds - 2.0)
        self._world.faults.storm()
        return repair

    async def _reboot_all(self) -> None:
        for machine in self._world.members:
            machine.lose_power()

    # ---- disasters

    async def _replace_all(self, machines: Sequence[Machine]) -> None:
        for machine in machines:
            await self._empty(machine)
        for machine in machines:
            machine.start()

    async def _lose_majority(self) -> None:
        """One machine keeps its data. The empty ones must wait, and say what to do."""
        world, voters = self._world, self._voters()
        if len(world.members) == 1:
            return
        victims = self._rng.sample(voters, len(voters) // 2 + 1)
        await self._replace_all(victims)
        await asyncio.sleep(WATCH_FOR)
        for machine in victims:
            first_start = machine.member and machine.member.bootstrap
            if not first_start or "snapshot save" not in first_start.waits_for:
                world.broken(f"{machine.name} does not say how to recover without a majority")
        await self._restore_from([each for each in world.members if each not in victims])

    async def _restore_from(self, survivors: Sequence[Machine]) -> None:
        """Follow that advice. Only the listed machines get the backup."""
        world = self._world
        for machine in world.members:
            await machine.stop()
        newest = max((read_survivor(each.disk) for each in survivors), key=lambda each: each.machine.revision)
        file = b"".join(backup_of(newest.machine, newest.cluster_id, newest.members))
        world.clients.restored = True
        for machine in world.members:
            await self._empty(machine)
        for machine in self._listed:
            backup = prepare(machine.disk, machine.name, BackupFile(file), now=world.timeline.time)
        self._laws.went_back(backup.summary.revision, 0)
        self._laws.restored()
        for machine in world.members:
            machine.start()
        await self._heal()
        await self._within("the restored cluster has the writes of its backup", self._check_writes())

    async def _wipe_at_random(self) -> None:
        """Wipes come faster than the cluster heals, and faults with them. One listed machine keeps its data."""
        world, spared = self._world, self._rng.choice(self._listed)
        others = [each for each in world.members if each is not spared]
        for _ in range(4 if others else 0):
            world.faults.storm()
            await self._replace_all([self._rng.choice(others)])
            await asyncio.sleep(self._rng.uniform(0.0, 4.0))
        with suppress(TimeoutError):
            async with asyncio.timeout(WATCH_FOR):
                await self._check_writes()
                world.note("survived random wipes")

    async def _lose_listed(self) -> None:
        """Other balancers are reachable, so the listed machines must not found a cluster."""
        await self._replace_all(self._listed)
        await asyncio.sleep(WATCH_FOR)

    async def _refound(self) -> None:
        """The listed machines found a cluster while the others are cut off. These must refuse and report it."""
        world = self._world
        world.clients.active.clear()
        await asyncio.sleep(15.0)  # the last requests end, because clients cannot tell the clusters apart
        others = [each for each in world.members if each not in self._listed]
        links = frozenset((one.host, other.host) for one in self._listed for other in others)
        links |= {(other, one) for one, other in links}
        world.network.cuts.append(links)
        self._laws.may_refound = True
        await self._replace_all(self._listed)
        await self._until("a new cluster begins", lambda: all(each.serves for each in self._listed))
        world.network.cuts.remove(links)
        await self._until("all report the other cluster", lambda: all(map(_reports_other_cluster, world.members)))
        for machine in others:
            origin = load_origin(machine.disk)
            if origin is None or origin.cluster_id != self._laws.cluster_id or not machine.serves:
                world.broken(f"{machine.name} has given up its data")


def _copy_disk(original: Machine, copy: Machine) -> None:
    for name in original.disk.names():
        copy.disk.replace(name, original.disk.read(name))


def _confirm(member: RunningMember, addresses: list[str]) -> None:
    asyncio.ensure_future(member.confirm_moves(addresses))  # noqa: RUF006 - its timers keep it


def _reports_other_cluster(machine: Machine) -> bool:
    return bool(machine.member and machine.member.autopilot and machine.member.autopilot.foreign)
