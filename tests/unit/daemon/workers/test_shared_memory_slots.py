"""Columns become free, and metrics are deleted, only when no generation uses them."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from balancer.config.model import Backend, BackendsFrom, Config, Listener, Pool
from balancer.daemon.workers import shared_memory_slots
from balancer.daemon.workers.backend_slots import Resolution
from balancer.daemon.workers.retiring_slots import RetiringSlots
from balancer.daemon.workers.shared_memory import CONNECTION_COLUMNS, Area, SharedMemory, SlotsExhaustedError
from balancer.daemon.workers.shared_memory_slots import SharedMemorySlots, room_for
from balancer.fleet.registered.registrations import BACKENDS_MAX
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.registry import Sample
from tests.support.running.polling import until


def config_of(backends: str, listeners: str = "w") -> Config:
    return Config(
        listeners=tuple(Listener(name=name, bind=()) for name in listeners),
        routes=(),
        pools=(Pool(name="p", backends=tuple(Backend(name=name, host="127.0.0.1", port=1) for name in backends)),),
    )


def resolution_of(config: Config) -> Resolution:
    return Resolution(
        {
            (pool.name, backend.name): ((backend.host, ord(backend.name), ""),)
            for pool in config.pools
            for backend in pool.backends
        },
        {},
    )


class Scene:
    def __init__(self) -> None:
        self.memory = SharedMemory.create(rows=2, backends=1)
        self.counted = Aggregate()
        self.pulled = 0
        self.columns = SharedMemorySlots(
            self.memory, self.counted, self.pull, RetiringSlots(self.counted, list, lambda *_: False)
        )
        self.config = config_of("ab")
        self.generation = 0
        self.oldest = 1

    async def pull(self) -> None:
        self.pulled += 1

    def use(self, config: Config) -> dict[str, int]:
        """Return the slots by backend, and the columns by listener."""
        self.generation += 1
        self.config = config
        backends, listeners = self.columns.take(self.generation, config, resolution_of(config))
        for backend in backends:
            self.counted.add(0, [Sample(metrics.UPSTREAM_CONNECTS, ("p", backend.name, "ok"), [1])])
        return {**{backend.name: backend.slot for backend in backends}, **listeners}

    def shown(self) -> set[str]:
        return {one.labels[1] for part in self.counted.series(metrics.UPSTREAM_CONNECTS) for one in part}


def run(monkeypatch: pytest.MonkeyPatch, work: Callable[[Scene], Awaitable[None]]) -> None:
    monkeypatch.setattr(shared_memory_slots, "EVERY", 0.001)

    async def all_of_it() -> None:
        it = Scene()
        tidying = asyncio.ensure_future(
            it.columns.tidy(lambda: (it.generation, it.config), lambda: min(it.oldest, it.generation))
        )
        try:
            await work(it)
        finally:
            tidying.cancel()
            it.memory.close()

    asyncio.run(all_of_it())


async def some_turns() -> None:
    for _ in range(20):
        await asyncio.sleep(0.001)


def test_metrics_of_a_removed_backend_stay_while_a_worker_uses_the_old_generation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def work(it: Scene) -> None:
        it.use(config_of("ab"))
        it.use(config_of("bc"))
        await some_turns()
        assert it.shown() == {"a", "b", "c"}
        assert it.pulled == 0
        it.oldest = 2
        await until(lambda: it.shown() == {"b", "c"})
        assert it.pulled == 1, "what workers told last was heard before"

    run(monkeypatch, work)


def test_a_slot_with_running_requests_is_not_reused_and_keeps_its_series(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(it: Scene) -> None:
        first = it.use(config_of("ab"))
        it.memory.row(Area.IN_FLIGHT, 1)[first["a"]] = 1
        it.use(config_of("b"))
        it.oldest = 2
        await some_turns()
        assert it.shown() == {"a", "b"}
        assert it.use(config_of("bc"))["c"] != first["a"]
        it.oldest = 3
        it.memory.row(Area.IN_FLIGHT, 1)[first["a"]] = 0
        await until(lambda: it.shown() == {"b", "c"})
        assert it.use(config_of("bcd"))["d"] == first["a"]

    run(monkeypatch, work)


def test_a_removed_listener_keeps_its_counter_until_its_connections_have_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def work(it: Scene) -> None:
        first = it.use(config_of("a", "wx"))
        assert set(first.values()) >= {1, 2}
        it.memory.row(Area.CONNECTIONS, 0)[first["x"]] = 1
        assert it.use(config_of("a", "yw"))["w"] == first["w"]
        it.oldest = 2
        await some_turns()
        assert first["x"] not in it.use(config_of("a", "ywz")).values()
        it.oldest = 3
        it.memory.row(Area.CONNECTIONS, 0)[first["x"]] = 0
        await until(it.columns._listeners.settled)
        assert it.use(config_of("a", "ywzv"))["v"] == first["x"]

    run(monkeypatch, work)


def test_slots_of_a_generation_that_was_never_used_are_released(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(it: Scene) -> None:
        it.use(config_of("ab"))
        before = it.config
        it.use(config_of("abc"))
        it.generation, it.config = 1, before
        it.columns.release(2)
        await until(lambda: it.shown() == {"a", "b"})

    run(monkeypatch, work)


def test_no_backend_slot_is_taken_if_there_are_too_many_listeners() -> None:
    it = Scene()
    with pytest.raises(SlotsExhaustedError, match="listeners"):
        config = Config(
            listeners=tuple(Listener(name=str(number), bind=()) for number in range(CONNECTION_COLUMNS)),
            routes=(),
            pools=config_of("ab").pools,
        )
        it.columns.take(1, config, resolution_of(config))
    assert it.columns._backends.names() == []
    it.memory.close()


# ---- optional backends


def fitting(it: Scene, backends: str, optional: str) -> list[str]:
    config = config_of(backends)
    places = {("p", name) for name in optional}
    return [one.name for one in it.columns.fitting(config, resolution_of(config), places)[0].pools[0].backends]


def with_columns(count: int, names: str) -> Scene:
    """Return a scene with this number of columns, some of which are in use."""
    it = Scene()
    it.columns._backends = shared_memory_slots.Allocator(count)
    it.use(config_of(names))
    return it


def test_all_backends_are_used_if_there_is_room() -> None:
    it = with_columns(6, "ab")
    config = config_of("abcdef")
    assert it.columns.fitting(config, resolution_of(config), {("p", "f")})[0] is config
    assert it.columns.fitting(config, resolution_of(config), ())[0] is config
    it.memory.close()


def test_the_newest_optional_backends_are_omitted_first() -> None:
    it = with_columns(4, "abz")
    assert fitting(it, "abcdz", "bcdz") == ["a", "b", "c", "z"], "who has a column keeps it"
    assert fitting(it, "abcdez", "bcz") == ["a", "b", "d", "e", "z"], "those that must be come first, room or not"
    config = config_of("abcdez")
    short, _ = it.columns.fitting(config_of("abcdz"), resolution_of(config), {("p", "c"), ("p", "d")})
    it.columns.take(2, short, resolution_of(config))
    it.memory.close()


def test_some_slots_stay_reserved_for_backends_that_are_later_added_to_the_file() -> None:
    it = with_columns(2 * shared_memory_slots.RESERVED, "a")
    names = "abcdefghijklmnopqrstuvwxyz"
    assert len(fitting(it, names, names[1:])) == 2 * shared_memory_slots.RESERVED - 2
    assert len(fitting(it, names, names[5:])) == 2 * shared_memory_slots.RESERVED - 2
    it.memory.close()


def test_a_name_whose_addresses_do_not_fit_is_omitted_but_later_names_are_used() -> None:
    it = with_columns(4, "ab")
    config = config_of("abcd")
    resolution = resolution_of(config)
    many = tuple(("10.0.0.1", port, "") for port in range(1, 4))
    resolution.addresses["p", "c"] = many
    found, _ = it.columns.fitting(config, resolution, {("p", "c"), ("p", "d")})
    assert [one.name for one in found.pools[0].backends] == ["a", "b", "d"]
    it.memory.close()


def test_a_host_name_in_the_file_gets_as_many_new_addresses_as_fit() -> None:
    it = with_columns(200, "ab")
    config = config_of("ab")

    def resolution(first: int, last: int) -> Resolution:
        many = tuple((f"10.0.0.{number}", 80, "") for number in range(first, last))
        return Resolution({**resolution_of(config).addresses, ("p", "a"): many})

    all_of_them = resolution(0, 150)
    _, found = it.columns.fitting(config, all_of_them, ())
    assert found is all_of_them
    it.columns.take(2, config, found)
    _, found = it.columns.fitting(config, resolution(100, 250), ())
    assert found.addresses["p", "a"] == resolution(100, 150).addresses["p", "a"], (
        "none that is in use goes for a new one"
    )
    assert found.left_out == {("p", "a"): 100}
    _, found = it.columns.fitting(config, resolution(145, 250), ())
    assert (
        found.addresses["p", "a"] == resolution(145, 145 + shared_memory_slots.ADDRESSES_OF_A_NAME).addresses["p", "a"]
    )
    it.memory.close()


def test_the_memory_size_covers_both_configured_and_registered_backends() -> None:
    backends = (Backend(name="a", host="10.0.0.1", port=1), Backend(name="b", host="app", port=1))
    config = Config(listeners=(), routes=(), pools=(Pool(name="p", backends=backends), Pool(name="q")))
    assert room_for(config) == 1 + shared_memory_slots.ADDRESSES_OF_A_NAME
    more = Pool(name="r", backends_from=BackendsFrom(prefix="/r/"))
    assert room_for(Config(listeners=(), routes=(), pools=(more,))) == BACKENDS_MAX


def test_many_pools_with_a_source_share_a_bounded_room() -> None:
    pools = tuple(Pool(name=f"p{number}", backends_from=BackendsFrom(prefix=f"/{number}/")) for number in range(1000))
    assert room_for(Config(listeners=(), routes=(), pools=pools)) == 50_000
