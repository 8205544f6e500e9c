"""Virtual balancers, as cheap as 10,000 sequences need them. All servers answer.

Each is a whole supervisor. But it starts no worker, only the tasks that concern decisions run, its file is not parsed,
and it does not wait for its disk. The sequence plays the part of the follower of shared configurations.
"""

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from balancer import clock
from balancer.admin.authors import Author
from balancer.admin.changes import ReloadResult
from balancer.admin.deployments import Order
from balancer.daemon.deployments import cluster_deployments
from balancer.daemon.loading import loader_main
from balancer.daemon.loading.loader_messages import GoodConfig
from balancer.daemon.workers.worker_slots import Workers
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.link import RETRY_FIRST
from balancer.fleet.presence.membership import Membership
from balancer.routing.restrictions import Restrictions
from balancer.transport.scheduling.containment import keep_running
from tests.simulation.decisions.files import HOST, File
from tests.support.virtual import fleet as virtual_fleet
from tests.support.virtual.clock import replaced_everywhere
from tests.support.virtual.daemon import VirtualDaemon

_TASKS = {"cluster", "cluster nodes", "cluster changes", "cluster clocks", "missed deployments", "stored deployments"}
_TEXT = f"""
log: {{access: off, level: error}}
routes: [{{name: all, respond: {{status: 200}}}}]
pools: {{template: {{backends: ["{HOST}:1"]}}}}
"""
_PARSED: dict[tuple[str, str], GoodConfig] = {}  # by path and text


class State(NamedTuple):
    weight: int
    drained: bool


type Served = dict[tuple[str, int], State]  # by the name of the pool and the port


class Fleet(virtual_fleet.Fleet):
    """`files` has the file on the disk of each machine."""

    def __init__(self, folder: Path, members: Sequence[str]) -> None:
        super().__init__(folder)
        self.files: dict[str, File] = {}
        self.machines: dict[str, Machine] = {}
        self._members = members

    @contextmanager
    def opened(self) -> Iterator[None]:
        self._begin_world()
        self.loop = self._world.loop
        with self._shared, pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "fsync", lambda _: None)
            patch.setattr(loader_main, "read", self._reading(loader_main.read))
            for name in ("FIRST_READ_WITHIN", "RETURN_WITHIN"):  # each start is cut off
                patch.setattr(cluster_deployments, name, 0)
            patch.setattr(Workers, "start", lambda _: asyncio.sleep(0))
            patch.setattr(Membership, "balancers", lambda _: set(self._members))  # as with an embedded cluster
            try:
                with replaced_everywhere("keep_running", keep_running, _keep_needed_running):
                    yield
            finally:
                for name in list(self.machines):
                    self.stop(name)

    def _reading(self, read: Callable[[str], Any]) -> Callable[..., GoodConfig]:
        def read_pools(path: str, *_: object) -> GoodConfig:
            key = path, Path(path).read_text()
            loaded = _PARSED[key] = _PARSED.get(key) or read(path)
            pools = self.files[Path(path).parent.name].pools_like(loaded.config.pools[0])
            return replace(loaded, config=replace(loaded.config, pools=pools))

        return read_pools

    def wipe(self, name: str) -> None:
        self.stop(name)
        shutil.rmtree(self.folder / name, ignore_errors=True)

    def start(self, name: str, file: File, *, clock_error: float, boot: str) -> Machine:
        """It begins cut off."""
        self.stop(name)
        self.files[name], folder, stack = file, self.folder / name, ExitStack()
        folder.mkdir(exist_ok=True)
        virtual = VirtualDaemon(folder, stack, self._world)
        virtual.processes.clock_error, virtual.processes.boot = clock_error, boot
        connected = self.running[name] = virtual_fleet.Machine(virtual, self._patch, self._store, folder)
        machine = self.machines[name] = Machine(self, name, connected, stack)
        connected.use_token(virtual_fleet.TOKEN)
        connected.wire.cut()
        virtual.start(connected.whole(_TEXT))
        return machine

    def stop(self, name: str) -> None:
        if machine := self.machines.pop(name, None):
            del self.running[name]
            machine.stack.close()
            self.loop.call_soon(self._store.service._look_at_leases_later)  # the timer may have been the balancer's

    def decisions(self) -> list[bytes]:
        return [
            value for name in ("changes", "decisions", "deploy/results") for value in self.values(f"/balancer/{name}/")
        ]

    def come_to_rest(self) -> None:
        def state() -> object:
            return self._keys.revision, [id(each.live.changes) for each in self.machines.values()]

        for _ in range(20):
            before = state()
            self.loop.run_until(bool, 0.06)  # longer than the pause between two batches of decisions
            if state() == before:
                return
        raise AssertionError("the balancers do not come to rest")


async def _keep_needed_running(name: str, work: Callable[..., Awaitable[object]], *arguments: object) -> None:
    if name in _TASKS:
        await keep_running(name, work, *arguments)


class Machine:
    def __init__(self, fleet: Fleet, name: str, connected: virtual_fleet.Machine, stack: ExitStack) -> None:
        self.virtual = connected.virtual
        self.stack = stack
        self._fleet = fleet
        self._name = name
        self._wire = connected.wire

    @property
    def live(self) -> Any:
        return self.virtual.components.decisions

    @property
    def operator(self) -> Any:
        return self.virtual.components.operator

    def run[T](self, call: Coroutine[Any, Any, T]) -> T:
        return self.virtual.run(call)

    def connect(self) -> None:
        self._wire.mend()
        self.virtual.advance(RETRY_FIRST + 0.01)  # a broken watch is noticed only after this pause
        cluster: Any = self.virtual.components.coordination
        self.virtual.until(lambda: cluster.changes.is_current and cluster.clocks.is_current, 15)

    def cut(self) -> None:
        self._wire.snap()

    def reload(self, file: File, *, dry_run: bool = False, discard: bool = False, edit: Any = None) -> ReloadResult:
        before, self._fleet.files[self._name] = self._fleet.files[self._name], file
        result: ReloadResult = self.run(self.operator.reload(dry_run=dry_run, discard_live=discard, edit=edit))
        if dry_run or not result.ok:
            self._fleet.files[self._name] = before
        return result

    def refusals_of(self, file: File) -> Sequence[str]:
        result = self.reload(file, dry_run=True)
        return () if result.ok else result.problems

    def reload_with_reasons(self, file: File, *, is_ordered: bool) -> tuple[tuple[str, ...], Sequence[str]]:
        """Return the refusals and the changes. An ordered file is used in spite of its refusals."""
        if not is_ordered:
            result = self.reload(file)
            return ((), result.changes) if result.ok else (tuple(result.problems), ())
        config = replace(self.virtual.components.config, pools=file.pools_like(self.virtual.components.config.pools[0]))
        refusals = self.virtual.processes.context().run(self.live.plan, config, edit=self.live.without_trial).refusals
        result = self.reload(file, edit=self.live.without_trial)
        assert result.ok, result
        return refusals, result.changes

    async def block(self, client: str, seconds: float, **how: Any) -> None:
        """0 seconds end it."""
        until = clock.wall() + seconds if seconds else None
        await self.operator.decide(Decision(kind="block", name=client, is_on=bool(seconds), until=until), **how)

    def end_trial(self) -> None:
        self.virtual.processes.context().run(self.virtual.loop.call_soon, self.live.end_trial)
        self.virtual.loop.settle()

    def order(self, pool: str, order: Order, *, everywhere: bool) -> None:
        deployments = self.virtual.components._deployments
        self.run(deployments._carry_out(order, pool, Author(by=order.owner), in_cluster=everywhere))

    def former_in_cluster(self, pool: str) -> list[str]:
        return list(self.virtual.admin(f"/api/v1/pools/{pool}/deployment?scope=true&back=true")["former"])

    def served(self) -> Served:
        standings, served = self.virtual.components.standings, {}
        for pool, entries in self.live.backends().items():
            for name, entry in entries.items():
                [facts] = standings.facts(pool, name)
                served[pool, entry.port] = State(facts.weight, drained=not facts.eligible)
        return served

    def name_of(self, pool: str, port: int) -> str:
        return next(name for name, entry in self.live.backends()[pool].items() if entry.port == port)

    def blocks(self, client: str) -> bool:
        message = self.virtual.components.workers.restrictions
        return Restrictions(message.blocks, message.routes, self.virtual.now).is_blocked(client)
