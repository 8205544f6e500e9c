"""Consistent hashing: if a backend leaves, only its keys move. Weights count, and all workers choose alike."""

from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from balancer.balancing.backend import BackendState
from balancer.balancing.strategies.consistent_hash import ConsistentHash
from tests.support.samples.backends import make_backends, make_loads

UNTIMED = settings(deadline=None)
WEIGHTS = st.lists(st.sampled_from([1, 1, 1, 2, 5, 100, 65535]), min_size=2, max_size=20)
KEYS = [b"key %d" % number for number in range(200)]


def homes(backends: list[BackendState], weights: list[int]) -> dict[bytes, BackendState | None]:
    """Return the backend that a newly started worker chooses for each key."""
    strategy = ConsistentHash(make_loads(30))
    strategy.rebuild(backends, weights)
    return {key: strategy.pick(now=0.0, key=key, exclude=(), rng=Random(1)) for key in KEYS}


@given(WEIGHTS, st.data())
@UNTIMED
def test_only_keys_of_removed_backends_move(weights: list[int], data: st.DataObject) -> None:
    backends = make_backends(weights)
    before = homes(backends, weights)
    stay = data.draw(st.lists(st.sampled_from(backends), min_size=1, unique=True))
    after = homes(stay, [backend.weight for backend in stay])
    assert all(after[key] is home for key, home in before.items() if home in stay)


@given(WEIGHTS, st.data())
@UNTIMED
def test_a_backend_loses_no_keys_when_its_weight_is_raised(weights: list[int], data: st.DataObject) -> None:
    backends = make_backends(weights)
    grown = data.draw(st.sampled_from(backends))
    before = homes(backends, weights)
    after = homes(
        backends, [weight * (3 if backend is grown else 1) for backend, weight in zip(backends, weights, strict=True)]
    )
    assert all(after[key] in (home, grown) for key, home in before.items())


@given(WEIGHTS, st.integers(1, 20), st.randoms())
@UNTIMED
def test_the_backend_of_a_key_is_independent_of_backend_order_and_weight_scale(
    weights: list[int], scale: int, rng: Random
) -> None:
    backends = make_backends(weights)
    order = rng.sample(backends, len(backends))
    assert homes(backends, weights) == homes(order, [backend.weight * scale for backend in order])


@given(st.lists(st.integers(1, 5), min_size=2, max_size=12))
@UNTIMED
def test_each_backend_gets_its_share_of_many_keys(weights: list[int]) -> None:
    backends = make_backends(weights)
    strategy = ConsistentHash(make_loads(len(weights)))
    strategy.rebuild(backends, weights)
    keys = [b"user-%d" % number for number in range(1500)]
    picked = [strategy.pick(now=0.0, key=key, exclude=(), rng=Random(1)) for key in keys]
    for backend in backends:
        share = picked.count(backend) / len(keys)
        wanted = backend.weight / sum(weights)
        assert abs(share - wanted) < 6 * (wanted * (1 - wanted) / len(keys)) ** 0.5, (share, wanted)
