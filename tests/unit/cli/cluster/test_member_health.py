"""The answers of the members and the list of members show which members do not take part in the cluster."""

import pytest

from balancer.cli.cluster.member_health import BEHIND_MAX, local_only, problems, unasked
from balancer.client.errors import NotReachedError
from balancer.client.members import ServerStatus
from balancer.cluster.store.responses import Member, PeerState, ResponseHeader, StatusResponse

MEMBERS = tuple(Member(number, f"n{number}", (), (f"http://10.0.0.{number}:2379",)) for number in (1, 2, 3))


def says(number: int, *, leader: int = 1, applied: int = 9000, url: str = "") -> ServerStatus:
    status = StatusResponse(ResponseHeader(5, number), leader=leader, raftIndex=applied, raftAppliedIndex=applied)
    return ServerStatus(url or f"http://10.0.0.{number}:2379", status, None)


def silent(number: int) -> ServerStatus:
    return ServerStatus(f"http://10.0.0.{number}:2379", None, NotReachedError("Connection refused"))


def test_healthy_members_have_no_problems() -> None:
    assert problems([says(1), says(2), says(3)], MEMBERS) == []
    assert problems([says(1), says(2), says(3, applied=9000 - BEHIND_MAX)], MEMBERS) == []


@pytest.mark.parametrize(("number", "behind"), [(1, 3), (3, 0)], ids=["the leader", "a former leader"])
def test_only_the_unconfirmed_entries_of_the_present_leader_count(number: int, behind: int) -> None:
    long_log = StatusResponse(ResponseHeader(5, number), leader=1, raftIndex=19_000, raftAppliedIndex=9000)
    others = [says(other) for other in (1, 2, 3) if other != number]
    assert len(problems([*others, ServerStatus(f"http://10.0.0.{number}:2379", long_log, None)], MEMBERS)) == behind


@pytest.mark.parametrize(
    ("third", "words"),
    [
        (says(3, leader=0), "n3 (3) knows no leader"),
        (says(3, applied=1), "n3 (3) is far behind: it lacks 8999 entries"),
        (silent(3), "n3 (3) was not reached: Connection refused"),
        (says(1, url="http://10.0.0.3:2379"), "n3 (3) was not reached: another member answers"),
    ],
)
def test_a_member_that_does_not_take_part_is_named(third: ServerStatus, words: str) -> None:
    (problem,) = problems([says(1), says(2), third], MEMBERS)
    assert words in problem


def test_a_member_whose_disk_hangs_is_named() -> None:
    hung = StatusResponse(ResponseHeader(5, 3), leader=1, raftAppliedIndex=9000, errors=("DISK HANGS: for 9 s",))
    assert problems([says(1), says(2), ServerStatus("", hung, None)], MEMBERS) == ["n3 (3) cannot write: for 9 s"]


def test_members_without_a_client_address_are_judged_by_the_survey_of_another() -> None:
    members = [MEMBERS[0], *(Member(number, f"n{number}") for number in (2, 3, 4))]
    peers = [PeerState(2, 9000), PeerState(3, 1), PeerState(4, problem="it was not reached")]
    assert problems([says(1)], members, peers) == [
        "n3 (3) is far behind: it lacks 8999 entries",
        "n4 (4) does not take part: it was not reached",
    ]


def test_a_removed_member_is_named_whether_it_runs_or_not() -> None:
    for third, words in ((says(3, leader=0), "it was removed"), (silent(3), "it may have been removed")):
        (problem,) = problems([says(1), says(2), third], MEMBERS[:2])
        assert problem.startswith("http://10.0.0.3:2379")
        assert words in problem


def test_a_member_that_never_started_is_a_problem_but_a_loopback_only_api_is_not() -> None:
    assert problems([says(1)], [MEMBERS[0], Member(2, "n2")]) == []
    assert local_only([says(1)], [MEMBERS[0], Member(2, "n2")]) == [Member(2, "n2")]
    assert problems([says(1)], [MEMBERS[0], Member(2)]) == ["2 was added, but has not started yet"]


def test_only_members_that_have_not_answered_are_asked_at_their_own_addresses() -> None:
    assert unasked([says(1, url="http://localhost:2379"), silent(2)], MEMBERS) == ["http://10.0.0.3:2379"]
