"""Checks that the simulation finds a bug that a test has planted."""

import re

from tests.simulation.standings import BrokenLawError, run
from tests.support.running.seeds import first_finding

SHOWING = (6, 4, 1, 2)  # the seeds that find the most bugs
RARE = (69, 50, 40, 38, 80, 243)  # these seeds find bugs that need many ejections or early trials
SLOW_START = 22  # in this seed, requests wait during a slow start
SCHEDULES = (*SHOWING, SLOW_START, *(seed for seed in range(20) if seed not in SHOWING), *RARE)


def found(*words: str, first: int = SCHEDULES[0]) -> None:
    """Check that one of SCHEDULES breaks a law. The first broken law must contain one of these words.

    The search begins with `first`, a seed that finds the bug. A change of the code can change that, so others follow.
    """

    def failure(seed: int) -> str:
        try:
            run(seed)
        except BrokenLawError as error:
            return str(error)
        return ""

    text = first_finding((first, *SCHEDULES), failure)
    assert re.search("|".join(words), text), text or "no schedule breaks a law"
    assert "replay: python -m tests.simulation.standings" in text
