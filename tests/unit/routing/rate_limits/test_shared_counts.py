"""The rule of rate limits, with one table and with several. Most tests run with both forms of `take`."""

import random
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from balancer.routing.rate_limits import shared_counts
from balancer.routing.rate_limits.shared_counts import (
    BUCKET,
    CELL,
    PLACES,
    SECOND,
    cells_for,
    plan_of,
    tag_with,
    take_twin,
)
from tests.support.real_parts.programs import in_ci
from tests.support.running.rows import failing
from tests.support.running.tiers import seeds_in_ci

type Take = Callable[[memoryview, bytes, bytes, float], int]
T = SECOND // 10  # 10 requests per second
NOW = 1000.0
BURST = 5

needs_compiled = pytest.mark.skipif(
    not shared_counts.COMPILED, reason="balancer.routing.rate_limits._shared_counts is not built"
)
FORMS = ["twin", pytest.param("compiled", marks=needs_compiled)]


@pytest.fixture(params=FORMS)
def take(request: pytest.FixtureRequest) -> Take:
    return take_twin if request.param == "twin" else take_compiled


def take_compiled(cells: memoryview, plan: bytes, tag: bytes, now: float) -> int:
    return shared_counts.take(shared_counts.opened(cells), plan, tag, now)


def memory(tables: int, clients: int = 100) -> memoryview:
    return memoryview(bytearray(cells_for(clients) * CELL * tables)).cast("q")


@dataclass
class Workers:
    """Some workers that count together."""

    take: Take
    count: int = 3
    clients: int = 100
    cells: memoryview = field(init=False)

    def __post_init__(self) -> None:
        self.cells = memory(self.count, self.clients)

    def ask(self, worker: int, now: float, tag: int = 1, *, burst: int = BURST, patience: int = 0) -> int:
        others = [other for other in range(self.count) if other != worker]
        tables = (cells_for(self.clients), worker, others)
        plan = plan_of(tables, interval=T, depth=(burst - 1) * T, patience=patience)
        return self.take(self.cells, plan, tag_with(tag), now)


def test_ci_runs_the_compiled_function() -> None:
    assert shared_counts.COMPILED or not in_ci(), "not built: install a C compiler and Python's headers"


def test_a_burst_of_requests_passes_and_later_requests_are_limited_to_the_rate(take: Take) -> None:
    workers = Workers(take)
    assert [workers.ask(0, NOW) for _ in range(BURST)] == [0] * BURST
    assert workers.ask(0, NOW) == T, "the time until the next request may pass"
    assert workers.ask(0, NOW + 0.05) == T // 2
    assert workers.ask(0, NOW + 0.1) == 0
    assert workers.ask(0, NOW + 0.1) == T


def test_refused_requests_do_not_count(take: Take) -> None:
    workers = Workers(take)
    passed = sum(not workers.ask(0, NOW + n / 1000) for n in range(10_001))
    assert passed == BURST + 100


def test_workers_count_together(take: Take) -> None:
    workers = Workers(take)
    chooser = random.Random(1)
    passed = sum(not workers.ask(chooser.randrange(3), NOW + n / 1000) for n in range(10_001))
    assert passed == BURST + 100


def test_a_client_has_its_full_burst_after_a_pause(take: Take) -> None:
    workers = Workers(take)
    for start in (NOW, NOW + 10, NOW + 10.5, NOW + 500):
        assert sum(not workers.ask(worker, start) for worker in (0, 1, 2) * 4) == BURST


def test_clients_do_not_share_a_limit(take: Take) -> None:
    workers = Workers(take)
    for tag in (1, 2, cells_for(100) + 1, 2**63 - 1):
        assert sum(not workers.ask(tag % 3, NOW, tag) for _ in range(20)) == BURST


def test_a_request_can_wait_until_the_rate_allows_it(take: Take) -> None:
    workers = Workers(take)
    waits = [workers.ask(0, NOW, burst=1, patience=3 * T) for _ in range(6)]
    assert waits == [0, T, 2 * T, 3 * T, 4 * T, 4 * T], "the last two are refused"


def test_requests_of_two_workers_at_the_same_moment_are_both_counted(take: Take) -> None:
    """Each worker saw an empty bucket, and wrote its own `start`."""
    together, apart = Workers(take, 2), Workers(take, 2)
    size = cells_for(100)
    assert together.ask(0, NOW) == 0
    assert apart.ask(1, NOW + 0.001) == 0
    together.cells[size:] = apart.cells[size:]
    assert sum(not together.ask(n % 2, NOW + 0.002) for n in range(10)) == BURST - 2


def test_a_full_table_keeps_the_clients_that_used_most_of_their_limit(take: Take) -> None:
    workers = Workers(take, 1, clients=PLACES)
    known = range(1, PLACES)
    for tag in known:
        for _ in range(BURST):
            workers.ask(0, NOW, tag)
    assert [workers.ask(0, NOW, tag) for tag in range(100, 1100)] == [0] * 1000, "no client is refused for lack of room"
    assert [workers.ask(0, NOW, tag) for tag in known] == [T] * len(known)
    assert workers.ask(0, NOW, 1099) == 0


def test_known_clients_stay_limited_when_the_table_overflows(take: Take) -> None:
    """The limit has a period of hours, so no bucket becomes empty during the test."""
    workers = Workers(take, 2, clients=500)
    known, chance = range(1, 21), random.Random(2)
    for tag in known:
        assert [workers.ask(chance.randrange(2), NOW, tag) for _ in range(BURST)] == [0] * BURST
    passed = 0
    for number in range(5000):
        now = NOW + number / 1e6
        assert workers.ask(chance.randrange(2), now, chance.randrange(100, 2**62)) == 0
        if number % 50 == 0:
            passed += sum(not workers.ask(chance.randrange(2), now, tag) for tag in known)
    assert passed < 20, "those that go on asking keep their counts"
    assert sum(not workers.ask(chance.randrange(2), NOW + 0.01, 99) for _ in range(20)) == BURST


def test_table_entries_of_inactive_clients_are_reused(take: Take) -> None:
    workers = Workers(take, 1, clients=PLACES)
    for tag in range(1, PLACES + 1):
        workers.ask(0, NOW, tag)
    for tag in range(100, 100 + PLACES):
        assert sum(not workers.ask(0, NOW + 1, tag) for _ in range(20)) == BURST


@needs_compiled
@seeds_in_ci(5, default=1)
def test_the_compiled_and_the_python_form_do_the_same(seeds: range) -> None:
    def check(seed: int) -> None:
        chance = random.Random(seed)
        pair = [Workers(take, clients=200) for take in (take_twin, take_compiled)]
        now = NOW
        for _ in range(4000):
            now += chance.choice((0.0, 0.001, 0.01, 0.3))
            worker, tag, patience = chance.randrange(3), chance.randrange(1, 900), chance.choice((0, T))
            late = now - chance.choice((0.0, 0.002))  # workers read the clock before they decide
            results = [each.ask(worker, late, tag, patience=patience) for each in pair]
            assert results[0] == results[1]
        assert pair[0].cells == pair[1].cells

    assert failing(check, seeds) == []


@needs_compiled
def test_both_forms_give_the_same_result_for_any_content_of_the_memory() -> None:
    """Other processes write to this memory. No content of it may harm a worker."""
    chance = random.Random(7)
    for _ in range(300):
        cells = memory(2, PLACES)
        for place in range(len(cells)):
            cells[place] = chance.choice((0, 1, 2, chance.getrandbits(61), int(NOW * SECOND), T))
        other = memoryview(bytearray(cells)).cast("q")
        plan = plan_of((BUCKET, 0, [1]), interval=T, depth=BURST * T)
        tag = tag_with(chance.randrange(1, 4))
        assert take_twin(cells, plan, tag, NOW) == take_compiled(other, plan, tag, NOW)
        assert cells == other


@needs_compiled
def test_a_plan_that_points_outside_the_shared_memory_is_refused() -> None:
    cells = memory(2)
    for tables in (
        (cells_for(100), 2, []),
        (cells_for(100), 0, [2]),
        (cells_for(100), 0, [-1]),
        (2 * len(cells), 0, []),
    ):
        with pytest.raises(ValueError):
            take_compiled(cells, plan_of(tables, interval=T), tag_with(1), NOW)
    with pytest.raises(ValueError):
        take_compiled(cells, b"", tag_with(1), NOW)
    with pytest.raises(ValueError):
        shared_counts.take(cells, plan_of((len(cells), 0, []), interval=T), tag_with(1), NOW)
    with pytest.raises(TypeError):
        take_compiled(cells, b"", b"1234567", NOW)
    with pytest.raises(TypeError):
        shared_counts.take(shared_counts.opened(cells), b"", tag_with(1))  # type: ignore[call-arg]


def test_a_table_has_room_for_the_requested_number_of_clients() -> None:
    for clients in (1, 8, 9, 1000, 100_000):
        cells = cells_for(clients)
        assert clients <= cells // BUCKET * PLACES < 2 * clients + 2 * PLACES
        assert (cells // BUCKET).bit_count() == 1


def test_a_limit_without_burst_and_wait_lets_no_request_pass_early(take: Take) -> None:
    cells, plan = memory(1), plan_of((cells_for(100), 0, []), interval=SECOND + 1)
    assert [take(cells, plan, tag_with(1), now) for now in (NOW, NOW + 1, NOW + 1)] == [0, 1, 1]


def test_a_table_for_few_clients_has_one_bucket() -> None:
    assert [cells_for(clients) for clients in (0, 1, PLACES, PLACES + 1)] == [BUCKET, BUCKET, BUCKET, 2 * BUCKET]


def test_a_new_client_does_not_evict_a_client_that_has_sent_as_many_requests(take: Take) -> None:
    """Otherwise, a flood of new addresses would make a full table forget all its clients."""
    workers = Workers(take, count=1, clients=PLACES)
    clients = range(1, PLACES + 1)
    assert not any(workers.ask(0, NOW, tag, burst=1) for tag in (*clients, PLACES + 1))
    assert all(workers.ask(0, NOW, tag, burst=1) for tag in clients)
