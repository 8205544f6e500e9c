"""The comparison of two versions: which way its ratio points, and when it names a difference."""

import pytest

from loadtest.proxy.versions import line


@pytest.mark.parametrize(
    ("now", "ending"),
    [
        ([5, 10, 15], "0.500 [0.500 - 0.500] less"),
        ([20, 40, 60], "2.000 [2.000 - 2.000] more"),
        ([11, 18, 33], "]"),
        ([5], "0.500"),
    ],
)
def test_a_row_names_a_difference_only_if_its_interval_excludes_a_tie(now: list[float], ending: str) -> None:
    assert line("get64", {"earlier": [10, 20, 30][: len(now)], "balancer": now}).endswith(ending)
