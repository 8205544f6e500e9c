"""A member regards itself as removed only if this is proven. The answer of a member that lags behind is no proof."""

import asyncio
from collections.abc import Iterator
from itertools import chain, repeat

import msgspec
import pytest

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.engine.status import Role, Status
from balancer.cluster.member import removal
from balancer.cluster.member.autopilot_rules import DEAD_AFTER
from balancer.cluster.member.bootstrap_rules import Origin, encode_members
from balancer.cluster.member.removal import proves_removal, until_removed
from balancer.cluster.peers.connection import End, Ending, PeerError
from balancer.cluster.peers.frames import Answer, Ask, Member
from tests.support.running.virtual_loop import loop_time, run_virtually, run_without_stalls

CLUSTER = 5
MEMBERS = tuple(Member(id, f"n{id}", f"10.0.0.{id}:7001", bytes([id]) * 16) for id in (1, 2, 3))
FOUNDER = Origin("n3", bytes([3]) * 16, CLUSTER, 3, MEMBERS, begun=True)


def joined(at: int) -> Origin:
    return msgspec.structs.replace(FOUNDER, joined=True, joined_at=at)


def status(*voters: int, leader: int = 0, applied: int = 10) -> Status:
    """Return a status of member n3."""
    context = encode_members([member for member in MEMBERS if member.node_id in voters])
    return Status(3, Role.FOLLOWER, 1, 0, leader, 20, applied, applied, Membership(voters, (), context), 0, ())


def says(*members: int, applied: int = 11) -> Answer:
    """Return the answer of n1 if it knows these members."""
    told = tuple(member for member in MEMBERS if member.node_id in members)
    return Answer("n1", bytes([1]) * 16, CLUSTER, True, told, applied=applied)


def test_a_later_membership_without_a_member_proves_that_it_was_removed() -> None:
    assert proves_removal(says(1, 2), CLUSTER, status(1, 2, 3))


@pytest.mark.parametrize(
    ("answer", "own"),
    [
        pytest.param(says(1, 2, 3), status(1, 2, 3), id="it is a member"),
        pytest.param(says(1, 2, applied=10), status(1, 2, 3), id="who answers has not applied its addition"),
        pytest.param(says(1, 2, applied=0), status(1, 2, 3, applied=0), id="who answers does not say up to where"),
        pytest.param(says(applied=50), status(1, 2, 3), id="who answers knows no members"),
        pytest.param(msgspec.structs.replace(says(1, 2), cluster_id=6), status(1, 2, 3), id="another cluster"),
        pytest.param(msgspec.structs.replace(says(1, 2), begun=False), status(1, 2, 3), id="not begun"),
        pytest.param(says(1, 2), status(1, 2), id="it has not applied its own addition"),
    ],
)
def test_an_inconclusive_answer_does_not_prove_a_removal(answer: Answer, own: Status) -> None:
    assert not proves_removal(answer, CLUSTER, own)


def removed(
    monkeypatch: pytest.MonkeyPatch, seen: Iterator[Status], answer: Answer | None, origin: Origin = FOUNDER
) -> tuple[bool, list[str]]:
    """Return whether the member notices its removal, and which members it asked."""
    monkeypatch.setattr(removal, "LOOK", 0.0)
    asked: list[str] = []

    async def ask(address: str, _: Ask) -> Answer:
        asked.append(address)
        if answer is None or address != MEMBERS[0].address:
            raise PeerError(Ending(End.LOST, "nobody there"))
        return answer

    async def bounded() -> bool:
        try:
            async with asyncio.timeout(0.2):
                await until_removed(origin, lambda: next(seen), ask)
        except TimeoutError:
            return False
        return True

    return run_without_stalls(bounded()), asked


def test_one_member_that_knows_of_the_removal_is_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    found, asked = removed(monkeypatch, repeat(status(1, 2, 3)), says(1, 2))
    assert found
    assert asked == [member.address for member in MEMBERS[:2]]


def test_a_member_with_a_leader_does_not_ask_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    assert removed(monkeypatch, repeat(status(1, 2, 3, leader=1)), says(1, 2)) == (False, [])


def test_a_member_does_not_assume_its_removal_if_no_peer_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not removed(monkeypatch, repeat(status(1, 2, 3)), None)[0]


def test_a_member_counts_as_removed_only_if_it_was_in_the_membership_before(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not removed(monkeypatch, repeat(status(1, 2)), says(1, 2), joined(0))[0]
    seen = chain([status(1, 2, 3, leader=1)], repeat(status(1, 2, applied=11)))
    assert removed(monkeypatch, seen, None, joined(0)) == (True, [])


@pytest.mark.parametrize("origin", [FOUNDER, joined(9)], ids=["founder", "joined"])
def test_a_member_notices_a_removal_that_it_applied_during_its_start(
    monkeypatch: pytest.MonkeyPatch, origin: Origin
) -> None:
    assert removed(monkeypatch, repeat(status(1, 2)), None, origin) == (True, [])


def test_a_removed_member_stays_until_the_last_voter_knows_of_the_removal(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not removed(monkeypatch, repeat(status(1, leader=1)), says(1, 3))[0]
    assert removed(monkeypatch, repeat(status(1, leader=1)), says(1))[0]


def test_a_new_member_without_the_log_notices_its_removal(monkeypatch: pytest.MonkeyPatch) -> None:
    assert removed(monkeypatch, repeat(status(applied=0)), says(1, 2, applied=11), joined(10))[0]
    assert not removed(monkeypatch, repeat(status(1, 2, applied=5)), says(1, 2, applied=9), joined(10))[0]


PRESENT = [status(1, 2, 3, leader=1, applied=20)] * 15
LEADERLESS = [status(1, 2, 3, applied=20)] * 600


@pytest.mark.parametrize(
    ("seen", "was_away"),
    [
        pytest.param(PRESENT, False, id="removed while it runs"),
        pytest.param(PRESENT[:2], True, id="just started"),
        pytest.param(PRESENT + LEADERLESS, True, id="cut off"),
        pytest.param(PRESENT + LEADERLESS + [status(1, 2, 3, leader=1)] * 15, True, id="back while its eviction waits"),
        pytest.param(PRESENT + LEADERLESS + PRESENT, False, id="back in time"),
    ],
)
def test_a_removed_member_knows_whether_it_was_away(
    monkeypatch: pytest.MonkeyPatch, seen: list[Status], was_away: bool
) -> None:
    monkeypatch.setattr(removal, "monotonic", loop_time)
    statuses = chain(seen, repeat(status(1, 2, applied=21)))

    async def ask(_address: str, _: Ask) -> Answer:
        raise PeerError(Ending(End.LOST, "nobody there"))

    away = run_virtually(until_removed(FOUNDER, lambda: next(statuses), ask))
    assert (away >= DEAD_AFTER / 2) == was_away
