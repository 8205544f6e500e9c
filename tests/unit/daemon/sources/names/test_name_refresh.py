"""Addresses that change while names are in use are applied. Refused changes are repeated."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec
import pytest
from structlog.testing import capture_logs

from balancer.admin.changes import ReloadResult
from balancer.clock import monotonic
from balancer.config.model import Backend, Config, Dns, Pool, ResolvedBackend
from balancer.daemon.sources.names import name_refresh
from balancer.daemon.sources.names.address_groups import Groups
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.sources.names.dead_names import DeadNames
from balancer.daemon.sources.names.look_up_schedule import BATCH_SIZE
from balancer.daemon.sources.names.name_refresh import NameRefresh
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import SUPERVISOR, Aggregate
from balancer.telemetry.registry import Sample
from tests.support.network.name_server import Resolver
from tests.support.running import polling
from tests.unit.daemon.sources.context import in_charge

PATIENCE = 10.0
until = partial(polling.until, seconds=PATIENCE)


class Scene:
    """Names with a running refresh. A fake reloader refuses `refusals` changes."""

    def __init__(self) -> None:
        self.resolver = Resolver(app=["10.0.0.1"], both=["fd00::1", "10.0.0.1"])
        self.accepting = {"fd00::1"}
        self.counted = Aggregate()
        self.names = BackendNames(self.resolver, self.first_accepting)
        self.dead = DeadNames(lambda slot: True)
        self.refresh = NameRefresh(self.names, self.dead, self.counted)
        self.config = Config(
            listeners=(),
            routes=(),
            dns=Dns(refresh=0.05, grace=0.0),
            pools=(Pool(name="p", backends=tuple(Backend(name=n, host=n, port=80) for n in ("app", "late", "both"))),),
        )
        self.refusals = 0
        self.used: dict[str, list[str]] = {}

    async def first_accepting(self, groups: Groups, port: int) -> str | None:
        return next((name for name, addresses in groups.items() if self.accepting.intersection(addresses)), None)

    async def reapply(self) -> ReloadResult:
        if self.refusals:
            self.refusals -= 1
            return ReloadResult(False, 1)
        await self.use(again=False)
        return ReloadResult(True, 1)

    async def use(self, *, again: bool) -> None:
        found = await self.names.resolve(await self.names.expand(self.config, again=again), again=again)
        self.names.use(self.config, found)
        self.used = {name: [address[0] for address in addresses] for (_, name), addresses in found.addresses.items()}


def run(work: Callable[[Scene], Awaitable[None]]) -> None:
    async def all_of_it() -> None:
        it = Scene()
        await it.use(again=True)
        running = asyncio.ensure_future(it.refresh.run(in_charge(lambda _: it.reapply())))
        try:
            await work(it)
        finally:
            running.cancel()
            await asyncio.wait([running])

    asyncio.run(all_of_it())


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(name_refresh, "TRY_EVERY", 0.01)
    monkeypatch.setattr(name_refresh, "AGAIN_FIRST", 0.01)


def test_new_addresses_are_used_even_after_a_refused_change() -> None:
    async def work(it: Scene) -> None:
        it.refusals = 3
        it.resolver.known |= {"app": ["10.0.0.2"], "late": ["10.0.0.3"]}
        await until(lambda: it.used["app"] == ["10.0.0.2"] and it.used["late"] == ["10.0.0.3"])
        assert it.refusals == 0

    run(work)


def test_a_server_that_refuses_connections_is_tried_at_its_other_address() -> None:
    async def work(it: Scene) -> None:
        assert it.used["both"] == ["fd00::1"]
        it.counted.set(metrics.BACKEND_UP, ("p", "both"), 1.0)
        it.accepting = {"10.0.0.1"}
        await asyncio.sleep(0.3)
        assert it.used["both"] == ["fd00::1"], "nothing is tried while connections work"
        it.counted.add(SUPERVISOR, [Sample(metrics.UPSTREAM_CONNECTS, ("p", "both", "failed"), [1.0])])
        await until(lambda: it.used["both"] == ["10.0.0.1"])

    run(work)


def test_a_dead_address_that_the_grace_period_keeps_gives_way_to_the_other_ip_version(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(name_refresh, "TRY_EVERY", 3600.0)

    async def work(it: Scene) -> None:
        it.config = msgspec.structs.replace(it.config, dns=Dns(refresh=3600.0, grace=3600.0))
        await it.use(again=True)
        backend = ResolvedBackend(pool="p", name="both", host="both", address=("fd00::1", 80, ""), slot=7)
        it.dead.configure(it.config, [backend])
        it.resolver.known["both"], it.accepting = ["10.0.0.1"], {"10.0.0.1"}
        it.refresh.unreachable(7)
        await until(lambda: it.used["both"] == ["10.0.0.1"])

    run(work)


def test_lookups_are_logged_when_they_begin_to_fail_and_when_they_work_again() -> None:
    async def work(it: Scene) -> None:
        with capture_logs() as logged:
            it.resolver.failing = {"app", "both"}
            await until(lambda: len(it.refresh._failing) == 2)
            it.resolver.failing = set()
            await until(lambda: not it.refresh._failing)
        assert [line["event"] for line in logged] == [events.LOOK_UPS_FAIL, events.LOOK_UPS_WORK]
        assert it.used["app"] == ["10.0.0.1"]

    run(work)


def test_the_hosts_of_srv_records_are_looked_up_as_often_as_other_names() -> None:
    hosts = [f"h{number}.test." for number in range(40)]

    async def work(it: Scene) -> None:
        it.resolver.known = {host: ["10.0.0.1"] for host in hosts}
        it.resolver.known["srv:_app._tcp.test."] = [f"0 1 80 {host}" for host in hosts]
        pool = Pool(name="p", backends=(Backend(name="app", service="_app._tcp.test."),))
        it.config = Config(listeners=(), routes=(), pools=(pool,), dns=Dns(refresh=0.05, servers=("127.0.0.1",)))
        await it.use(again=True)
        it.refresh._follow()
        batch = it.refresh._schedule.take(monotonic() + 1.0)
        assert batch is not None
        assert len(batch.names) == BATCH_SIZE

    run(work)


def test_a_replaced_daemon_looks_up_no_names() -> None:
    async def work(it: Scene) -> None:
        it.names.forget()
        await asyncio.sleep(0.3)
        asked = len(it.resolver.asked)
        await asyncio.sleep(0.5)
        assert len(it.resolver.asked) == asked

    run(work)
