"""Which cases of a test run by default, and which ones only in CI."""

from collections.abc import Iterable
from itertools import islice
from typing import Any

import pytest


def others_in_ci(cases: Iterable[Any], default: int = 1) -> list[Any]:
    """The first cases as they are, and all others with the marker `ci`. For `parametrize` and `params`."""
    rest = iter(cases)
    return [*islice(rest, default), *(pytest.param(case, marks=pytest.mark.ci) for case in rest)]
