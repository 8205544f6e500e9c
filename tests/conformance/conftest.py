"""The daemon under test. Each test module has its own daemon. While a test waits for its cases, the next cases already
run.
"""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from tests.conformance.session import Session
from tests.support.real_parts.peers import BalancerTarget


def _chosen(items: Iterable[pytest.Item], module: ModuleType, test: str) -> Iterator[dict[str, Any]]:
    """Yield the parameters of each call of `test` that this run will make, in the order of the calls."""
    for item in items:
        if isinstance(item, pytest.Function) and item.originalname == test and item.module is module:
            yield item.callspec.params


@pytest.fixture(scope="module")
def session(require_program: Callable[[str], Path], request: pytest.FixtureRequest) -> Iterator[Session]:
    """Start our daemon, and begin to run the cases that the selected tests of whole rules need."""
    require_program("openssl")
    items = request.session.items
    calls = list(_chosen(items, request.module, "test_all_cases_of_a_rule"))
    cases = [case for call in calls for case in request.module.RULES[call["rule"]]]
    everywhere = [chosen["case"] for chosen in _chosen(items, request.module, "test_case_in_every_way")]
    with Session(BalancerTarget({"plain"} | {case.variant for case in (*cases, *everywhere)})) as started:
        for call in calls:
            started.run_ahead(request.module.RULES[call["rule"]], call["modes"])
        yield started
