"""The store stays within its size limit, and evicts the right entries."""

import asyncio
import os
import tracemalloc
from collections.abc import Callable
from random import Random

import pytest

from balancer.cache.store import cells, fill, space
from balancer.cache.store.cells import HOLD_LASTS, Cells
from balancer.cache.store.entry import Entry
from balancer.cache.store.fill import Fill
from balancer.cache.store.index import Index
from balancer.cache.store.memory import Memory
from balancer.cache.store.messages import ARRIVING, COMPLETE, Ask, Found, Granted, Wrote
from balancer.cache.store.open_store import OpenStore
from balancer.cache.store.record import OVERHEAD
from balancer.cache.store.space import Space
from balancer.cache.store.store import Store
from balancer.clock import monotonic
from balancer.config import model
from tests.support.running.polling import until
from tests.support.running.tiers import others_in_full
from tests.support.samples.cache_store import MIB, Client, connect, has, put, settled, start

KERNEL_NODES = 3 * 576  # bytes for each entry


def in_kernel(supervisor: OpenStore) -> int:
    """Return the bytes of all heads and bodies, as the kernel reports them."""
    descriptor, position, total = supervisor.memory.fd, 1 << 32, 0
    while True:
        try:
            begin = os.lseek(descriptor, position, os.SEEK_DATA)
        except OSError:  # there is no further data
            return total
        position = os.lseek(descriptor, begin, os.SEEK_HOLE)
        total += position - begin


def nothing() -> None:
    """A reader that needs no calls."""


class BareIndex:
    """An index without workers and without memory for bodies."""

    def __init__(self, size: int) -> None:
        self.cells = Memory.create().cells
        self.space = Space(self.cells, lambda place: None, size)
        self.index = Index(self.space, size // 2)

    def request(self, key: bytes, size: int = 10_000) -> bool:
        """Return whether the request was a hit. A miss stores the response."""
        self.index.handle(0, Ask(0, key, 0, b"", b"", 0, 5.0, 0), 0.0)
        (answer,) = self.index.answers.pop(0)
        if isinstance(answer, Found):
            self.cells.uses[answer.slot] = min(self.cells.uses[answer.slot] + 1, cells.USES_MAX)
            return True
        assert isinstance(answer, Granted)
        self.index.handle(0, Wrote(answer.id, b"", b"", 100, size, size, COMPLETE), 0.0)
        assert self.space.used <= self.space.size
        return False


def test_a_scan_of_many_urls_does_not_evict_popular_entries() -> None:
    store, pages = BareIndex(8 * MIB), [b"page %d" % number for number in range(300)]
    for page in pages * 2:
        store.request(page)
    for number in range(5000):
        store.request(b"sweep %d" % number)
    assert store.space.evictions > 4000
    assert all(store.request(page) for page in pages)


def test_newly_popular_pages_replace_formerly_popular_pages() -> None:
    store = BareIndex(8 * MIB)
    for group in (b"old", b"new"):
        pages = [b"%b %d" % (group, number) for number in range(400)]
        hits = [sum(store.request(page) for page in pages) for _ in range(6)]
        assert hits[-1] == 400


def test_the_memory_of_the_index_counts_toward_the_size_limit() -> None:
    store = BareIndex(2 * MIB)
    tracemalloc.start()
    for number in range(700):
        store.request(b"https://example.com/%d" % number, size=0)
    needed = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert needed / len(store.space.queues) + KERNEL_NODES < OVERHEAD


def test_a_position_in_the_table_is_not_reused_while_it_holds_an_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(space, "PLACES", 128)
    store = BareIndex(MIB)
    for number in range(500):
        store.request(b"popular")
        store.request(b"%d" % number)
        assert len({record.id % 128 for record in store.space.queues}) == len(store.space.queues)


def test_a_hold_on_an_entry_expires_and_no_other_worker_can_release_it() -> None:
    table: Cells = Memory.create().cells
    table.bodies[0] = 7
    for holder in (100, 200):
        table.hold(0, 7, holder, 50.0)
    table.release(0, 7, 200)
    assert table.is_held(0, 50.0 + HOLD_LASTS - 1)
    assert not table.is_held(0, 50.0 + HOLD_LASTS)


async def test_unfinished_fills_count_toward_the_size_limit_and_cannot_exceed_it() -> None:
    supervisor, workers = start(8 * MIB)
    fills = [await Client(workers[0], b"%d" % number).granted() for number in range(20)]
    for each in fills:
        each.begin(b"head", b"", b"", MIB)
    await settled(workers[0])
    assert sum(each.write(b"x" * MIB) for each in fills) == 5
    await settled(workers[0])
    assert 5 * MIB < in_kernel(supervisor) <= supervisor.space.used <= 8 * MIB


async def test_a_worker_writes_only_a_few_bytes_before_the_supervisor_grants_it_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(fill, "AHEAD_MAX", 1000)
    _, workers = start()
    one = await Client(workers[0], b"page").granted()
    one.begin(b"head", b"", b"", -1)
    assert one.write(b"x" * 900)
    await settled(workers[0])
    assert one.write(b"x" * 900)
    assert not one.write(b"x" * 900)


async def test_a_slow_reader_keeps_its_body_through_evictions_and_purges() -> None:
    supervisor, workers = start(4 * MIB)
    entry = await put(workers[0], b"large", b"x" * (MIB // 2))
    entry.hold(nothing)
    await supervisor.purge(lambda key: True)
    for number in range(30):
        await put(workers[1], b"%d" % number, b"y" * (MIB // 2))
    assert entry.read(0, MIB) == b"x" * (MIB // 2)
    entry.release(nothing)
    await until(lambda: entry.read(0, MIB) is None)


async def test_shrinking_the_store_aborts_only_as_many_readers_as_necessary() -> None:
    supervisor, workers = start(8 * MIB)
    entries = [await put(workers[0], b"%d" % number, b"x" * MIB) for number in range(5)]
    for entry in entries:
        entry.hold(nothing)
    supervisor.configure(model.CacheStore(size=4 * MIB))
    await until(lambda: supervisor.space.used <= 4 * MIB)
    assert sorted(len(entry.read(0, MIB) or b"") for entry in entries) == [0, 0, MIB, MIB, MIB]
    assert in_kernel(supervisor) <= 4 * MIB


async def test_a_fill_whose_space_was_freed_leaks_no_memory_pages() -> None:
    supervisor, workers = start(8 * MIB, 4 * MIB)
    late = await Client(workers[0], b"page").granted()
    late.begin(b"head", b"", b"", 3 * MIB)
    await settled(workers[0])
    supervisor.configure(model.CacheStore(size=MIB))
    supervisor._index.tick(0.0)  # the worker has not got the message yet
    assert not late.write(b"x" * MIB)
    assert in_kernel(supervisor) == 0


async def test_a_worker_keeps_only_a_part_of_the_entries_in_its_own_memory() -> None:
    _, (worker, *_) = start(8 * MIB)
    worker.resize(8 * MIB)
    for number in range(40):
        await put(worker, b"%d" % number, b"x" * 100_000)
        assert worker.find(b"0", b"", b"") is not None
    assert sum(worker.find(b"%d" % number, b"", b"") is not None for number in range(40)) == 10
    assert all([await has(worker, b"%d" % number) for number in range(40)])


async def test_a_store_that_is_switched_off_lets_readers_finish_and_frees_everything() -> None:
    supervisor, workers = start()
    small, large = await put(workers[0], b"small", b"x"), await put(workers[0], b"large", b"x" * MIB)
    large.hold(nothing)
    supervisor.end()
    await until(lambda: not small.is_current())
    assert large.read(0, MIB) == b"x" * MIB
    large.release(nothing)
    await until(lambda: in_kernel(supervisor) == 0)


async def test_after_an_upgrade_the_new_daemon_gets_the_entries_while_old_workers_serve() -> None:
    old, old_workers = start()
    kept = await put(old_workers[0], b"kept", b"body", b"en")
    (await Client(old_workers[0], b"kept", b"en", rejected=kept).granted()).renew(kept, b"new head")
    await put(old_workers[0], b"changed", b"old")
    arriving = await Client(old_workers[0], b"arriving").granted()
    arriving.begin(b"head", b"", b"", 200_000)
    arriving.write(b"x" * 100_000)
    followed = await Client(old_workers[1], b"arriving").entry()
    followed.hold(nothing)

    new = OpenStore(Memory(os.dup(old.memory.fd)), model.CacheStore(size=8 * MIB), inherited=True)
    worker = connect(new)
    early = Client(worker, b"kept", b"en")
    await settled(*old_workers)
    for piece in old.hand_over():
        new.inherit(piece)
    entry = await early.entry()
    assert (entry.head, entry.content) == (b"new head", b"body")
    old_workers[0].invalidate(b"changed")
    assert not await has(worker, b"changed")
    await put(worker, b"further", b"y" * 300_000)

    arriving.write(b"x" * 100_000)
    arriving.finish()
    await until(lambda: followed.state != ARRIVING)
    assert followed.read(0, MIB) == b"x" * 200_000
    assert await has(old_workers[2], b"changed") is False
    assert await Client(old_workers[2], b"unknown").result() == "alone"
    assert await new.purge(lambda key: True) == 2
    assert await Client(old_workers[0], b"kept", b"en").result() == "alone"
    followed.release(nothing)
    await settled(worker)
    await until(lambda: not new._index._fills)
    new.space.tidy(monotonic() + HOLD_LASTS)
    assert in_kernel(new) == 0
    worker.close()
    new.close()


class _RandomUse:
    """Clients that do random things. Each body repeats its head, which has the key, the variant and the time."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.supervisor, self.workers = start(2 * MIB, MIB // 2)
        self.time = 0
        self.removed: dict[bytes, int] = {}  # the time of each key's last purge or invalidation
        self.work: list[Callable[[], bool]] = []  # each returns whether it must be called again
        self.answered = self.asked = self.hits = 0

    async def step(self) -> None:
        rng, self.time = self.rng, self.time + 1
        key, number, choice = b"%02d" % rng.randrange(12), rng.randrange(4), rng.random()
        if choice < 0.01:
            self.workers[number].close()
            connect(self.supervisor, self.workers[number])
        elif choice < 0.02:
            await self.supervisor.purge(key.__eq__)
            self.removed[key] = self.time
        elif choice < 0.04:
            self.workers[number].invalidate(key)
            self.removed[key] = self.time
        elif choice < 0.3:
            self._ask(self.workers[number], key, rng.choice((b"en", b"fr")))
        elif choice < 0.8 and self.work:
            job = self.work.pop(rng.randrange(len(self.work)))
            self.work += [job] if job() else []
        else:
            await asyncio.sleep(0)

    def _ask(self, worker: Store, key: bytes, language: bytes) -> None:
        known = worker.find(key, b"language", language)
        oldest = self.removed.get(key, 0)
        self.asked += 1

        def answered(future: asyncio.Future[Entry | Fill | str]) -> None:
            answer = future.result()
            self.answered += 1
            if isinstance(answer, Entry):
                self.work.append(self._reader(answer, key + language, oldest))
            elif isinstance(answer, Fill):
                self.work.append(self._writer(answer, b"%b%b%06d" % (key, language, self.time), language))

        if known is not None:
            self.work.append(self._reader(known, key + language, oldest))
        Client(worker, key, language, rejected=known).answer.add_done_callback(answered)

    def _reader(self, entry: Entry, name: bytes, oldest: int) -> Callable[[], bool]:
        self.hits += 1
        assert entry.head[:4] == name
        assert int(entry.head[4:]) >= oldest

        def read() -> bool:
            assert entry.read(0, MIB) in (None, entry.head * (entry.size // 10))
            if entry.state != ARRIVING:
                entry.release(nothing_of_this)
            return entry.state == ARRIVING

        def nothing_of_this() -> None:
            """Each reader needs its own function."""

        entry.hold(nothing_of_this)
        return read

    def _writer(self, one: Fill, head: bytes, language: bytes) -> Callable[[], bool]:
        pieces = [head * self.rng.choice((1, 500, 20_000)) for _ in range(self.rng.randrange(4))]
        one.begin(head, b"language", language, self.rng.choice((-1, sum(map(len, pieces)))))

        def write() -> bool:
            if self.rng.random() < 0.05:
                one.give_up()
            elif pieces:
                return one.write(pieces.pop())
            one.finish()
            return False

        return write


@pytest.mark.parametrize("seed", others_in_full(range(8), 3))
async def test_random_operations_return_no_wrong_bytes_and_leak_no_memory(seed: int) -> None:
    errors: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    use = _RandomUse(seed)
    for _ in range(2000):
        await use.step()
        assert use.supervisor.space.used <= 2 * MIB

    def all_done() -> bool:
        use.work = [job for job in use.work if job()]
        return bool(errors) or (not use.work and use.answered == use.asked)

    await until(all_done)
    assert not errors
    assert use.hits > 50
    await settled(*use.workers)
    await until(lambda: not use.supervisor._index._fills)
    await use.supervisor.purge(lambda key: True)
    use.supervisor.space.tidy(monotonic() + HOLD_LASTS)
    assert (use.supervisor.space.used, in_kernel(use.supervisor)) == (0, 0)
