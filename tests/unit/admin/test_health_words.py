"""Green needs evidence, and "up" is never red."""

from itertools import product

import pytest

from balancer.admin.health_words import Health, in_pool, of_backend, of_pool
from balancer.admin.status import BackendStatus, PoolStatus


def healths(words: str, role: str | None = None) -> list[Health]:
    pool = PoolStatus(name="app", strategy="random", role=role)
    return [in_pool(BackendStatus(name="a", address="a:1", health=word), pool) for word in words.split()]


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("up up", ("2 of 2 up", "good")),
        ("unchecked", ("unchecked", "unknown")),
        ("up unchecked", ("1 up, 1 unchecked", "unknown")),
        ("up half_open", ("1 of 2 down", "warning")),
        ("failing", ("1 of 1 down", "bad")),
        ("up drained", ("1 of 2 up", "good")),
        ("partly", ("1 of 1 up", "warning")),
        ("", ("0 of 0 up", "plain")),
    ],
)
def test_a_pool_sums_up_its_backends(words: str, shown: tuple[str, str]) -> None:
    assert of_pool(healths(words), troubled=False) == shown


def test_a_backend_without_the_role_is_not_down() -> None:
    assert of_pool(healths("up unhealthy unhealthy", "primary"), troubled=False) == ("1 of 3 up", "good")


def test_a_backend_in_several_pools_uses_the_evidence_of_all() -> None:
    shown = [of_backend(healths(words), troubled=False).word for words in ("up unchecked", "unchecked failing")]
    assert (shown, of_backend(healths("up ejected"), troubled=True).word) == (["up", "failing"], "partly")
    assert of_backend(healths("unchecked drained"), troubled=False).word == "partly"


def test_a_part_with_a_problem_is_not_green_and_up_is_not_red() -> None:
    words = ("up", "unchecked", "failing", "ejected", "drained", "partly")
    for pair, combine in product(product(words, repeat=2), (of_pool, of_backend)):
        word, tone = combine(healths(" ".join(pair)), troubled=True)
        assert tone != "good"
        assert tone != "bad" or "up" not in word
