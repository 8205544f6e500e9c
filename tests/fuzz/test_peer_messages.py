"""Fuzzes a member with Paxos: with a few inputs by default, and with many in CI and on request."""

import pytest

from balancer.cluster.paxos import learner
from tests.fuzz.findings import FindingError
from tests.fuzz.peer_messages import CAMPAIGN
from tests.support.running.tiers import others_in_full, scaled

SEED = 20261226


def test_a_few_series_of_wrong_messages_cause_no_fault() -> None:
    assert len(CAMPAIGN.run(SEED, 200)) == 6  # in each of the three roles, some members stop and some go on


@pytest.mark.ci
@pytest.mark.parametrize("count", others_in_full([400, 2_000]))
def test_a_short_run_of_wrong_messages_causes_no_fault(count: int) -> None:
    CAMPAIGN.run(SEED + 1, count)


@pytest.mark.full(small="test_a_short_run_of_wrong_messages_causes_no_fault")
@pytest.mark.timeout(0)
def test_a_long_run_of_wrong_messages_causes_no_fault() -> None:
    CAMPAIGN.run(SEED + 2, scaled(6_000), jobs=2)


def test_a_planted_fault_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The learner expects a value in each slot that a message reports as chosen."""
    monkeypatch.setattr(learner, "learn", lambda state, chosen, ballot: chosen and state.accepted[chosen])
    with pytest.raises(FindingError, match="KeyError"):
        CAMPAIGN.run(SEED, 200)
