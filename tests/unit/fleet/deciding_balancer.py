"""A balancer without workers. Its record, its standings and its operator's commands are real."""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any, cast

from balancer.admin.changes import Outcome, ReloadResult
from balancer.admin.removed_backends import RemovedBackends
from balancer.admin.tokens import Tokens
from balancer.config import model
from balancer.config.renames import Place
from balancer.daemon.admin.operator import Operator
from balancer.daemon.handover.upgrade import UpgradeFailedError
from balancer.daemon.health.standings import Standings
from balancer.daemon.messages.worker import BackendStates
from balancer.daemon.privileges.runtime_dir import HISTORY, LIVE_CHANGES, SHARED_CHANGES
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions, DecisionsPlan, Edit
from balancer.fleet.key_space import KeySpace
from balancer.fleet.saved.history import History
from balancer.fleet.shared.cluster_decisions import ClusterDecisions
from balancer.fleet.token_watch import TokenWatch
from balancer.telemetry.aggregate import Aggregate
from tests.support.daemons.admin_address import backend, file_of, pools_in
from tests.support.daemons.saved_files import loaded
from tests.unit.fleet.virtual_store import Store


def file_with(**weights: int) -> model.Config:
    """Return a configuration with these backends in the pool `web`. Each backend has its own address."""
    backends = tuple(backend(name, weight=weight, port=ord(name)) for name, weight in weights.items())
    return file_of(model.Pool(name="web", strategy_is_default=True, backends=backends))


FILE = file_with(a=3, b=1, c=1)


class Balancer:
    """It also stands in for its reloader. Without a `store`, it belongs to no cluster."""

    def __init__(self, store: Store | None, name: str, folder: Path, file: model.Config = FILE) -> None:
        self.folder = folder / name
        self.folder.mkdir(mode=0o700, exist_ok=True)
        self.token: str | None = "secret"
        self.known_balancers = {name}
        self.told: list[BackendStates] = []
        self.starting = asyncio.Event()  # set while a successor starts, which lasts until `started` is set
        self.started = asyncio.Event()
        self.standings = Standings(
            send=lambda worker, message: self.told.append(message),
            workers=lambda: [0],
            counted=Aggregate(),
            rng=Random(1),
            now=lambda: 0.0,
        )
        self.live = AppliedDecisions(
            loaded(self.folder / LIVE_CHANGES),
            self.standings,
            first_pools=file.pools,
            copy_of_cluster=None if store is None else loaded(self.folder / SHARED_CHANGES),
        )
        if store is not None:
            self.link = store.link(name)
            self.keys = KeySpace(self.link, TokenWatch(), self.tokens)
            self.changes = ClusterDecisions(self.keys, self.live, lambda: self.known_balancers, self.update_pools)
        self.operator = Operator(
            self.live,
            self.standings,
            cast("Reloader", self),
            RemovedBackends(lambda _: 0),
            history=History(loaded(self.folder / HISTORY)),
            cluster=None if store is None else self.changes,
            upgrade=self._upgrade,
            end_tunnels=lambda _: None,
            reopen_logs=lambda: None,
        )
        self.slots: dict[Place, int] = {}
        self._running: asyncio.Task[None] | None = None
        self.use(self.live.plan(file))

    def begin(self) -> None:
        self._running = asyncio.create_task(self.changes.run())

    async def end(self) -> None:
        if self._running is not None:
            self._running.cancel()
            with suppress(asyncio.CancelledError):
                await self._running

    async def tokens(self) -> Tokens:
        return Tokens(self.token)

    async def _upgrade(self) -> str:
        self.starting.set()
        await self.started.wait()
        raise UpgradeFailedError("it has no teeth")

    # ---- the reloader

    async def compare(self) -> ReloadResult:
        return ReloadResult(True, 1)

    async def reload(self, **_options: object) -> ReloadResult:
        return ReloadResult(True, 1)

    async def update_pools(self, names: Collection[str], *, edit: Edit | None = None) -> ReloadResult:
        self.use(self.live.plan(self.file, edit=edit))
        return ReloadResult(True, 1)

    def pool(self, name: str) -> model.Pool | None:
        return pools_in(self.file).get(name)

    def is_shared(self, pool: str) -> bool:
        return pool in self.file.shared_pools

    def load(self, file: model.Config, *, discard: bool = False) -> DecisionsPlan:
        """Use `file`, unless it is refused."""
        plan = self.live.plan(file, discard=discard)
        if not plan.refusals:
            self.use(plan)
        return plan

    def use(self, plan: DecisionsPlan) -> None:
        """Do what a reload does when every worker is ready."""
        is_start = not self.slots
        addresses = [
            model.ResolvedBackend(
                pool=pool.name,
                name=one.name,
                host=one.host,
                address=(one.host, one.port, ""),
                slot=self.slots.setdefault((pool.name, one.name), len(self.slots)),
            )
            for pool in plan.config.pools
            for one in pool.backends
        ]
        self.live.configure(plan.config)
        self.standings.configure(plan.config, addresses, starting=is_start)
        self.file = plan.file
        self.live.use(plan)

    # ---- commands for the pool `web`

    async def change(self, name: str = "a", *, everywhere: bool | None = None, **change: Any) -> Outcome:
        asked: dict[str, Any] = {"weight": None, "drained": None, **change}
        return await self.operator.change("web", name, everywhere=everywhere, **asked)

    async def drain(self, drained: bool = True, name: str = "a") -> None:
        await self.change(name, drained=drained, everywhere=True)

    async def weigh(self, weight: object, name: str = "a") -> None:
        await self.change(name, weight=weight, everywhere=True)

    def says(self, name: str = "a") -> tuple[int | None, bool]:
        """Return the live weight, and whether the backend is drained."""
        return self.live.values.weight("web", name), self.live.values.drained("web", name)

    def in_use(self, name: str = "a") -> int:
        """Return the weight that workers use. It is 0 while the backend is drained."""
        return self.standings.weight("web", name)


@asynccontextmanager
async def balancers(
    store: Store, folder: Path, *names: str, file: model.Config = FILE
) -> AsyncIterator[list[Balancer]]:
    made = [Balancer(store, name, folder, file) for name in names]
    for each in made:
        each.known_balancers = set(names)
        each.begin()
    try:
        await asyncio.sleep(1)
        yield made
    finally:
        for each in made:
            each.link.wire.mend()
            await each.end()
