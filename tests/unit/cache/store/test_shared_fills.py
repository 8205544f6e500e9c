"""One fill for the clients of all workers, and what happens if it is slow, fails or dies."""

import asyncio

import pytest

from balancer.cache.store import index, index_link
from balancer.cache.store.entry import Entry
from balancer.cache.store.fill import Fill
from balancer.cache.store.index import FOLLOW_FROM, TRIES, Index
from balancer.cache.store.memory import Memory
from balancer.cache.store.messages import ARRIVING, BROKEN, COMPLETE, Report
from balancer.cache.store.space import VARIANTS_MAX
from balancer.cache.store.store import Store
from balancer.transport.ipc.message_channel import pair
from tests.support.running.polling import until
from tests.support.samples.cache_store import MIB, Client, complete, has, put, settled, start

PIECE = b"p" * FOLLOW_FROM


@pytest.fixture
def reports(monkeypatch: pytest.MonkeyPatch) -> list[Report]:
    seen: list[Report] = []
    handle = Index.handle

    def noting(self: Index, worker: int, report: Report, now: float) -> None:
        seen.append(report)
        handle(self, worker, report, now)

    monkeypatch.setattr(Index, "handle", noting)
    return seen


def fills_of(clients: list[Client]) -> list[Fill]:
    answers = [client.answer.result() for client in clients if client.answer.done()]
    return [answer for answer in answers if isinstance(answer, Fill)]


async def test_10000_clients_cause_one_fill_and_a_few_messages(reports: list[Report]) -> None:
    _, workers = start()
    clients = [Client(workers[number % 4], b"page", patience=60) for number in range(10_000)]
    await until(lambda: fills_of(clients[:4]))
    complete(fills_of(clients)[0], b"body")
    await until(lambda: all(client.answer.done() for client in clients))
    answers = [client.answer.result() for client in clients]
    assert [answer.content for answer in answers if isinstance(answer, Entry)] == [b"body"] * 9_999
    assert len(reports) <= 6
    assert all(worker.find(b"page", b"", b"") for worker in workers)
    assert len(reports) <= 6


async def test_waiting_clients_replace_a_slow_fill_only_a_few_times() -> None:
    _, workers = start()
    clients = [Client(workers[number % 4], b"page", patience=0.01) for number in range(20)]
    await until(lambda: len(fills_of(clients)) == TRIES)
    await asyncio.sleep(0.25)
    assert sum(client.answer.done() for client in clients) == TRIES
    complete(fills_of(clients)[-1], b"body")
    answers = [await client.result() for client in clients]
    assert sum(isinstance(answer, Entry) for answer in answers) == 20 - TRIES


async def test_clients_whose_wait_limit_is_0_never_wait_for_the_fill_of_another_client() -> None:
    _, workers = start()
    for client in [Client(workers[0], b"page", patience=0.0) for _ in range(2 * TRIES)]:
        await client.granted()


async def test_a_late_fill_does_not_replace_the_response_of_a_newer_one() -> None:
    _, workers = start()
    slow = await Client(workers[0], b"page").granted()
    complete(await Client(workers[1], b"page", patience=0.01).granted(), b"new")
    await settled(workers[1])
    complete(slow, b"old")
    await settled(workers[0])
    assert (await Client(workers[2], b"page").entry()).content == b"new"


async def test_after_three_failed_fills_all_waiting_clients_bypass_the_cache() -> None:
    _, workers = start()
    first = await Client(workers[0], b"page").granted()
    clients = [Client(workers[number % 4], b"page") for number in range(20)]
    await settled(*workers)
    first.give_up()
    for count in range(1, TRIES):
        await until(lambda count=count: len(fills_of(clients)) == count)  # type: ignore[misc]
        await settled(*workers)
        for fill in fills_of(clients):
            fill.give_up()
    assert [await client.result() for client in clients].count("failed") == 20 - (TRIES - 1)


async def test_the_fill_of_a_dead_worker_is_taken_over() -> None:
    _, workers = start()
    fill = await Client(workers[0], b"page").granted()
    fill.begin(b"head", b"", b"", 8)
    fill.write(b"half")
    waiting = Client(workers[1], b"page", patience=60)
    await settled(*workers)
    workers[0].close()
    complete(await waiting.granted(), b"complete")
    assert (await Client(workers[2], b"page").entry()).content == b"complete"


async def test_a_fill_that_is_shorter_than_its_length_is_not_stored() -> None:
    _, workers = start()
    fill = await Client(workers[0], b"page").granted()
    fill.begin(b"head", b"", b"", 8)
    fill.write(b"half")
    fill.finish()
    assert not await has(workers[1], b"page")


async def test_a_fill_whose_client_has_left_passes_to_another_worker() -> None:
    _, workers = start()
    workers[0].cancel(Client(workers[0], b"page"))
    await Client(workers[1], b"page", patience=60).granted()


async def test_no_client_waits_for_a_response_that_is_known_to_be_uncacheable() -> None:
    _, workers = start()
    fill = await Client(workers[0], b"page").granted()
    waiting = Client(workers[1], b"page")
    await settled(*workers)
    fill.pass_by()
    assert await waiting.result() == "alone"
    assert all(Client(worker, b"page").answer.done() for worker in workers[:2])
    workers[1].pass_by(b"page", 0)
    await Client(workers[1], b"page").granted()


async def test_several_hits_of_a_stale_entry_start_only_one_background_refresh() -> None:
    _, workers = start()
    stale = await put(workers[0], b"page", b"old")
    clients = [Client(workers[0], b"page", rejected=stale, background=True) for _ in range(5)]
    await clients[0].granted()
    assert [await client.result() for client in clients[1:]] == ["alone"] * 4


@pytest.mark.parametrize("length", [3 * FOLLOW_FROM, -1])
@pytest.mark.parametrize("end", [COMPLETE, BROKEN])
async def test_other_workers_read_a_large_body_while_it_arrives(length: int, end: int) -> None:
    _, workers = start()
    fill = await Client(workers[0], b"page").granted()
    follower = Client(workers[1], b"page")
    fill.begin(b"head", b"", b"", length)
    fill.write(PIECE)
    entry = await follower.entry()
    sizes: list[int] = []
    entry.hold(lambda: sizes.append(entry.size))
    assert (entry.state, entry.read(0, MIB)) == (ARRIVING, PIECE)
    fill.write(PIECE * 2)
    await until(lambda: sizes)
    if end == COMPLETE:
        fill.finish()
    else:
        workers[0].close()
    await until(lambda: entry.state == end)
    assert entry.read(0, MIB) == PIECE * 3
    assert await has(workers[2], b"page") == (end == COMPLETE)


async def test_other_workers_can_read_a_small_body_that_keeps_growing(monkeypatch: pytest.MonkeyPatch) -> None:
    _, workers = start()
    fill = await Client(workers[0], b"page").granted()
    follower = Client(workers[1], b"page")
    fill.begin(b"head", b"", b"", -1)
    await settled(*workers)
    assert not follower.answer.done()
    monkeypatch.setattr(index, "FOLLOW_AFTER", 0.0)
    fill.write(b"a")
    assert (await follower.entry()).read(0, 9) == b"a"


async def test_a_body_that_grows_too_large_reaches_its_readers_but_is_not_stored() -> None:
    _, workers = start()
    fill = await Client(workers[0], b"page").granted()
    fill.begin(b"head", b"", b"", -1)
    fill.write(PIECE)
    entry = await Client(workers[1], b"page").entry()
    entry.hold(lambda: None)
    for _round in range(3):
        assert fill.write(b"x" * fill.largest)
        await settled(workers[0])
    fill.finish()
    await until(lambda: entry.state == COMPLETE)
    assert entry.read(0, 8 * MIB) == PIECE + b"x" * 3 * fill.largest
    assert not await has(workers[2], b"page")
    assert workers[0].is_passed_by(b"page")


async def test_a_fill_that_grows_too_large_is_stopped_if_no_other_client_reads_it() -> None:
    _, workers = start()
    fill = await Client(workers[0], b"page").granted()
    own = fill.begin(b"head", b"", b"", -1)
    assert own is not None
    own.hold(lambda: None)
    assert fill.write(b"x" * (fill.largest + 1))
    await settled(workers[0])
    assert not fill.write(b"y")
    await settled(workers[0])
    assert (own.state, own.read(0, 8 * MIB)) == (BROKEN, b"x" * (fill.largest + 1))


async def test_waiting_clients_get_only_their_own_variant() -> None:
    _, workers = start()
    fill = await Client(workers[0], b"page", b"en").granted()
    english, french = Client(workers[1], b"page", b"en"), Client(workers[1], b"page", b"fr")
    await settled(*workers)
    complete(fill, b"hello", b"en")
    assert (await english.entry()).content == b"hello"
    complete(await french.granted(), b"bonjour", b"fr")
    assert (await Client(workers[2], b"page", b"fr").entry()).content == b"bonjour"
    assert workers[2].find(b"page", b"", b"") is None
    assert workers[2].vary(b"page") == b"language"


async def test_a_key_has_a_limited_number_of_variants() -> None:
    supervisor, workers = start()
    used = await put(workers[0], b"page", b"hello", b"en")
    used.count_use()
    used.count_use()
    for number in range(VARIANTS_MAX + 5):
        await put(workers[0], b"page", b"?", b"%d" % number)
    assert len(supervisor.space.queues) == VARIANTS_MAX
    assert used.is_current()


async def test_a_response_with_a_different_vary_field_removes_the_earlier_variants() -> None:
    _, workers = start()
    english = await put(workers[0], b"page", b"hello", b"en")
    complete(await Client(workers[0], b"page", b"fr").granted(), b"for all")
    assert (await Client(workers[0], b"page", b"de").entry()).content == b"for all"
    assert not english.is_current()


async def test_renewing_the_head_of_an_entry_keeps_its_body_and_its_readers() -> None:
    supervisor, workers = start()
    first = entry = await put(workers[0], b"page", PIECE * 8)
    costs = set()
    for head in (b"second", b"third"):
        (await Client(workers[0], b"page", rejected=entry).granted()).renew(entry, head)
        entry = await Client(workers[1], b"page", rejected=entry).entry()
        assert (entry.head, entry.id, entry.read(0, MIB)) == (head, first.id, PIECE * 8)
        costs.add(supervisor.space.used)
    assert len(costs) == 1
    assert (first.is_current(), first.read(0, MIB)) == (False, PIECE * 8)


async def test_an_invalidation_reaches_all_workers_before_it_returns() -> None:
    _, workers = start()
    await put(workers[0], b"page", b"old")
    await put(workers[0], b"other", b"stays")
    workers[1].invalidate(b"page")
    assert workers[0].find(b"page", b"", b"") is None
    assert workers[0].find(b"other", b"", b"") is not None
    assert not await has(workers[2], b"page")


@pytest.mark.parametrize("how", ["invalidation", "purge"])
@pytest.mark.parametrize("renews", [False, True])
async def test_a_fill_that_began_before_a_purge_or_an_invalidation_is_not_stored(how: str, renews: bool) -> None:
    supervisor, workers = start()
    old = await put(workers[0], b"page", b"old")
    fill = await Client(workers[0], b"page", rejected=old).granted()
    waiting = Client(workers[1], b"page", rejected=old, patience=60)
    await settled(*workers)
    if how == "purge":
        assert await supervisor.purge(lambda key: key == b"page") == 1
    else:
        workers[2].invalidate(b"page")
    if renews:
        fill.renew(old, b"new head")
    else:
        complete(fill, b"outdated")
    (await waiting.granted()).give_up()
    assert not await has(workers[3], b"page")


async def test_clients_bypass_the_cache_if_the_supervisor_answers_too_late(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_link, "TICK", 0.005)
    store, (ours, silent) = Store(), pair()
    with silent:
        store.open(Memory.create(), ours)
        assert await Client(store, b"page").result() == "alone"
        assert Client(store, b"page").answer.done()
        store.close()


async def test_clients_bypass_the_cache_if_the_supervisor_has_ended() -> None:
    supervisor, workers = start()
    await put(workers[1], b"stored", b"body")
    await Client(workers[0], b"page").granted()
    waiting = Client(workers[1], b"page")
    await settled(*workers)
    supervisor.close()
    assert await waiting.result() == "alone"
    assert workers[1].find(b"stored", b"", b"") is None
