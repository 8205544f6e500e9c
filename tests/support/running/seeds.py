"""Searches for a planted bug begin with a seed that finds it. A change of the code can make that seed stale."""

import warnings
from collections.abc import Callable, Iterable

_TRIES = 5


def first_finding(seeds: Iterable[int], failure: Callable[[int], str]) -> str:
    """Return the first failure, or "". After a long search, a warning names the seed to begin with."""
    for tries, seed in enumerate(dict.fromkeys(seeds), start=1):
        if text := failure(seed):
            if tries > _TRIES:
                warnings.warn(f"this search took {tries} histories: begin it with the seed {seed}", stacklevel=2)
            return text
    return ""
