"""Directives that contradict each other, or are switched off."""

import pytest

from balancer.cache.rules import directives


@pytest.mark.parametrize("values", [[b"max-age=5, max-age=60"], [b"max-age=60", b"max-age=5"]])
def test_the_shorter_of_two_times_counts(values: list[bytes]) -> None:
    assert directives.general(values) == {b"max-age": b"5"}


def test_a_targeted_directive_with_the_value_false_is_left_out() -> None:
    assert directives.targeted([b"no-store=?0, max-age=60"]) == {b"max-age": b"60"}
