"""How many machines may fail, from the voters and their links."""

from itertools import combinations

import pytest

from balancer.cluster.store.responses import Member, PeerState
from balancer.cluster.tolerance import BEHIND_MAX, Tolerance, tolerance_of


def cluster(size: int, *, learners=(), cut=(), down=(), frozen=(), behind=(), old=(), automatic=False) -> Tolerance:
    numbers = range(1, size + 1)

    def state(number: int) -> PeerState:
        if number in (*down, *frozen):
            return PeerState(number, problem="it was not reached")
        links = tuple(other for other in numbers if other not in (number, *down) and {number, other} not in cut)
        applied = 1 if number in behind else 2 * BEHIND_MAX
        return PeerState(number, applied) if number in old else PeerState(number, applied, "", links, True)

    members = [Member(n, f"n{n}", isLearner=n in learners) for n in numbers]
    return tolerance_of(members, [*map(state, numbers)], automatic=automatic, spares=learners if automatic else ())


@pytest.mark.parametrize(
    ("size", "state", "failures", "is_low", "causes"),
    [
        (1, {}, 0, False, []),
        (2, {}, 0, False, []),
        (3, {}, 1, False, []),
        (5, {}, 2, False, []),
        (3, {"learners": [3]}, 0, True, ["n3 has no vote"]),
        (4, {"learners": [4]}, 1, False, ["n4 has no vote"]),
        (20, {"learners": range(6, 21), "automatic": True}, 2, False, []),
        (3, {"learners": [3], "automatic": True}, 0, True, ["n3 has no vote"]),
        (5, {"learners": [4, 5], "down": [5], "automatic": True}, 1, False, []),
        (3, {"cut": [{2, 3}]}, 0, True, ["n2 and n3 are not connected"]),
        (3, {"cut": [{2, 3}], "old": [3]}, 0, True, ["n2 and n3 are not connected"]),
        (3, {"cut": [{2, 3}], "frozen": [3]}, 0, True, ["n2 and n3 are not connected"]),
        (5, {"cut": [{2, 3}]}, 1, True, ["n2 and n3 are not connected"]),
        (5, {"down": [1]}, 1, True, ["n1 does not take part"]),
        (3, {"frozen": [1]}, 0, True, ["n1 does not take part"]),
        (3, {"behind": [1]}, 0, True, ["n1 does not take part"]),
        (3, {"old": [1]}, 1, False, []),
    ],
)
def test_the_number_and_its_causes(size, state, failures, is_low, causes) -> None:
    tolerance = cluster(size, **state)
    assert (tolerance.failures, tolerance.is_low, [*tolerance.causes()]) == (failures, is_low, causes)
    assert len([*tolerance.remedies()]) == len(causes)
    assert "may fail" in tolerance.summary()


def test_a_link_between_two_members_of_an_etcd_is_neither_a_promise_nor_a_problem() -> None:
    tolerance = cluster(3, old=[2, 3])
    assert (tolerance.is_known, tolerance.is_low) == (False, False)
    assert tolerance.summary() == "the failure tolerance is at most 1 (the links between n2, n3 were not reported)"


def test_after_the_promised_failures_a_connected_majority_remains() -> None:
    voters = range(1, 6)
    links = [*map(set, combinations(voters, 2))]
    for cut in (cut for count in range(5) for cut in combinations(links, count)):
        if failures := cluster(5, cut=cut).failures:
            for left in combinations(voters, 5 - failures):
                assert any(not any(link <= {*group} for link in cut) for group in combinations(left, 3))


def test_a_learner_hides_no_trouble_of_the_voters() -> None:
    assert not cluster(3, learners=[3]).is_low_among_voters
    assert not cluster(5, learners=[4, 5]).is_low_among_voters
    assert cluster(4, learners=[4], down=[2]).is_low_among_voters
    assert cluster(5, learners=[5], cut=[{1, 2}]).is_low_among_voters
