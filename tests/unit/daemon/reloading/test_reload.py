"""The steps of a reload: their order, what each step can refuse, and that nothing has changed after a refusal."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, cast

import msgspec
import pytest
from structlog.testing import capture_logs

from balancer.admin.changes import RefusedChangeError, ReloadResult
from balancer.config.labels.container import Container
from balancer.config.model import (
    Backend,
    Bind,
    Certificate,
    ClusterTls,
    Config,
    Containers,
    Coordination,
    EmbeddedCluster,
    Listener,
    ListenerTls,
    Log,
    Pool,
)
from balancer.config.model.sticky import SHARED_SECRET
from balancer.config.reading.files import Texts
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.functions.functions import Functions
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.loading.loader import Loader
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig, Included
from balancer.daemon.loading.worker_files import read_files
from balancer.daemon.messages.worker import Commit, Done, Message, Prepare, Prepared
from balancer.daemon.privileges.runtime_dir import KNOWN_CONTAINERS, RuntimeDir
from balancer.daemon.processes.worker_process import RefusedError
from balancer.daemon.reloading.apply import Applier
from balancer.daemon.reloading.gather import Gatherer
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions, DecisionsPlan, Edit
from balancer.daemon.saved_state.session_history import SessionHistory
from balancer.daemon.sources.all_sources import AllSources
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.sources.source import SourceContext
from balancer.daemon.workers.listening_sockets import ListeningSockets, Rebinding
from balancer.daemon.workers.retiring_slots import RetiringSlots
from balancer.daemon.workers.shared_memory import SharedMemory
from balancer.daemon.workers.shared_memory_slots import RESERVED, SharedMemorySlots
from balancer.daemon.workers.worker_slots import Workers
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.saved.session_secret import SessionSecret
from balancer.telemetry.aggregate import Aggregate
from balancer.transport.scheduling.shared_lock import SharedLock
from balancer.transport.sockets.listening import BindError
from tests.support.daemons.saved_files import loaded
from tests.support.network.name_server import Resolver

BIND = Bind(host="127.0.0.1", port=0)
BASE = Config(
    listeners=(Listener(name="web", bind=(BIND,)),),
    routes=(),
    pools=(Pool(name="p", backends=(Backend(name="a", host="127.0.0.1", port=1),)),),
)


def with_(*names: str, **more: Any) -> Config:
    """Return BASE with these backends in its pool. `more` has other changes of the configuration."""
    backends = tuple(Backend(name=name, host="127.0.0.1", port=ord(name[0])) for name in names)
    return msgspec.structs.replace(BASE, pools=(Pool(name="p", backends=backends),), **more)


class FakeLoader:
    def __init__(self) -> None:
        self.answer: GoodConfig | BadConfig = GoodConfig(BASE)
        self.loads = 0
        self.go = asyncio.Event()
        self.go.set()
        self.closed = False

    async def load(self, sources=None) -> GoodConfig | BadConfig:
        self.loads += 1
        await self.go.wait()
        if isinstance(self.answer, BadConfig):
            return self.answer
        return msgspec.structs.replace(self.answer, files=read_files(self.answer.config))

    def close(self) -> None:
        self.closed = True


class FakeWorker:
    def __init__(self, slot: int, diary: list[str]) -> None:
        self.slot = slot
        self.alive = True
        self.refuses = ""
        self._diary = diary

    async def build(self, plan: Prepare, *, idle: float) -> Message:
        return await self.request(plan, timeout=idle)

    async def request(self, message: Message, *, timeout: float) -> Message:
        if isinstance(message, Prepare):
            self._diary.append(f"prepare {message.generation}")
            if self.refuses:
                raise RefusedError(self.refuses)
            return Prepared(message.generation)
        assert isinstance(message, Commit)
        self._diary.append(f"commit {message.generation}")
        return Done()

    def send(self, message: Message) -> None:
        self._diary.append(type(message).__name__.lower())

    def kill(self) -> None:
        self._diary.append("kill")


class FakeSockets:
    """Records in the diary when sockets are bound, and refuses port 1. Its plan is the configuration itself."""

    def __init__(self, diary: list[str]) -> None:
        self._diary = diary

    def plan(self, config: Config) -> Config:
        return config

    def rebind(self, plan: Config, slots: Sequence[int]) -> Rebinding:
        for listener in plan.listeners:
            for bind in listener.bind:
                if bind.port == 1:
                    raise BindError(bind, "address already in use", in_use=True)
        self._diary.append("bind")
        return Rebinding()

    def undo(self, change: Rebinding) -> None:
        self._diary.append("unbind")


class FakeWorkers:
    def __init__(self, diary: list[str]) -> None:
        self.gate = SharedLock()
        self.lending = self
        self.workers = [FakeWorker(slot, diary) for slot in range(2)]
        self._diary = diary

    def configured(self) -> list[FakeWorker]:
        return self.workers

    async def until_responsive(self) -> None:
        pass

    def rows(self, slots: Sequence[int]) -> tuple[int, ...]:
        return tuple(slots)

    def slots_for(self, count: int) -> list[int] | None:
        return list(range(count)) if count <= 4 else None

    async def switch(self, change: Rebinding) -> None:
        self._diary.append("listen")

    async def resize(self, slots: Sequence[int]) -> None:
        self._diary.append(f"workers {len(slots)}")


class FakeHealth:
    """Refuses files with the content "bad"."""

    async def make_ready(self, config: Config, files: dict[str, bytes]) -> None:
        if b"bad" in files.values():
            raise ValueError("client.pem: bad")


class Folder(NamedTuple):
    """The runtime folder."""

    path: Path


class FakeDecisions:
    """Adds the `extra` backends to each pool. `optional` names those that registered themselves."""

    def __init__(self) -> None:
        self.extra: tuple[Backend, ...] = ()
        self.optional: frozenset[tuple[str, str]] = frozenset()
        self.used: list[DecisionsPlan] = []

    def plan(self, file: Config, *, discard: bool = False, edit: Edit | None = None, **_: object) -> DecisionsPlan:
        if edit is not None:
            edit(DecisionRecord(), file)
        extra = () if discard else self.extra
        pools = tuple(msgspec.structs.replace(pool, backends=(*pool.backends, *extra)) for pool in file.pools)
        ended = tuple(f"{backend.name} ends" for backend in self.extra if discard)
        config = msgspec.structs.replace(file, pools=pools)
        return DecisionsPlan(
            file=file,
            config=config,
            before=DecisionRecord(),
            kept=DecisionRecord(),
            ended=ended,
            refusals=(),
            may_refuse=True,
            registered=self.optional,
            discard=discard,
            review=None,
            edit=edit,
        )

    def slots_with_sessions(self) -> frozenset[int]:
        return frozenset()

    def overrides(self, plan: DecisionsPlan | None = None) -> list[object]:
        return []

    def use(self, plan: DecisionsPlan) -> None:
        self.used.append(plan)


class Scene:
    def __init__(self, folder: RuntimeDir | None = None) -> None:
        folder = folder or cast(RuntimeDir, Folder(Path("/nowhere")))
        self.diary: list[str] = []
        self.loader = FakeLoader()
        self.workers = FakeWorkers(self.diary)
        self.memory = SharedMemory.create(rows=2, backends=1)
        self.columns = SharedMemorySlots(
            self.memory, Aggregate(), self.nothing, RetiringSlots(Aggregate(), list, lambda *_: False)
        )
        self.results: list[ReloadResult] = []
        self.decisions = FakeDecisions()
        self.resolver = Resolver(app=["10.0.0.1"])
        sources = AllSources(
            FoundBackends(Aggregate()),
            folder.path,
            Aggregate(),
            Random(1),
            context=cast(SourceContext, None),
            serves=bool,
            cluster=None,
        )
        sources.names = BackendNames(self.resolver)
        gatherer = Gatherer(
            loader=cast(Loader, self.loader),
            functions=Functions(folder.path, lambda: 0),
            sources=sources,
            decisions=cast(AppliedDecisions, self.decisions),
            health=cast(HealthChecks, FakeHealth()),
            certificates=AutomaticCertificates(
                cast(Workers, self.workers), Aggregate(), Random(1), lambda: self.reloader.reapply()
            ),
            session_secret=SessionSecret(loaded(folder.path / "session-secret")),
        )
        applier = Applier(
            workers=cast(Workers, self.workers),
            sockets=cast(ListeningSockets, FakeSockets(self.diary)),
            slots=self.columns,
            health=cast(HealthChecks, FakeHealth()),
            decisions=cast(AppliedDecisions, self.decisions),
            sessions=SessionHistory(loaded(folder.path / "session-history.json")),
            configure=self.configure,
            configure_pools=lambda old, new: self.configure(new),
        )
        self.reloader = Reloader(gatherer, applier, Included(), Texts(), self.results.append)

    async def nothing(self) -> None:
        pass

    def configure(self, generation: Prepare) -> Iterator[None]:
        yield
        self.diary.append(f"in use {generation.generation}")

    def names(self) -> list[str]:
        return [backend.name for backend in self.reloader.generation.backends]

    def addresses(self) -> list[str]:
        return [backend.address[0] for backend in self.reloader.generation.backends]

    async def reload(self, answer: Config | BadConfig | GoodConfig, **how: bool) -> ReloadResult:
        self.diary.clear()
        self.loader.answer = GoodConfig(answer) if isinstance(answer, Config) else answer
        return await self.reloader.reload(**how)


def run(work: Callable[[Scene], Awaitable[None]], first: Config = BASE, folder: RuntimeDir | None = None) -> None:
    async def all_of_it() -> None:
        it = Scene(folder)
        await it.reloader.start(first, {}, [0, 1])
        try:
            await work(it)
        finally:
            it.memory.close()

    asyncio.run(all_of_it())


def test_all_workers_prepare_then_all_commit_and_only_then_do_they_listen() -> None:
    async def work(it: Scene) -> None:
        result = await it.reload(GoodConfig(with_("a", "b", workers=3), ("a warning",)))
        assert result == ReloadResult(
            True, 2, ["workers: 1 becomes 3", "pool p: +1 backend (b), another address for a"], ["a warning"]
        )
        assert it.diary == [
            "bind", "prepare 2", "prepare 2", "in use 2", "commit 2", "commit 2", "listen", "workers 3"
        ]  # fmt: skip
        assert it.results == [result]
        assert it.reloader.generation.rows == (0, 1, 2)
        assert it.reloader.generation.columns == {"web": 1}
        assert it.names() == ["a", "b"]

    run(work)


def test_an_equal_configuration_changes_nothing() -> None:
    async def work(it: Scene) -> None:
        result = await it.reload(BASE)
        assert result == ReloadResult(True, 1, [], [])
        assert it.diary == []
        assert it.results == [result]

    run(work)


REFUSED: list[tuple[str, Config | BadConfig, str]] = [
    ("a bad file", BadConfig(("f:1:1: x: wrong", "f:2:1: y: wrong")), "f:1:1: x: wrong"),
    ("a restart is needed", with_("a", user="www"), "user: off becomes `www`; this needs a restart"),
    (
        "... for a part",
        with_("a", log=Log(format="json")),
        "log.format: `auto` becomes `json`; this needs `balancer upgrade` or a restart",
    ),
    ("too many workers", with_("a", workers=5), "workers: there is no room for 5 now"),
    ("too many backends", with_(*(chr(number) for number in range(200, 1400))), "1200 new backends, but only"),
    (
        "an address that is taken",
        with_("a", listeners=(Listener(name="web", bind=(Bind(host="127.0.0.1", port=1),)),)),
        "cannot bind 127.0.0.1:1: address already in use",
    ),
]


@pytest.mark.parametrize(("answer", "problem"), [row[1:] for row in REFUSED], ids=[row[0] for row in REFUSED])
def test_a_refused_configuration_reaches_no_worker(answer: Config | BadConfig, problem: str) -> None:
    async def work(it: Scene) -> None:
        result = await it.reload(answer)
        assert not result.ok
        assert result.generation == 1
        assert result.changes == []
        assert problem in result.problems[0]
        assert it.diary == []
        assert it.results == [result]
        assert it.columns._backends.living() == [1]
        assert (await it.reload(with_("b"))).ok, "the next one is not hindered"

    run(work)


def test_the_refusal_of_a_worker_reverts_the_reload() -> None:
    async def work(it: Scene) -> None:
        before = it.reloader.generation
        it.workers.workers[1].refuses = "c.pem: expired"
        result = await it.reload(with_("b"))
        assert (result.ok, result.problems) == (False, ["c.pem: expired"])
        assert it.diary == ["bind", "prepare 2", "prepare 2", "abort", "abort", "unbind"]
        assert it.reloader.generation is before
        assert it.columns._backends.living() == [1]
        it.workers.workers[1].refuses = ""
        assert (await it.reload(with_("b"))).generation == 2

    run(work)


def test_a_dry_run_reports_the_changes_and_applies_none() -> None:
    async def work(it: Scene) -> None:
        result = await it.reload(with_("a", "b"), dry_run=True)
        assert result == ReloadResult(True, 1, ["pool p: +1 backend (b), another address for a"], [])
        refused = await it.reload(with_("a", user="www"), dry_run=True)
        assert not refused.ok
        assert it.diary == []
        assert it.results == [], "and is not counted"

    run(work)


def test_reloads_requested_during_a_reload_share_the_next_reload() -> None:
    async def work(it: Scene) -> None:
        it.loader.go.clear()
        first = asyncio.ensure_future(it.reload(with_("b")))
        await asyncio.sleep(0.01)
        later = [asyncio.ensure_future(it.reloader.reload()) for _ in range(20)]
        dry = asyncio.ensure_future(it.reloader.reload(dry_run=True))
        await asyncio.sleep(0.01)
        it.loader.go.set()
        assert (await first).generation == 2
        results = [await each for each in later]
        assert all(result is results[0] for result in results)
        assert (await dry).changes == []
        assert it.loader.loads == 3

    run(work)


def test_the_option_to_discard_live_changes_applies_only_to_its_own_reload() -> None:
    async def work(it: Scene) -> None:
        it.decisions.extra = (Backend(name="x", host="127.0.0.1", port=9),)
        await it.reloader.reapply()
        it.loader.go.clear()
        plain = asyncio.ensure_future(it.reload(with_("b")))
        await asyncio.sleep(0.01)
        dry = asyncio.ensure_future(it.reloader.reload(dry_run=True, discard_live=True))
        it.loader.go.set()
        assert "x ends" not in (await plain).changes
        assert it.names() == ["b", "x"]
        assert "x ends" in (await dry).changes
        assert it.names() == ["b", "x"]
        assert "x ends" in (await it.reloader.reload(discard_live=True)).changes
        assert it.names() == ["b"]

    run(work)


def test_changes_of_the_operator_are_applied_without_reading_the_file() -> None:
    async def work(it: Scene) -> None:
        it.decisions.extra = (Backend(name="x", host="127.0.0.1", port=9),)
        result = await it.reloader.reapply()
        assert result.changes == ["pool p: +1 backend (x)"]
        assert it.names() == ["a", "x"]
        assert it.loader.loads == 0
        await it.reload(with_("b"))
        assert it.names() == ["b", "x"]
        assert [backend.name for backend in it.decisions.used[-1].file.pools[0].backends] == ["b"]

    run(work)


def test_applying_the_configuration_again_is_not_reported_as_a_reload(tmp_path: Path) -> None:
    """It also does not read the files again, so it succeeds while a certificate is being replaced."""
    cert, key = tmp_path / "c", tmp_path / "k"
    cert.write_text("one")
    key.write_text("key")
    tls = ListenerTls(certificates=(Certificate(cert=str(cert), key=str(key)),))
    config = with_("a", listeners=(Listener(name="web", bind=(BIND,), tls=tls),))

    async def work(it: Scene) -> None:
        await it.reload(config)
        it.results.clear()
        cert.unlink()
        it.decisions.extra = (Backend(name="x", host="127.0.0.1", port=9),)
        assert (await it.reloader.reapply()).changes == ["pool p: +1 backend (x)"]
        assert it.reloader.generation.files[str(cert)] == b"one"
        it.workers.workers[0].refuses = "no"
        it.decisions.extra = ()
        assert (await it.reloader.reapply()).problems == ["no"]
        assert it.results == []

    run(work)


def test_applying_an_unchanged_configuration_again_logs_nothing() -> None:
    async def work(it: Scene) -> None:
        with capture_logs() as logged:
            assert (await it.reloader.reapply()) == ReloadResult(True, 1, [], [])
        assert logged == []

    run(work)


def test_applying_the_configuration_again_looks_up_only_new_names() -> None:
    backends = (Backend(name="a", host="app", port=80), Backend(name="b", host="gone", port=80))
    config = msgspec.structs.replace(BASE, pools=(Pool(name="p", backends=backends),))

    async def work(it: Scene) -> None:
        assert sorted(it.resolver.asked) == ["app", "gone"]
        it.resolver.known["new"] = ["10.0.0.2"]
        it.decisions.extra = (Backend(name="x", host="new", port=9), Backend(name="y", host="app", port=9))
        assert (await it.reloader.reapply()).ok
        assert sorted(it.resolver.asked) == ["app", "gone", "new"]
        assert it.names() == ["a", "x", "y"]
        await it.reload(config)
        assert sorted(it.resolver.asked) == ["app", "app", "gone", "gone", "new", "new"], "a reload asks for all"

    run(work, config)


def test_optional_backends_are_omitted_if_shared_memory_has_no_free_slot() -> None:
    async def work(it: Scene) -> None:
        it.decisions.extra = tuple(Backend(name=f"x{number}", host="127.0.0.1", port=9) for number in range(2000))
        it.decisions.optional = frozenset(("p", one.name) for one in it.decisions.extra)
        room = it.memory.backend_columns
        assert (await it.reloader.reapply()).ok
        assert it.names() == ["a", *(f"x{number}" for number in range(room - room // RESERVED - 1))]
        assert (await it.reload(BASE)).changes == [], "what could not be before is no change now"
        assert (await it.reload(with_("a", "b"))).ok, "for the file there is room left"

    run(work)


def test_a_replaced_file_counts_as_a_change_although_its_name_is_the_same(tmp_path: Path) -> None:
    cert, key = tmp_path / "c", tmp_path / "k"
    cert.write_text("one")
    key.write_text("key")
    tls = ListenerTls(certificates=(Certificate(cert=str(cert), key=str(key)),))
    config = with_("a", listeners=(Listener(name="web", bind=(BIND,), tls=tls),))

    async def work(it: Scene) -> None:
        await it.reload(config)
        assert (await it.reload(config)).changes == []
        cert.write_text("two")
        assert (await it.reload(config)).changes == ["listener web: its TLS files have changed"]
        assert it.reloader.generation.files == {str(cert): b"two", str(key): b"key"}

    run(work)


def test_renewed_files_of_a_member_replace_the_old_files(tmp_path: Path) -> None:
    """Otherwise, the balancer would always report that the old certificate expires soon."""
    ca, cert = tmp_path / "ca", tmp_path / "c"
    ca.write_text("ca")
    cert.write_text("one")
    tls = ClusterTls(ca=str(ca), cert=str(cert), key="k")
    coordination = Coordination(
        embedded=EmbeddedCluster(name="n1", members={}, client=BIND, peer=BIND, data_dir="d", tls=tls)
    )

    async def work(it: Scene) -> None:
        await it.reload(with_("b", coordination=coordination))
        assert (await it.reloader.reapply({str(cert): b"two"})).ok
        assert it.reloader.generation.files == {str(ca): b"ca", str(cert): b"two"}

    run(work, with_("a", coordination=coordination))


APP = msgspec.structs.replace(BASE, pools=(Pool(name="p", backends=(Backend(name="app:80", host="app", port=80),)),))


def test_names_keep_their_addresses_while_they_cannot_be_resolved() -> None:
    async def work(it: Scene) -> None:
        assert it.addresses() == ["10.0.0.1"]
        it.resolver.known["app"] = ["10.0.0.2", "10.0.0.3"]
        assert (await it.reload(APP)).changes == ["pool p: app:80 now means 10.0.0.2, 10.0.0.3"]
        it.resolver.failing = {"app"}
        assert (await it.reload(APP)).changes == [], "a silent name server empties no pool"
        shorter = msgspec.structs.replace(APP, shutdown_delay=1.0)
        assert (await it.reload(shorter)).ok
        assert it.addresses() == ["10.0.0.2", "10.0.0.3"]

    run(work, APP)


def test_servers_of_srv_records_exist_as_long_as_their_records() -> None:
    service = msgspec.structs.replace(BASE, pools=(Pool(name="p", backends=(Backend(name="srv:web", service="web"),)),))

    async def work(it: Scene) -> None:
        it.resolver.known |= {"srv:web": ["0 1 80 a.test."], "a.test.": ["10.0.0.7"], "b.test.": ["10.0.0.8"]}
        assert (await it.reload(service)).ok
        assert (it.names(), it.addresses()) == (["a.test:80"], ["10.0.0.7"])
        assert [one.name for one in it.decisions.used[-1].file.pools[0].backends] == ["a.test:80"], (
            "it can be drained as others"
        )
        it.resolver.known["srv:web"] = ["0 1 80 b.test."]
        changes = ["pool p: +1 backend (b.test:80), a.test:80 drains"]
        assert (await it.reload(service, dry_run=True)).changes == changes
        assert (await it.reload(service)).changes == changes
        assert (await it.reloader.reapply()).changes == []

    run(work)


def test_a_dry_run_and_the_reload_after_it_find_the_same_addresses() -> None:
    async def work(it: Scene) -> None:
        it.resolver.known["app"] = ["10.0.0.2"]
        changes = ["pool p: app:80 now means 10.0.0.2"]
        assert (await it.reload(APP, dry_run=True)).changes == changes
        assert it.addresses() == ["10.0.0.1"]
        assert (await it.reload(APP, dry_run=True)).changes == changes, "the first one changed nothing"
        assert (await it.reload(APP)).changes == changes
        it.resolver.known["app"] = ["10.0.0.3"]
        asked = len(it.resolver.asked)
        assert (await it.reloader.compare()).changes == []
        assert len(it.resolver.asked) == asked

    run(work, APP)


def test_a_stopping_daemon_ends_the_running_reload_and_starts_no_other() -> None:
    async def work(it: Scene) -> None:
        it.loader.go.clear()
        running = asyncio.ensure_future(it.reload(with_("b")))
        await asyncio.sleep(0.01)
        waiting = asyncio.ensure_future(it.reloader.reload())
        await asyncio.sleep(0.01)
        it.reloader.close()
        assert it.loader.closed
        for task in (running, waiting):
            assert (await task).problems == ["the daemon is stopping"]
        assert it.diary == []
        assert (await it.reloader.reapply()).problems == ["the daemon is stopping"]

    run(work)


def test_a_dry_run_shows_the_plan_that_the_reload_after_it_applies() -> None:
    async def work(it: Scene) -> None:
        it.decisions.extra = (Backend(name="x", host="127.0.0.1", port=9),)
        await it.reloader.reapply()
        other = GoodConfig(with_("b", workers=3), ("a warning",))
        dry = await it.reload(other, dry_run=True, discard_live=True)
        assert len(it.decisions.used) == 2, "the start and the change; a dry run applies nothing"
        real = await it.reload(other, discard_live=True)
        assert (dry.changes, dry.problems) == (real.changes, real.problems)
        assert "x ends" in real.changes

    run(work)


def test_a_change_by_an_operator_has_no_effect_if_its_plan_fails() -> None:
    def refuse(live: DecisionRecord, file: Config) -> DecisionRecord:
        raise RefusedChangeError(f"pool {file.pools[0].name} is full")

    async def work(it: Scene) -> None:
        it.diary.clear()
        with pytest.raises(RefusedChangeError, match="pool p is full"):
            await it.reloader.update_pools(["p"], edit=refuse)
        assert it.diary == []
        assert (await it.reload(with_("b"))).ok, "the next change is not hindered"

    run(work)


def test_workers_get_the_secret_for_sticky_sessions_that_only_labels_define(tmp_path: Path) -> None:
    labels = {
        "traefik.enable": "true",
        "traefik.http.routers.app.rule": "Host(`app.example`)",
        "traefik.http.services.app.loadbalancer.sticky.cookie": "true",
    }
    container = Container(id="1", name="app", labels=labels, networks={"bridge": "10.0.0.9"}, ports=(80,))
    api = f"unix:{tmp_path}/docker.sock"
    saved = {"version": 1, "api": api, "containers": [container]}
    (tmp_path / KNOWN_CONTAINERS).write_bytes(msgspec.json.encode(saved))

    async def work(it: Scene) -> None:
        assert it.reloader.generation.config.pools[-1].sticky is not None
        assert len(it.reloader.generation.files[SHARED_SECRET]) == 64
        await it.reload(BASE)
        assert SHARED_SECRET not in it.reloader.generation.files
        await it.reload(first)
        await it.reloader.reapply()  # the daemon does this as soon as the containers are known
        assert len(it.reloader.generation.files[SHARED_SECRET]) == 64

    first = msgspec.structs.replace(BASE, containers=Containers(api=api))
    run(work, first, RuntimeDir(tmp_path, -1, after_crash=False))
