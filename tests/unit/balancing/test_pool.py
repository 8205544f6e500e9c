"""Pools: which backends are eligible, their limits, and the reason if no backend is picked."""

from collections import Counter
from random import Random

import pytest

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.pool import FULL_MET_MAX, PoolState, make_strategy, same_strategy, strategy_of
from balancer.balancing.strategies.consistent_hash import ConsistentHash
from balancer.balancing.strategies.default_rotation import DefaultRotation
from balancer.balancing.strategies.round_robin import RoundRobin
from balancer.config.model import STRATEGY_NAMES, Pool, Sticky, StrategyName
from balancer.errors import POOL_DOWN, POOL_EMPTY, POOL_FULL
from balancer.health.standing import HealthState, Standing
from tests.support.samples.backends import make_backends, make_loads

# The strategies that use all backends of an idle pool. The contract does not demand this.
SPREADING: list[StrategyName] = [
    *("round_robin", "random", "weighted", "weighted_random", "least_connections", "adaptive", "consistent_hash"),
]


def pool_of(backends: list[BackendState], loads: LoadTable, name: StrategyName = "round_robin") -> PoolState:
    return PoolState("p", make_strategy(name, loads, Random(3)), backends, loads)


def pick(pool: PoolState, *exclude: BackendState, rng: Random | None = None) -> BackendState | None:
    """Pick a backend, and end the attempt at once."""
    return ended(pool, pool.pick(now=0.0, key=None, exclude=exclude, rng=rng or Random(5)))


def ended(pool: PoolState, backend: BackendState | None) -> BackendState | None:
    """Give back the place that was claimed."""
    if backend is not None and backend.max_connections is not None:
        pool.loads.own[backend.slot] -= 1
    return backend


@pytest.mark.parametrize("name", SPREADING)
def test_exactly_the_backends_with_a_weight_are_picked(name: StrategyName) -> None:
    backends = make_backends([1, 0, 2])
    pool = pool_of(backends, make_loads(3), name)
    rng = Random(9)
    picked = {pool.pick(now=0.0, key=None, exclude=(), rng=rng) for _ in range(60)}
    assert picked == {backends[0], backends[2]}


@pytest.mark.parametrize("name", STRATEGY_NAMES)
def test_an_empty_pool_picks_no_backend_and_returns_the_reason_pool_empty(name: StrategyName) -> None:
    pool = pool_of(make_backends([0, 0]), make_loads(2), name)
    assert pick(pool) is None
    assert pool.explain(0.0) is POOL_EMPTY


@pytest.mark.parametrize("name", STRATEGY_NAMES)
def test_full_backends_are_skipped_and_a_full_pool_picks_no_backend(name: StrategyName) -> None:
    backends = make_backends([1, 1, 1], max_connections=2)
    other_worker = [1, 0, 0]
    loads = LoadTable([1, 0, 2], [other_worker])
    pool = pool_of(backends, loads, name)
    for _ in range(10):
        assert pick(pool) is backends[1]
    loads.own[1] = 2
    assert pick(pool) is None
    assert pool.explain(0.0) is POOL_FULL
    loads.own[2] = 1
    assert pick(pool) is backends[2]


def test_reserve_backends_are_picked_by_weight_if_they_have_room() -> None:
    backends = make_backends([1, 1, 3, 1], max_connections=1)
    loads = make_loads(4)
    for backend in backends[1:]:
        backend.eligible, backend.reserve = False, True
    pool = pool_of(backends, loads)
    rng = Random(7)
    picked = Counter(ended(pool, pool.pick_reserve(exclude=(backends[3],), rng=rng)) for _ in range(400))
    assert picked.keys() == {backends[1], backends[2]}
    assert 0.68 < picked[backends[2]] / 400 < 0.82
    loads.own[1] = loads.own[2] = 1
    assert pool.pick_reserve(exclude=(backends[3],), rng=rng) is None


@pytest.mark.parametrize("name", STRATEGY_NAMES)
def test_the_last_backend_with_room_is_found_among_many_full_backends(name: StrategyName) -> None:
    count = 10 * FULL_MET_MAX
    backends = make_backends([1] * count, max_connections=1)
    loads = make_loads(count)
    pool = pool_of(backends, loads, name)
    for slot in range(count - 1):
        loads.own[slot] = 1
    for _ in range(5):
        assert pick(pool) is backends[-1]
    assert pick(pool, backends[-1]) is None


@pytest.mark.parametrize("name", SPREADING)
def test_two_backends_with_room_are_both_picked_among_many_full_backends(name: StrategyName) -> None:
    count = 10 * FULL_MET_MAX
    backends = make_backends([1] * count, max_connections=1)
    pool = pool_of(backends, LoadTable([0, 0] + [1] * (count - 2)), name)
    rng = Random(2)
    picked = Counter(pick(pool, rng=rng) for _ in range(200))
    assert picked.keys() == set(backends[:2])
    assert min(picked.values()) > 60


@pytest.mark.parametrize("name", STRATEGY_NAMES)
def test_the_backend_without_a_limit_is_found_among_many_full_backends(name: StrategyName) -> None:
    count = 10 * FULL_MET_MAX
    backends = make_backends([1] * count, max_connections=1)
    backends[-1].max_connections = None
    pool = pool_of(backends, LoadTable([1] * count), name)
    assert {pick(pool) for _ in range(5)} == {backends[-1]}


def test_a_silent_backend_is_skipped_while_another_backend_answers() -> None:
    a, b, c = make_backends([1, 1, 0])
    pool = pool_of([a, b, c], make_loads(3))
    assert (pool.eligible, pool.is_pair) == ((a, b), True)
    a.silent = True
    pool.rebuild()
    assert (pool.eligible, pool.is_pair) == ((b,), True)
    b.silent = True
    pool.rebuild()
    assert (pool.eligible, pool.is_pair) == ((a, b), True)
    c.weight = 1
    pool.rebuild()
    assert (pool.eligible, pool.is_pair) == ((c,), False)


def test_a_pool_with_new_backends_forgets_removed_backends() -> None:
    a, b, c = make_backends([1, 1, 1])
    pool = pool_of([a, b], make_loads(3))
    for backend in (a, b):
        pool.offer_trial(backend, 0.0, 1.0)
    pool.replace([b, c], RoundRobin())
    assert list(pool.trials) == [b]
    assert {pick(pool) for _ in range(4)} == {b, c}


def test_a_silent_backend_keeps_its_sessions() -> None:
    """With long polling, many requests wait for an answer, and each belongs to its server."""
    backends = make_backends([1, 1])
    loads = make_loads(2)
    pool = PoolState("p", ConsistentHash(loads), backends, loads)
    backends[0].silent = True
    pool.rebuild()
    assert pool.eligible == tuple(backends)


def test_backends_without_a_limit_never_count_as_full() -> None:
    backends = make_backends([1, 1])
    backends[0].max_connections = 1
    loads = LoadTable([7, 7])
    pool = pool_of(backends, loads)
    assert {pick(pool) for _ in range(4)} == {backends[1]}


def test_without_limits_only_the_strategy_decides() -> None:
    loads = make_loads(2)
    strategy = RoundRobin()
    pool = PoolState("p", strategy, make_backends([1, 1]), loads)
    assert pool.pick == strategy.pick


def test_a_rebuild_applies_changed_weights_and_limits() -> None:
    a, b = make_backends([1, 1])
    loads = LoadTable([5, 0])
    pool = pool_of([a, b], loads)
    b.weight = 0
    pool.rebuild()
    assert pool.eligible == (a,)
    assert [pick(pool) for _ in range(3)] == [a, a, a]
    a.max_connections = 5
    pool.rebuild()
    assert pick(pool) is None
    assert pool.explain(0.0) is POOL_FULL


def test_excluded_backends_are_not_picked_while_full_backends_are_skipped() -> None:
    a, b, c = make_backends([1, 1, 1], max_connections=1)
    pool = pool_of([a, b, c], LoadTable([1, 0, 0]))
    assert {pick(pool, b) for _ in range(6)} == {c}


@pytest.mark.parametrize("name", ["round_robin", "random", "weighted", "weighted_random"])
def test_a_backend_in_slow_start_gets_a_reduced_share_of_the_picks(name: StrategyName) -> None:
    backends = make_backends([1, 1, 1, 1])
    backends[2].share = 0.25
    pool = pool_of(backends, make_loads(4), name)
    rng = Random(7)
    counts = Counter(pool.pick(now=0.0, key=None, exclude=(), rng=rng) for _ in range(40_000))
    others = [counts[backend] for backend in backends if backend is not backends[2]]
    # The backend gets a quarter of the requests that each other backend gets. With random strategies, it gets a quarter
    # of its usual share, which is a bit less.
    assert 0.19 < counts[backends[2]] / (sum(others) / 3) < 0.27
    assert max(others) / min(others) < 1.15, "what it leaves goes to all others alike"


def test_a_backend_in_slow_start_gets_at_least_a_twentieth_of_its_usual_picks() -> None:
    backends = make_backends([1, 1])
    backends[0].share = 0.01
    pool = pool_of(backends, make_loads(2), "weighted")
    assert Counter(pick(pool) for _ in range(21)) == {backends[0]: 1, backends[1]: 20}


def test_a_backend_in_slow_start_has_its_whole_connection_limit() -> None:
    backends = make_backends([1, 1], max_connections=10)
    backends[0].apply(Standing(0, HealthState.UP, 1, 0.1, starting=True))
    pool = pool_of(backends, LoadTable([9, 10]))
    rng = Random(1)
    assert {pick(pool, rng=rng) for _ in range(50)} == {backends[0]}
    assert pool.places == 20


def test_the_only_backend_gets_all_requests_even_during_its_slow_start() -> None:
    (backend,) = make_backends([1])
    backend.share = 0.1
    pool = pool_of([backend], make_loads(1))
    assert {pick(pool) for _ in range(10)} == {backend}


@pytest.mark.parametrize(("starting", "portion"), [(1, 0.1), (3, 1 / 3), (5, 0.6), (6, 1.0)])
def test_slow_start_yields_when_many_backends_are_in_it(starting: int, portion: float) -> None:
    backends = make_backends([1] * 6)
    for backend in backends[:starting]:
        backend.apply(Standing(backend.slot, HealthState.UP, 1, 0.1, starting=True))
    pool_of(backends, make_loads(6))
    assert [each.portion for each in backends] == pytest.approx([portion] * starting + [1.0] * (6 - starting))


@pytest.mark.parametrize("name", STRATEGY_NAMES)
def test_an_overload_suspends_all_protections_and_ends_a_slow_start(name: StrategyName) -> None:
    good, silent, ejected, slow, starting, drained = backends = make_backends([1] * 6)
    ejected.apply(Standing(2, HealthState.EJECTED, 1))
    slow.apply(Standing(3, HealthState.UP, 1, 0.1))
    starting.apply(Standing(4, HealthState.UP, 1, 0.1, starting=True))
    drained.apply(Standing(5, HealthState.UP, 1, drained=True))
    pool = pool_of(backends, make_loads(6), name)
    assert pool.hold_back({silent}, overloaded=True)
    assert not pool.hold_back({silent}, overloaded=True)
    assert {each: each.portion for each in pool.eligible} == dict.fromkeys(backends[:5], 1.0)
    assert pool.doubtful == {ejected}
    pool.hold_back({silent}, overloaded=False)
    keeps_keys = {silent: 1.0} if name == "consistent_hash" else {}
    assert {each: each.portion for each in pool.eligible} == {good: 1.0, slow: 0.1, starting: 1.0, **keeps_keys}


def test_a_backend_starts_slowly_again_after_an_overload_has_ended_one_start() -> None:
    backends = make_backends([1, 1])
    backends[0].apply(Standing(0, HealthState.UP, 1, 0.1, starting=True))
    pool = pool_of(backends, make_loads(2))
    for overloaded in (True, False):
        pool.hold_back(set(), overloaded=overloaded)
    for standing in (Standing(0, HealthState.UP, 1), Standing(0, HealthState.UP, 1, 0.1, starting=True)):
        backends[0].apply(standing)
        pool.rebuild()
    assert backends[0].portion == pytest.approx(0.1)


def test_only_eligible_backends_are_picked_and_an_empty_pool_has_a_reason() -> None:
    a, b = make_backends([1, 1])
    pool = pool_of([a, b], make_loads(2), "least_connections")
    a.eligible = False
    pool.rebuild()
    assert {pick(pool) for _ in range(10)} == {b}
    b.eligible = False
    pool.rebuild()
    assert pick(pool) is None
    assert pool.explain(0.0) is POOL_EMPTY
    pool.down = True
    assert pool.explain(0.0) is POOL_DOWN


def test_a_reload_keeps_the_strategy_object_unless_the_way_of_picking_changes() -> None:
    plain = Pool(name="p", backends=(), strategy="round_robin")
    by_cookie = Pool(name="p", backends=(), strategy="round_robin", sticky=Sticky(by="cookie"))
    by_address = Pool(name="p", backends=(), strategy="round_robin", sticky=Sticky(by="address"))
    assert same_strategy(plain, by_cookie)
    assert not same_strategy(plain, by_address)
    assert not same_strategy(plain, Pool(name="p", backends=(), strategy="random"))
    made = [strategy_of(pool, make_loads(1), Random(1)) for pool in (plain, by_cookie, by_address)]
    assert [type(strategy) for strategy in made] == [DefaultRotation, DefaultRotation, ConsistentHash]


def test_a_backend_is_full_only_if_it_has_a_limit_and_has_reached_it() -> None:
    limited, free = backends = make_backends([1, 1])
    limited.max_connections = 2
    pool = pool_of(backends, LoadTable([1, 1000], [[0, 0]]))
    assert not pool.is_full(limited)
    pool.loads.own[limited.slot] += 1
    assert pool.is_full(limited)
    assert not pool.is_full(free)


def test_a_pool_has_room_only_at_backends_that_are_neither_full_nor_excluded() -> None:
    full, free = backends = make_backends([1, 1], max_connections=1)
    pool = pool_of(backends, LoadTable([1, 0]))
    assert pool.has_free(exclude=())
    assert pool.has_free(exclude=[full])
    assert not pool.has_free(exclude=[free])


def test_only_backups_that_are_neither_full_nor_excluded_count_as_a_free_reserve() -> None:
    _, full, free = backends = make_backends([1, 1, 1], max_connections=1)
    for backup in (full, free):
        backup.eligible, backup.reserve = False, True
    pool = pool_of(backends, LoadTable([0, 1, 0]))
    assert pool.has_free_reserve(exclude=())
    assert pool.has_free_reserve(exclude=[full])
    assert not pool.has_free_reserve(exclude=[free])


@pytest.mark.parametrize("name", ["round_robin", "weighted"])
def test_hedged_copies_do_not_reduce_the_first_attempts_at_the_fast_backend(name: StrategyName) -> None:
    slow, fast = make_backends([1, 1])
    pool, firsts = pool_of([slow, fast], make_loads(2), name), []
    for _ in range(10):
        firsts.append(pick(pool))
        if firsts[-1] is slow:
            assert pool.pick_for_copy(now=0.0, key=None, exclude={slow}, rng=Random(1)) is fast
    assert Counter(firsts) == {slow: 5, fast: 5}
