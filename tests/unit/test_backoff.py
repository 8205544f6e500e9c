"""The pauses of loops that try again."""

from random import Random

from balancer.backoff import Backoff


def test_pauses_double_up_to_the_longest_until_a_reset() -> None:
    backoff = Backoff(1, 5)
    assert [backoff.next_pause() for _ in range(2003)] == [1, 2, 4, *[5] * 2000]
    backoff.reset()
    assert backoff.next_pause() == 1


def test_jitter_shortens_a_pause_by_up_to_half() -> None:
    backoff = Backoff(4, 4, jitter=Random(1))
    pauses = [backoff.next_pause() for _ in range(100)]
    assert 2 <= min(pauses) < 3 < max(pauses) <= 4
