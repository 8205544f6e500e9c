"""Virtual balancers that share an etcd. Those whose `with` blocks overlap run together, on one clock."""

import asyncio
import itertools
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import Literal

import pytest

from balancer.client.kv import prefix_range
from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.member.backups import backup_of
from balancer.cluster.member.restored_start import read_state
from balancer.cluster.storage.backup_file import Backup
from balancer.cluster.store.new_beginning import begin_new_cluster
from balancer.cluster.store.responses import CLOCK_REVISIONS
from balancer.cluster.store.state_machine import StateMachine
from balancer.fleet import link, parts
from tests.support.etcd import etcd_memory_service
from tests.support.virtual.daemon import VirtualDaemon, daemon_in
from tests.support.virtual.deploying import BLUE, Terminal, file
from tests.support.virtual.processes import World
from tests.unit.fleet.virtual_store import URL, Store

TOKEN = "0123456789abcdef" * 2

type Restore = Literal["embedded", "bumped etcd", "etcd"]  # an etcd keeps its id, and by default its revision


class Machine(Terminal):
    """`client` is another program at the etcd, and `wire` is the connection of the balancer."""

    def __init__(self, virtual: VirtualDaemon, patch: pytest.MonkeyPatch, store: Store, folder: Path) -> None:
        super().__init__(virtual, patch)
        self.store = store
        self._token_file = folder / "token"
        self._name = folder.name
        self._admin = "{bind: 127.0.0.1:9901}"
        virtual.run(self._connect(patch))

    async def _connect(self, patch: pytest.MonkeyPatch) -> None:
        self.client, other_wire = self.store.client()
        own, self.wire = self.store.client()
        self.wires = self.wire, other_wire
        patch.setattr(link, "Coordination", lambda *_, **__: own)
        patch.setattr(parts, "warn_of_faults", lambda _: asyncio.sleep(0))  # a wire has no `/version`

    def use_token(self, token: str) -> None:
        self._token_file.touch(0o600)
        self._token_file.write_text(token)
        self._admin = f"{{bind: 127.0.0.1:9901, token_file: {self._token_file}}}"
        self.virtual.admin_headers["authorization"] = f"Bearer {token}"

    def whole(self, pools: str) -> str:
        return f"{pools}\nadmin: {self._admin}\ncoordination: {{etcd: {{endpoints: ['{URL}'], name: {self._name}}}}}"

    def reload(self, backends: str) -> None:
        self.virtual.reload(self.whole(file(backends)))

    def problems(self) -> list[str]:
        self.virtual.advance(3)
        kinds = (each["kind"] for each in self.virtual.admin("/api/v1/status")["problems"])
        return [kind for kind in kinds if kind.startswith("deployment")]


class Fleet:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.running: dict[str, Machine] = {}
        self._keys = StateMachine()
        self._starts = itertools.count(1)
        self._shared = ExitStack()

    def _begin_world(self) -> None:
        """It begins an hour after the last one."""
        number = next(self._starts)
        self._world = World()
        self._shared.enter_context(self._world.installed(number))
        self._patch = self._shared.enter_context(pytest.MonkeyPatch.context())
        self._world.loop.jump(3600 * number)
        self._patch.setattr(etcd_memory_service, "StateMachine", lambda: self._keys)
        self._open_store(number)

    def backup(self) -> bytes:
        return b"".join(backup_of(self._keys, 1, Membership()))

    def restore(self, backup: bytes, kind: Restore = "embedded") -> None:
        """Replace the store. All connections break, and those of balancers that are cut off stay so."""
        self._keys = read_state(Backup("backup", lambda offset, size: backup[offset : offset + size]))
        number = next(self._starts)
        jumps = {"embedded": CLOCK_REVISIONS.start + number * 10**10, "bumped etcd": number * 10**9, "etcd": 0}
        begin_new_cluster(self._keys, max(1, jumps[kind] - self._keys.revision))
        self._keys.applied_index += number * 10**6  # no session's number may repeat; an etcd has none
        if kind == "embedded":
            self._patch.setattr(etcd_memory_service, "IDENTITY", number)
        old = self._store
        old.service._look_at_leases_later = lambda: None  # type: ignore[method-assign]
        self._open_store(number)
        self._world.loop.call_soon(self._renew_leases)
        for machine in self.running.values():
            machine.store = self._store
            for wire in machine.wires:
                wire.lead_to(self._store.gateway)

    def _open_store(self, number: int) -> None:
        self._store = Store()
        self._store._clients, self._store.service._rng = 100 * number, Random(number)  # or ids would repeat

    def _renew_leases(self) -> None:
        self._store.service._lessor.promote(self._keys.leases, self._world.loop.now, 0.0)
        self._store.service._look_at_leases_later()

    def values(self, prefix: str) -> list[bytes]:
        return [stored.value for stored in self._keys.space.each(*prefix_range(prefix))]

    def _leave(self, name: str) -> None:
        self.running.pop(name, None)
        if not self.running:
            self._shared.close()
        else:  # the store's timer may have been set in a call of the balancer
            other = next(iter(self.running.values())).virtual
            other.loop.call_soon(self._store.service._look_at_leases_later, context=other.processes.context())

    @contextmanager
    def machines(self, pools: str, names: Collection[str] = ("n1", "n2", "n3")) -> Iterator[list[Machine]]:
        with ExitStack() as stack:
            machines = [stack.enter_context(self.machine(name, pools)) for name in names]
            machines[0].virtual.advance(3)
            yield machines

    @contextmanager
    def machine(
        self,
        name: str,
        pools: str = file(BLUE),
        *,
        token: str = TOKEN,
        stopped: Collection[str] = (),
        is_cut_off: bool = False,
        clock_error: float = 0.0,
        boot: str = "",
    ) -> Iterator[Machine]:
        """Start a machine with its saved state. It is ready, unless it is cut off. See `Processes` for clocks."""
        folder = self.folder / name
        folder.mkdir(exist_ok=True)
        if not self.running:
            self._begin_world()
        with ExitStack() as stack:
            stack.callback(self._leave, name)
            virtual = stack.enter_context(daemon_in(self._world, folder))
            virtual.processes.clock_error = clock_error
            virtual.processes.boot += boot
            machine = self.running[name] = Machine(virtual, self._patch, self._store, folder)
            if token:
                machine.use_token(token)
            for address in stopped:
                virtual.backend(address).connects = "refuse"
            if is_cut_off:
                machine.wire.cut()
            virtual.start(machine.whole(pools))
            if not is_cut_off:
                virtual.until(lambda: virtual.components.view.readiness() is None, 1)
                cluster = virtual.components.coordination
                virtual.until(
                    lambda: (
                        cluster is not None and name in cluster.nodes.live and {*cluster.nodes.live} <= {*self.running}
                    )
                )
            yield machine
            virtual.advance(2)
