"""A disturbed measurement of changes meets no gate."""

from loadtest.daemon.changes import Result


def test_a_run_counts_only_at_its_rate_and_with_a_positive_cost() -> None:
    assert Result(costs=[2.0] * 4, changes=1195).is_valid()
    assert not Result(costs=[2.0] * 4, changes=130).is_valid()
    assert not Result(costs=[-12.9] * 4, changes=1200).is_valid()
