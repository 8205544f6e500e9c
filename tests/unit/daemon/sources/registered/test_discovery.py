"""Registered backends are soon in use, and removed soon after they leave, whatever happens to the cluster."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
from structlog.testing import capture_logs

from balancer.admin.changes import ReloadResult
from balancer.cluster.store.access_keys import REGISTRIES, guards_in
from balancer.config.model import Backend, BackendsFrom, Config, Pool, ResolvedBackend
from balancer.daemon.privileges.runtime_dir import REGISTERED_BACKENDS
from balancer.daemon.sources.found_backends import AGAIN_FIRST, LACKING_AGAIN, REST, FoundBackends
from balancer.daemon.sources.registered import discovery as module
from balancer.daemon.sources.registered.discovery import Discovery
from balancer.fleet.registered import registrations
from balancer.fleet.registered.prefix_guards import SETTLE
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from tests.support.running.virtual_loop import loop_time
from tests.unit.daemon.sources.context import in_charge
from tests.unit.fleet.virtual_store import Store, VirtualLink, run, until

PREFIX = "/services/api/"


def pool(name: str = "api", *, prefix: str | None = PREFIX, backends: tuple[str, ...] = ("file",)) -> Pool:
    return Pool(
        name=name,
        backends=tuple(Backend(name=one, host="127.0.0.1", port=1) for one in backends),
        backends_from=None if prefix is None else BackendsFrom(prefix=prefix),
    )


FILE_CONFIG = Config(listeners=(), routes=(), pools=(pool(), pool("web", prefix=None)))


class Balancer:
    """A balancer as `Discovery` sees it: a file, and a function that applies the configuration."""

    def __init__(self, store: Store, folder: Path, file: Config = FILE_CONFIG) -> None:
        self.link: VirtualLink = store.link("n1")
        self.counted = Aggregate()
        self.file = file
        self.takes = 0.0  # seconds that applying a configuration takes
        self.refuse = 0  # the number of refused attempts
        self.room = 10_000
        self.nameless: set[str] = set()  # hosts without an address
        self.applied: list[tuple[float, ...]] = []
        self.found = FoundBackends(self.counted)
        self.discovery = Discovery(self.link, self.found, folder)
        self.config = file
        self.take_into_use()
        self._running: asyncio.Task[None] | None = None

    def take_into_use(self) -> None:
        extended = self.found.extend(self.file)
        own = {(one.name, backend.name) for one in self.file.pools for backend in one.backends}
        room = self.room
        pools = []
        for one in extended.pools:
            kept = []
            for backend in one.backends:
                if (one.name, backend.name) not in own:
                    room -= 1
                if (one.name, backend.name) in own or room >= 0:
                    kept.append(backend)
            pools.append(msgspec.structs.replace(one, backends=tuple(kept)))
        self.config = msgspec.structs.replace(extended, pools=tuple(pools))
        resolved = [
            ResolvedBackend(pool=one.name, name=each.name, host=each.host, address=(each.host, each.port, ""), slot=0)
            for one in self.config.pools
            for each in one.backends
            if each.host not in self.nameless
        ]
        self.found.configure(self.config, resolved)
        self.discovery.configure(self.config, resolved)

    async def reapply(self) -> ReloadResult:
        self.applied.append((asyncio.get_running_loop().time(),))
        await asyncio.sleep(self.takes)
        if self.refuse:
            self.refuse -= 1
            return ReloadResult(False, 1, [], ["worker 0 ended; try again"])
        self.take_into_use()
        return ReloadResult(True, 2)

    def names(self, of: str = "api") -> list[str]:
        return [backend.name for one in self.config.pools if one.name == of for backend in one.backends]

    def count(self, state: str, of: str = "api") -> int:
        return int(self.counted.values(metrics.REGISTERED_BACKENDS, (of, state))[0])

    def begin(self) -> None:
        self._running = asyncio.create_task(self._run())

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.discovery.run(in_charge(lambda _: self.reapply())))
            tasks.create_task(self.found.run(lambda _: self.reapply()))

    async def end(self) -> None:
        assert self._running is not None
        self._running.cancel()
        self.link.wire.mend()
        with suppress(asyncio.CancelledError):
            await self._running
        await self.link.close()


@asynccontextmanager
async def balancer(store: Store, folder: Path, file: Config = FILE_CONFIG) -> AsyncIterator[Balancer]:
    """Start a balancer, and wait until it has read the registrations."""
    made = Balancer(store, folder, file)
    made.begin()
    try:
        await until(lambda: any("range" in path for path in made.link.wire.requests))
        await asyncio.sleep(SETTLE + 0.1)
        yield made
    finally:
        await made.end()


def test_the_guard_of_a_prefix_returns_after_a_deletion_and_ends_with_its_pool(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        def guarded() -> set[bytes]:
            kv = store.service.machine.space.get(f"{REGISTRIES}n1".encode())
            return set(guards_in([kv] if kv else []))

        async with balancer(store, tmp_path) as it:
            assert guarded() == {PREFIX.encode()}
            await store.client()[0].delete_prefix(REGISTRIES)
            await until(lambda: guarded() == {PREFIX.encode()})
            it.file = Config(listeners=(), routes=(), pools=(pool(prefix=None),))
            it.take_into_use()
            await until(lambda: not guarded())

    run(scenario)


# ---- backends that register and leave


def test_registered_backends_serve_beside_configured_ones_until_their_key_is_deleted(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(PREFIX + "early", "10.0.0.1:80")
        async with balancer(store, tmp_path) as it:
            assert it.names() == ["file", "early"]
            assert it.names("web") == ["file"]
            await client.put(PREFIX + "late", '{"address": "10.0.0.2:80", "weight": 3}')
            await until(lambda: it.names() == ["file", "early", "late"], 1)
            assert it.config.pools[0].backends[2].weight == 3
            assert (it.count("in_use"), it.count("left_out"), it.count("wrong")) == (2, 0, 0)
            await client.delete(PREFIX + "early")
            await until(lambda: it.names() == ["file", "late"], 1)
            assert it.count("in_use") == 1
            assert it.found.extend(FILE_CONFIG).pools[1] is FILE_CONFIG.pools[1]
        await client.close()

    run(scenario)


def test_a_backend_lives_as_long_as_its_lease(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            async with client.lease(10) as lease:
                await client.put(PREFIX + "a", "10.0.0.1:80", lease=lease)
                await until(lambda: it.names() == ["file", "a"], 1)
                await asyncio.sleep(60)
                assert it.names() == ["file", "a"]
            await until(lambda: it.names() == ["file"], 1)
        await client.close()

    run(scenario)


def test_each_pool_gets_the_backends_below_its_own_prefix(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        file = Config(listeners=(), routes=(), pools=(pool(), pool("web", prefix="/services/web/", backends=())))
        async with balancer(store, tmp_path, file) as it:
            await client.put("/services/web/a", "10.0.0.1:80")
            await client.put("/services/webb", "10.0.0.1:80")
            await client.put("/services/api/b", "10.0.0.1:80")
            await until(lambda: (it.names(), it.names("web")) == (["file", "b"], ["a"]), 1)
        await client.close()

    run(scenario)


def test_a_repeated_registration_changes_nothing(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            await client.put(PREFIX + "a", "10.0.0.1:80")
            await until(lambda: it.names() == ["file", "a"], 1)
            before = len(it.applied)
            for _ in range(20):
                await client.put(PREFIX + "a", "10.0.0.1:80")
            await asyncio.sleep(5)
            assert len(it.applied) == before
        await client.close()

    run(scenario)


# ---- registrations that cannot be used


def test_an_invalid_registration_is_logged_once_and_the_previous_value_stays(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            await client.put(PREFIX + "a", "10.0.0.1:80")
            await until(lambda: it.names() == ["file", "a"], 1)
            with capture_logs() as logged:
                for _ in range(3):
                    await client.put(PREFIX + "a", "nonsense")
                    await asyncio.sleep(5)
                await client.put(PREFIX + "b", "10.0.0.2:80")
                await until(lambda: it.names() == ["file", "a", "b"], 1)
            assert [(one["key"], one["pool"]) for one in logged if one["event"] == events.REGISTRATION_REFUSED] == [
                (PREFIX + "a", "api")
            ]
            assert it.count("wrong") == 1
        await client.close()

    run(scenario)


def test_many_invalid_registrations_are_logged_in_a_few_lines(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path):
            with capture_logs() as logged:
                for number in range(500):
                    await client.put(f"{PREFIX}n{number}", "nonsense")
                await asyncio.sleep(3)
            told = [one for one in logged if one["event"] == events.REGISTRATION_REFUSED]
            assert 1 < len(told) < 100
            assert "more keys" in told[-1]["problem"]
        await client.close()

    run(scenario)


def test_a_backend_in_the_file_replaces_a_registered_backend_of_the_same_name(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            with capture_logs() as logged:
                await client.put(PREFIX + "file", "10.0.0.9:80")
                await client.put(PREFIX + "a", "10.0.0.1:80")
                await until(lambda: it.names() == ["file", "a"], 1)
                await client.put(PREFIX + "b", "10.0.0.1:80")
                await until(lambda: it.names() == ["file", "a", "b"], 1)
                await asyncio.sleep(1)
            assert it.config.pools[0].backends[0].host == "127.0.0.1"
            told = [one for one in logged if one["event"] == events.REGISTRATION_LEFT_OUT]
            assert [(one["backends"], one["reason"]) for one in told] == [
                (["file"], "the file has a backend of this name")
            ]
            assert it.count("in_use") == 2
        await client.close()

    run(scenario)


def test_backends_above_the_limit_are_used_when_other_backends_leave(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registrations, "BACKENDS_MAX", 2)

    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            with capture_logs() as logged:
                for name in ("c", "b", "a", "d"):
                    await client.put(PREFIX + name, "10.0.0.1:80")
                    await asyncio.sleep(0.1)
                assert it.names() == ["file", "c", "b"]
                assert it.count("left_out") == 2
            told = [one for one in logged if one["event"] == events.REGISTRATION_LEFT_OUT]
            assert [one["log_level"] for one in told] == ["error"], "once"
            await client.delete(PREFIX + "c")
            await until(lambda: it.names() == ["file", "b", "a"], 1)
        await client.close()

    run(scenario)


def test_keys_above_the_limit_are_read_when_there_is_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registrations, "KEYS_MAX", 2)
    monkeypatch.setattr(module, "KEYS_MAX", 2)

    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            for name in ("a", "b", "c"):
                await client.put(PREFIX + name, "10.0.0.1:80")
            await until(lambda: it.names() == ["file", "a", "b"], 1)
            await client.delete(PREFIX + "a")
            await until(lambda: it.names() == ["file", "b", "c"], 5)
        await client.close()

    run(scenario)


def test_a_backend_without_a_free_slot_is_reported_and_tried_again(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            it.room = 1
            with capture_logs() as logged:
                for name in ("a", "b"):
                    await client.put(PREFIX + name, "10.0.0.1:80")
                await until(lambda: it.count("left_out") == 1, 1)
                assert it.names() == ["file", "a"]
                await asyncio.sleep(3 * LACKING_AGAIN)
            told = [one for one in logged if one["event"] == events.REGISTRATION_LEFT_OUT]
            assert [(one["backends"], one["reason"]) for one in told] == [(["b"], "there are no slots left")]
            it.room = 2
            await until(lambda: it.names() == ["file", "a", "b"], LACKING_AGAIN + 1)
            assert it.count("left_out") == 0
            before = len(it.applied)
            await asyncio.sleep(3 * LACKING_AGAIN)
            assert len(it.applied) == before, "all is well: nothing more is tried"
        await client.close()

    run(scenario)


def test_a_backend_whose_name_has_no_address_is_tried_again(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            it.nameless = {"app"}
            await client.put(PREFIX + "a", "app:80")
            await until(lambda: it.names() == ["file", "a"], 1)
            before = len(it.applied)
            await asyncio.sleep(2.5 * LACKING_AGAIN)
            assert len(it.applied) == before + 2
        await client.close()

    run(scenario)


# ---- applying changes


def test_a_refused_change_is_repeated_until_it_is_in_use(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            it.refuse = 4
            began = loop_time()
            await client.put(PREFIX + "a", "10.0.0.1:80")
            await until(lambda: it.names() == ["file", "a"], 30)
            assert len(it.applied) == 5
            assert loop_time() - began >= AGAIN_FIRST * (1 + 2 + 4 + 8)
        await client.close()

    run(scenario)


def test_many_registrations_are_applied_together_with_pauses(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            it.takes = 0.02
            began, before = loop_time(), len(it.applied)
            for number in range(1000):
                await client.put(f"{PREFIX}n{number}", "10.0.0.1:80")
                await asyncio.sleep(0.001)
            await until(lambda: len(it.names()) == 1001, 5)
            took, times = loop_time() - began, len(it.applied) - before
            assert times * it.takes <= took / (1 + REST) + it.takes
            assert times > 10, "but it goes on all the time"
        await client.close()

    run(scenario)


def test_a_single_registration_is_applied_without_a_pause(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancer(store, tmp_path) as it:
            it.takes = 1.0
            await asyncio.sleep(10)
            began = loop_time()
            await client.put(PREFIX + "a", "10.0.0.1:80")
            await until(lambda: bool(it.applied) and it.applied[-1][0] >= began, 0.1)
        await client.close()

    run(scenario)


# ---- without the cluster


def test_known_backends_stay_in_use_while_the_cluster_is_unreachable(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(PREFIX + "a", "10.0.0.1:80")
        await client.put(PREFIX + "b", "10.0.0.1:80")
        async with balancer(store, tmp_path) as it:
            it.link.wire.snap()
            await client.delete(PREFIX + "a")
            await client.put(PREFIX + "c", "10.0.0.1:80")
            await asyncio.sleep(600)
            assert it.names() == ["file", "a", "b"]
            it.link.wire.mend()
            await until(lambda: it.names() == ["file", "b", "c"])
        await client.close()

    run(scenario)


def test_missed_changes_that_were_compacted_are_found_by_a_complete_read(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(PREFIX + "a", "10.0.0.1:80")
        async with balancer(store, tmp_path) as it:
            it.link.wire.snap()
            await client.delete(PREFIX + "a")
            await client.put(PREFIX + "b", "10.0.0.1:80")
            last = await client.put("other", "x")
            await client.compact(last.header.revision)
            it.link.wire.mend()
            await until(lambda: it.names() == ["file", "b"])
            await client.put(PREFIX + "c", "10.0.0.1:80")
            await until(lambda: it.names() == ["file", "b", "c"])
        await client.close()

    run(scenario)


def test_a_restarted_balancer_uses_saved_backends_before_the_cluster_answers(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(PREFIX + "a", '{"address": "10.0.0.1:80", "weight": 4}')
        await client.put(PREFIX + "b", "10.0.0.1:80")
        async with balancer(store, tmp_path) as it:
            assert it.names() == ["file", "a", "b"]
        again = Balancer(store, tmp_path)
        again.link.wire.cut()
        assert again.names() == ["file", "a", "b"]
        assert again.config.pools[0].backends[1].weight == 4
        again.begin()
        await asyncio.sleep(60)
        assert again.names() == ["file", "a", "b"]
        await client.delete(PREFIX + "a")
        again.link.wire.mend()
        await until(lambda: again.names() == ["file", "b"])
        await client.delete(PREFIX + "b")
        await until(lambda: again.names() == ["file"])
        await until(lambda: not (tmp_path / REGISTERED_BACKENDS).exists(), 1)
        await again.end()
        await client.close()

    run(scenario)


@pytest.mark.parametrize("data", [b"", b"{", b'{"version": 9}', b"\xff\xfe"])
def test_an_unreadable_file_is_reported_and_replaced(tmp_path: Path, data: bytes) -> None:
    (tmp_path / REGISTERED_BACKENDS).write_bytes(data)

    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(PREFIX + "a", "10.0.0.1:80")
        with capture_logs() as logged:
            async with balancer(store, tmp_path) as it:
                assert it.names() == ["file", "a"]
        assert [one["event"] for one in logged].count(events.REGISTRATIONS_UNREADABLE) == 1
        await client.close()

    run(scenario)
    saved: dict[str, Any] = json.loads((tmp_path / REGISTERED_BACKENDS).read_bytes())
    assert saved["pools"]["api"]["keys"] == [["a", "10.0.0.1:80", 2]]


def test_backends_that_cannot_be_saved_are_still_used(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        with capture_logs() as logged:
            async with balancer(store, tmp_path / "nowhere") as it:
                await client.put(PREFIX + "a", "10.0.0.1:80")
                await until(lambda: it.names() == ["file", "a"], 1)
        assert events.REGISTRATIONS_NOT_SAVED in {one["event"] for one in logged}
        await client.close()

    run(scenario)


# ---- changes of the configuration


def test_a_pool_can_get_or_lose_its_prefix(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put("/services/web/w", "10.0.0.1:80")
        await client.put(PREFIX + "a", "10.0.0.1:80")
        async with balancer(store, tmp_path) as it:
            it.file = Config(listeners=(), routes=(), pools=(pool(prefix=None), pool("web", prefix="/services/web/")))
            it.take_into_use()
            await until(lambda: (it.names(), it.names("web")) == (["file"], ["file", "w"]), 1)
            it.file = FILE_CONFIG
            it.take_into_use()
            await until(lambda: (it.names(), it.names("web")) == (["file", "a"], ["file"]), 1)
            it.file = Config(listeners=(), routes=(), pools=())
            it.take_into_use()
            it.file = FILE_CONFIG
            it.take_into_use()
            await until(lambda: it.names() == ["file", "a"], 1)
            await client.put(PREFIX + "b", "10.0.0.1:80")
            await until(lambda: it.names() == ["file", "a", "b"], 1)
        await client.close()

    run(scenario)


def test_backends_of_an_old_prefix_serve_until_the_new_prefix_is_read(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(PREFIX + "a", "10.0.0.1:80")
        await client.put("/elsewhere/b", "10.0.0.1:80")
        async with balancer(store, tmp_path) as it:
            it.link.wire.snap()
            it.file = Config(listeners=(), routes=(), pools=(pool(prefix="/elsewhere/"),))
            it.take_into_use()
            await asyncio.sleep(60)
            assert it.names() == ["file", "a"]
            it.link.wire.mend()
            await until(lambda: it.names() == ["file", "b"])
            await client.put(PREFIX + "c", "10.0.0.1:80")
            await client.put("/elsewhere/d", "10.0.0.1:80")
            await until(lambda: it.names() == ["file", "b", "d"], 1)
        await client.close()

    run(scenario)


def test_without_prefixes_the_saved_file_is_not_changed(tmp_path: Path) -> None:
    (tmp_path / REGISTERED_BACKENDS).write_bytes(
        b'{"version": 1, "pools": {"gone": {"prefix": "/x/", "keys": [["a", "a:1", 1]]}}}'
    )
    file = Config(listeners=(), routes=(), pools=(pool(prefix=None),))

    async def scenario(store: Store) -> None:
        it = Balancer(store, tmp_path, file)
        it.begin()
        await asyncio.sleep(10)
        assert it.config == file
        assert it.found.extend(file) is file
        assert "/v3/watch" not in it.link.wire.requests
        await it.end()

    run(scenario)
