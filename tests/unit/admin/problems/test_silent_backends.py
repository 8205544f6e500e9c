"""When the silence of a UDP backend is a problem."""

import pytest

from balancer.admin.problems.silent_backends import Sessions, silent_backends

CASES = {
    "it never answered": ((8, 0, 8), (8, 8, 0), ["a"]),
    "it has just stopped": ((900, 895, 5), (900, 900, 0), ["a"]),
    "too few sessions": ((2, 0, 2), (900, 900, 0), []),
    "a protocol without answers": ((50, 0, 50), (5, 0, 5), []),
    "a burst of junk at both": ((900, 880, 20), (900, 881, 19), []),
    "half of all sessions are junk": ((100, 50, 6), (100, 50, 0), []),
    "it never answered among junk": ((100, 0, 100), (100, 50, 2), ["a"]),
    "an idle neighbour": ((50, 0, 50), (0, 0, 0), []),
}


@pytest.mark.parametrize("case", CASES)
def test_only_neighbours_that_answer_make_silence_a_problem(case: str) -> None:
    one, other, expected = CASES[case]
    found = silent_backends("vpn", {"a": Sessions(*one), "b": Sessions(*other)})
    assert [each.backend for each in found] == expected
