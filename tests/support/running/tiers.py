"""The tiers default, `ci` and `full`, and the sizes of their cases.

Invariant: a test is a default test if tests/default_tier.txt lists it, and it has neither of the marks `ci` and `full`.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

_LINES = (Path(__file__).parents[2] / "default_tier.txt").read_text(encoding="utf-8").splitlines()
LISTED = tuple(f"tests/{line}" for line in _LINES if line and not line.startswith("#"))
"""How the ids of the default tests begin."""
LISTED_PATHS = tuple(beginning.partition("::")[0] for beginning in LISTED)


def assign(item: pytest.Item) -> None:
    """Give the mark `ci` to a test that is not listed. Its argument lets `-m` tell it from a mark in the source."""
    is_marked = any(mark.name in ("ci", "full") for mark in item.iter_markers())
    if not is_marked and not item.nodeid.startswith(LISTED):
        item.add_marker(pytest.mark.ci(unlisted=True))


@dataclass
class Run:
    """What the command line has chosen. tests/conftest.py sets it before any test is imported."""

    scale: int = 1


RUN = Run()


def scaled(size: int) -> int:
    """The size of a case of `full`, multiplied by `--scale`."""
    return size * RUN.scale


def sampled[Case](cases: Iterable[Case], step: int) -> list[Case]:
    """One of each `step` cases, for `full`. `--scale` takes more, and all of them from `step` on."""
    return list(cases)[:: max(1, step // RUN.scale)]


def examples(count: int, *, small: int | None = None) -> Callable[[Any], Any]:
    """A test of Hypothesis, or a `TestCase` of it, draws `count` examples in place of the usual few.

    With `small`, only `full` draws so many, and the other tiers draw `small`.
    """
    if small is not None and settings().derandomize:  # only `full` has new seeds
        count = small

    def decorate(test: Any) -> Any:
        if isinstance(getattr(test, "settings", None), settings):
            test.settings = settings(test.settings, max_examples=scaled(count))
            return test
        return settings(max_examples=scaled(count))(test)

    return decorate


def others_in_ci(cases: Iterable[Any], default: int = 1, *, unpack: bool = False) -> list[Any]:
    """The first cases as they are, and all others with the marker `ci`. For `parametrize` and `params`.

    With `unpack`, each case has the values of several parameters.
    """
    rest = iter(cases)
    first = list(islice(rest, default))
    return first + [pytest.param(*(case if unpack else [case]), marks=pytest.mark.ci) for case in rest]


def others_in_full(cases: Iterable[Any], small: int = 1) -> list[Any]:
    """The first seeds or sizes of a search as they are, and all others with the marker `full`."""
    rest = iter(cases)
    first = list(islice(rest, small))
    return first + [pytest.param(case, marks=pytest.mark.full) for case in rest]


def seeds_in_ci(count: int, *, default: int) -> pytest.MarkDecorator:
    """The parameter `seeds` has the first `default` of `count` seeds, and in `ci` the others."""
    return pytest.mark.parametrize("seeds", others_in_ci([range(default), range(default, count)]), ids=str)
