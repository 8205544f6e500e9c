"""If one parameter of a translated directive changes, the result or the notes change, and `check` accepts it."""

from pathlib import Path

import pytest

from tests.support.every_word.changes import ADAPTED, ignored
from tests.support.running.tiers import others_in_full, scaled


@pytest.mark.parametrize("product", ADAPTED)
@pytest.mark.parametrize("seed", others_in_full(range(3)))
def test_a_sample_of_changed_parameters_changes_the_import(tmp_path: Path, product: str, seed: int) -> None:
    assert list(ignored(product, seed, tmp_path, most=6)) == []


@pytest.mark.full(small="test_a_sample_of_changed_parameters_changes_the_import")
@pytest.mark.parametrize("product", ADAPTED)
@pytest.mark.parametrize("seed", range(scaled(3)))
def test_each_changed_parameter_changes_the_import(tmp_path: Path, product: str, seed: int) -> None:
    assert list(ignored(product, seed, tmp_path)) == []
