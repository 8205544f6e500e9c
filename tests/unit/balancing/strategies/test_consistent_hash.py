"""The strategy `consistent_hash`: keys, values that never change, and busy backends."""

from collections import deque
from hashlib import blake2b
from random import Random

import pytest

from balancer.balancing.backend import Address, BackendState, LoadTable
from balancer.balancing.strategies import consistent_hash
from balancer.balancing.strategies.consistent_hash import FEW, ConsistentHash, TunnelKey
from tests.support.samples.backends import make_backends, make_loads


def pick(strategy: ConsistentHash, key: bytes | None, *exclude: BackendState) -> BackendState:
    found = strategy.pick(now=0.0, key=key, exclude=exclude, rng=Random(1))
    assert found is not None
    return found


def test_each_key_has_the_same_backend_in_all_versions() -> None:
    """Balancers of different versions work side by side. If this test fails, an upgrade moves keys."""
    backends = make_backends([1] * 8)
    strategy = ConsistentHash(make_loads(8))
    strategy.rebuild(backends, [1] * 8)
    assert "".join(pick(strategy, b"key %d" % number).name for number in range(24)) == EQUAL
    strategy.rebuild(backends, list(range(1, 9)))
    assert "".join(pick(strategy, b"key %d" % number).name for number in range(24)) == WEIGHTED


EQUAL = "ffebdhgadddhhabfeffgfagc"
WEIGHTED = "ffgbdhghdddhhggfeffgfagc"


def test_keys_are_assigned_by_the_name_of_a_backend_and_not_by_its_address() -> None:
    def identity(host: str, address: str) -> bytes:
        return BackendState(pool="p", name="a", address=Address(address, 80), slot=0, host=host).identity

    assert identity("10.0.0.1", "10.0.0.1") == identity("10.0.0.2", "10.0.0.2")
    assert identity("app.local", "10.0.0.1") != identity("app.local", "10.0.0.2")


def test_requests_without_a_key_are_spread_by_weight() -> None:
    backends = make_backends([1, 3])
    strategy = ConsistentHash(make_loads(2))
    strategy.rebuild(backends, [1, 3])
    rng = Random(5)
    picked = [strategy.pick(now=0.0, key=None, exclude=(), rng=rng) for _ in range(2000)]
    assert 0.7 < picked.count(backends[1]) / 2000 < 0.8


def test_each_key_of_an_excluded_backend_moves_to_its_own_second_choice() -> None:
    backends = make_backends([1] * 6)
    strategy = ConsistentHash(make_loads(6))
    strategy.rebuild(backends, [1] * 6)
    of_first = [key for key in (b"%d" % number for number in range(300)) if pick(strategy, key) is backends[0]]
    next_ones = [pick(strategy, key, backends[0]) for key in of_first]
    assert set(next_ones) == set(backends[1:])
    strategy.rebuild(backends[1:], [1] * 5)
    assert [pick(strategy, key) for key in of_first] == next_ones
    assert all(strategy.attracting(key, backends[:1]) == backends[:1] for key in of_first)
    assert strategy.pick(now=0.0, key=b"x", exclude=backends, rng=Random(1)) is None


@pytest.mark.parametrize("weights", [[1] * 5, [1, 2, 3, 4, 5]])
def test_a_popular_key_does_not_push_any_backend_above_its_share(weights: list[int]) -> None:
    backends = make_backends(weights)
    loads = LoadTable([0] * 5, [[0] * 5])
    strategy = ConsistentHash(loads, balance_factor=125)
    strategy.rebuild(backends, weights)
    for number in range(1, 501):
        chosen = pick(strategy, b"popular")
        (loads.own if number % 2 else loads.others[0])[chosen.slot] += 1  # type: ignore[index]
        if number <= 8:
            assert loads.total(chosen.slot) == number, "there is too little traffic to spread"
        elif number == 9:
            assert loads.total(chosen.slot) == 1, "the first backend is busy"
    for backend in backends:
        assert loads.total(backend.slot) <= 1.25 * 500 * backend.weight / sum(weights) + 1


def test_keys_keep_their_backends_when_workers_start_after_the_pool_was_built() -> None:
    """20 requests are in flight, 5 from each worker. None of the backends has more than its share."""
    weights = [5, 1, 1]
    backends = make_backends(weights)
    rows = [[0] * 3 for _ in range(4)]
    workers = []
    for own in rows:
        strategy = ConsistentHash(LoadTable(own), balance_factor=125)
        strategy.rebuild(backends, weights)
        workers.append((own, strategy))
    for own, strategy in workers:
        strategy._loads.others = [row for row in rows if row is not own]
    homes = {key: pick(workers[0][1], key) for key in (b"%d" % number for number in range(100))}
    assert sum(home is backends[0] for home in homes.values()) == 67
    live: deque[tuple[list[int], int]] = deque()
    for number in range(1000):
        own, strategy = workers[number % 4]
        key = b"%d" % (number % 100)
        chosen = pick(strategy, key)
        assert chosen is homes[key]
        own[chosen.slot] += 1
        live.append((own, chosen.slot))
        if len(live) == 20:
            row, slot = live.popleft()
            row[slot] -= 1


def test_sessions_stay_at_a_busy_backend() -> None:
    backends = make_backends([1, 1])
    loads = LoadTable([1000, 1000])
    strategy = ConsistentHash(loads)
    strategy.rebuild(backends, [1, 1])
    home = pick(strategy, b"client")
    loads.own[home.slot] = 10**6
    assert pick(strategy, b"client") is home


def test_keys_are_placed_by_the_first_eight_bytes_of_the_hash_of_each_backend_name() -> None:
    """Balancers of all versions must agree for any names, also about the order of the second choices."""
    backends = make_backends([1] * 26)
    strategy = ConsistentHash(make_loads(26))
    strategy.rebuild(backends, [1] * 26)
    places = {each: int.from_bytes(blake2b(each.identity, digest_size=8).digest()) / 2**64 for each in backends}
    for key in (b"user %d" % number for number in range(50)):
        number = int.from_bytes(blake2b(key, digest_size=4).digest()) % 2**26
        order = sorted(backends, key={each: number * place % 1.0 for each, place in places.items()}.__getitem__)
        assert [pick(strategy, key, *order[:failed]) for failed in range(3)] == order[:3]


@pytest.mark.parametrize(("elsewhere", "stays"), [(5, False), (6, True)])
def test_a_key_moves_to_another_backend_if_its_own_would_exceed_its_share(elsewhere: int, stays: bool) -> None:
    """With the next request, 16 are in flight at two backends. Then each backend may have 1.25 * 8 of them."""
    backends, loads = make_backends([1, 1]), make_loads(2)
    strategy = ConsistentHash(loads, balance_factor=125)
    strategy.rebuild(backends, [1, 1])
    home = pick(strategy, b"key")
    loads.own[home.slot], loads.own[1 - home.slot] = 10, elsewhere
    assert (pick(strategy, b"key") is home) == stays


def test_a_session_stays_at_its_backend_under_any_load() -> None:
    backends, loads = make_backends([1] * 3), make_loads(3)
    strategy = ConsistentHash(loads)
    strategy.rebuild(backends, [1] * 3)
    home = pick(strategy, b"client")
    second = pick(strategy, b"client", home)
    loads.own[home.slot] = loads.own[second.slot] = 100 * FEW
    assert pick(strategy, b"client") is home
    assert pick(strategy, b"client", home) is second
    assert strategy.pick(now=0.0, key=b"client", exclude=backends, rng=Random(1)) is None


def test_the_bound_moves_no_tunnel_from_its_first_or_second_choice() -> None:
    backends, loads = make_backends([1] * 3), make_loads(3)
    strategy = ConsistentHash(loads, balance_factor=125)
    strategy.rebuild(backends, [1] * 3)
    home = pick(strategy, b"room")
    second = pick(strategy, b"room", home)
    loads.own[home.slot] = loads.own[second.slot] = 100 * FEW
    assert pick(strategy, b"room") not in (home, second)
    assert pick(strategy, TunnelKey(b"room")) is home
    assert pick(strategy, TunnelKey(b"room"), home) is second


def test_clients_cannot_fill_the_memory_with_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consistent_hash, "KNOWN_MAX", 3)
    strategy = ConsistentHash(make_loads(2))
    strategy.rebuild(make_backends([1, 1]), [1, 1])
    sizes = []
    for number in range(10):
        pick(strategy, b"key %d" % number)
        sizes.append(len(strategy._known))
    assert max(sizes) == 3
