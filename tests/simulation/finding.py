"""Checks that the simulation finds a bug that a test has planted."""

import pytest

from tests.simulation.standings import BrokenLawError, run

SHOWING = (6, 4, 1, 2)  # the seeds that find the most bugs
RARE = (69, 50, 40, 38, 80, 243)  # these seeds find bugs that need many ejections or early trials
SLOW_START = 22  # in this seed, requests wait during a slow start
SCHEDULES = (*SHOWING, SLOW_START, *(seed for seed in range(20) if seed not in SHOWING), *RARE)


def found(*words: str, first: int = SCHEDULES[0]) -> None:
    """Check that one of SCHEDULES breaks a law. The first broken law must contain one of these words.

    The search begins with `first`, a seed that finds the bug. A change of the code can change that, so others follow.
    """
    with pytest.raises(BrokenLawError, match="|".join(words)) as caught:
        for seed in dict.fromkeys((first, *SCHEDULES)):
            run(seed)
    assert "replay: python -m tests.simulation.standings" in str(caught.value)
