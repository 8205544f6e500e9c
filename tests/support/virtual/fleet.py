"""Virtual balancers that share an etcd. Only one runs at a time, so all others are off."""

import asyncio
import itertools
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from balancer.cluster.store.state_machine import StateMachine
from balancer.daemon.cluster import link, parts
from tests.support.etcd import etcd_memory_service
from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon
from tests.support.virtual.deploying import BLUE, Terminal, file
from tests.unit.daemon.cluster.virtual_store import URL, Store

TOKEN = "0123456789abcdef" * 2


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
        self.client, _ = self.store.client()
        own, self.wire = self.store.client()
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
        self._keys = StateMachine()
        self._starts = itertools.count(1)

    @contextmanager
    def machine(
        self,
        name: str,
        pools: str = file(BLUE),
        *,
        token: str = TOKEN,
        stopped: Collection[str] = (),
        is_cut_off: bool = False,
    ) -> Iterator[Machine]:
        """Start a machine with its saved state, an hour after the last one. It is ready, unless it is cut off."""
        folder = self.folder / name
        folder.mkdir(exist_ok=True)
        number = next(self._starts)
        with pytest.MonkeyPatch.context() as patch, virtual_daemon(folder, number) as virtual:
            virtual.loop.jump(3600 * number)
            patch.setattr(etcd_memory_service, "StateMachine", lambda: self._keys)
            store = Store()
            store._clients, store.service._rng = 100 * number, Random(number)  # or ids would repeat
            machine = Machine(virtual, patch, store, folder)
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
                virtual.until(lambda: cluster is not None and [*cluster.nodes.live] == [name])
            yield machine
            virtual.advance(2)
