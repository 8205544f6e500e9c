"""Clients see no more errors than behind nginx, with every strategy. `judge` states the exceptions."""

import sys
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.integration.conditions.cells import AT_ONCE, WORKERS, Cell, Outcome, Side, all_cells, run_cells
from tests.integration.conditions.judge import problem
from tests.integration.conditions.table import CONDITIONS, STRATEGIES
from tests.support.running.tiers import sampled

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
    pytest.mark.real_part("nginx"),
]


def short_form() -> list[Cell]:
    """Two cells for each condition: one without and one with several workers and simultaneous requests.

    The strategies take turns, so that each strategy meets all kinds of conditions.
    """
    strategies = list(STRATEGIES)
    cells = []
    for number, condition in enumerate(CONDITIONS):
        cells.append(Cell(1, condition, strategies[number % len(strategies)], 1))
        cells.append(Cell(3, condition, strategies[(number + 3) % len(strategies)], 10))
    return cells


def cases() -> list[Any]:
    """The cells of the short form. Most cells with several workers run only in CI."""
    default = [cell for cell in short_form() if cell.workers > 1][::4]
    return [pytest.param(cell, id=str(cell), marks=() if cell in default else pytest.mark.ci) for cell in short_form()]


@pytest.fixture(scope="module")
def outcomes(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Mapping[Cell, Outcome]:
    """The results of all cells in this run. One daemon serves all cells with the same number of workers, because a
    start takes as long as several cells.
    """
    tested = {item.callspec.params.get("cell") for item in request.session.items if hasattr(item, "callspec")}
    cells = [cell for cell in short_form() if cell in tested]
    groups = run_cells(cells, tmp_path_factory.mktemp("conditions"))
    return {outcome.cell: outcome for group in groups for outcome in group}


@pytest.mark.parametrize("cell", cases())
def test_clients_see_no_more_errors_than_behind_nginx(cell: Cell, outcomes: Mapping[Cell, Outcome]) -> None:
    assert problem(outcomes[cell]) == ""


@pytest.mark.full(small="test_clients_see_no_more_errors_than_behind_nginx")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("condition", CONDITIONS)
def test_no_strategy_gives_more_errors_than_nginx(condition: str, tmp_path: Path) -> None:
    workers, at_once = sampled(reversed(WORKERS), 2), sampled(reversed(AT_ONCE), 2)
    groups = run_cells(all_cells([condition], workers=workers, at_once=at_once), tmp_path)
    assert [problem(outcome) for group in groups for outcome in group if problem(outcome)] == []


# ---- the judge


def outcome(condition: str, ours: int, nginx: int, at_once: int = 1, served: int = 1) -> Outcome:
    """A result with these numbers of errors here and behind nginx."""
    sides = [Side(Counter({"503": errors, "200": 300 - errors}), {"a": served}) for errors in (ours, nginx)]
    return Outcome(Cell(1, condition, "random", at_once), *sides)


@pytest.mark.parametrize(
    "breach",
    [
        outcome("one_503", 1, 0, at_once=10),
        outcome("two_503", 2, 1),
        outcome("two_503", 11, 4, at_once=10),
        outcome("one_503_post", 101, 100),
        outcome("one_closes_post", 7, 1),
        outcome("two_close", 3, 1),
        outcome("one_500_page", 20, 7),
        outcome("full", 1, 250),
        outcome("returns", 0, 0, served=0),
    ],
    ids=lambda breach: str(breach.cell),
)
def test_the_check_reports_a_result_with_too_many_errors(breach: Outcome) -> None:
    assert str(breach.cell) in problem(breach)


@pytest.mark.parametrize(
    "right",
    [
        outcome("one_503", 0, 0, at_once=10),
        outcome("two_503", 1, 0),
        outcome("two_503", 10, 4, at_once=10),
        outcome("one_503_post", 100, 100),
        outcome("one_closes_post", 6, 1),
        outcome("two_close", 2, 1),
        outcome("one_500_page", 10, 7),
    ],
    ids=lambda right: str(right.cell),
)
def test_a_few_extra_errors_are_allowed_as_random_noise(right: Outcome) -> None:
    assert problem(right) == ""
