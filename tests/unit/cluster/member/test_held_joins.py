"""A join to a busy lock shares its commit with the next release. It keeps its place, and never delays a turn."""

import pytest

from balancer.cluster.member.held_joins import BUSY_FOR, HELD_MAX
from balancer.cluster.store.locks import acquire, owner_key
from balancer.cluster.store.requests import DeleteRangeRequest, LeaseGrantRequest
from tests.unit.cluster.member.trio import Trio

pytestmark = pytest.mark.both_engines


@pytest.fixture
def trio() -> Trio:
    """A busy leader, and a queue with the leases 1 and 2."""
    trio = Trio()
    trio.elect(1)
    for lease in range(1, HELD_MAX + 4):
        trio.ask(1 + lease % 3, LeaseGrantRequest(TTL=60, ID=lease))
    join(trio, 1)
    join(trio, 2)
    trio.put(1, "other")
    return trio


def join(trio: Trio, lease: int, value: bytes = b'{"host": "a", "pid": 1}') -> list[object]:
    return trio.ask(1 + lease % 3, acquire(b"l", lease, value))


def release(lease: int) -> DeleteRangeRequest:
    return DeleteRangeRequest(owner_key(b"l", lease))


def queue(trio: Trio) -> list[int]:
    return [kv.lease for kv in sorted(trio[1].machine.space.each(b"l/", b"l0"), key=lambda kv: kv.create_revision)]


def test_a_handover_costs_one_sync_at_each_member_and_few_messages(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    syncs = []
    for member in trio.members.values():

        def write(ready, member=member, write=member.write) -> None:
            if ready.must_sync or ready.messages_after_sync:
                syncs.append(member.id)
            write(ready)

        monkeypatch.setattr(member, "write", write)
        member.sent.clear()
    for holder in range(1, 10):
        joined = join(trio, holder + 2)
        assert trio.ask(1 + holder % 3, release(holder))
        assert joined
    assert queue(trio) == [10, 11]
    assert [syncs.count(id) for id in (1, 2, 3)] == [9, 9, 9]
    assert trio[1].sent == {2: 2 * 9, 3: 2 * 9}  # the entries, and their commit
    assert trio[2].sent == trio[3].sent == {1: 9 + 6}  # the answer to the entries, and forwarded commands


def test_held_joins_keep_their_order_and_precede_the_next_command(trio: Trio) -> None:
    assert [join(trio, lease) for lease in (5, 3, 4)] == [[], [], []]
    assert trio.ask(1, release(4))[0].deleted == 1
    assert queue(trio) == [1, 2, 5, 3]


def test_a_join_waits_only_briefly_and_not_at_an_idle_leader(trio: Trio) -> None:
    heard = join(trio, 4)
    assert trio[1].replica.quiet_ticks(trio.now + BUSY_FOR, BUSY_FOR) == 0
    trio.pass_time(BUSY_FOR, tick=BUSY_FOR)
    assert heard
    assert join(trio, 5)


def test_the_held_joins_are_bounded(trio: Trio) -> None:
    heard = [join(trio, lease) for lease in range(3, HELD_MAX + 3)]
    assert not any(heard)
    assert join(trio, HELD_MAX + 3)
    assert all(heard)


@pytest.mark.parametrize(
    ("more", "is_held"), [(b'"shared": true', False), (b'"limit": 3', False), (b'"limit": 2', True)]
)
def test_a_join_that_may_find_room_is_not_held(trio: Trio, more: bytes, is_held: bool) -> None:
    assert bool(join(trio, 3, b'{"host": "a", "pid": 1, %b}' % more)) != is_held


def test_the_join_of_another_client_is_not_held(trio: Trio) -> None:
    """etcd's Mutex and its lock call leave their key behind if they give up before the answer."""
    assert join(trio, 3, b"")


def test_a_join_is_not_held_behind_releases_that_are_under_way(trio: Trio) -> None:
    for lease in 1, 2:
        trio[1].replica.submit(release(lease), trio.now, 5.0, [].append)
    assert join(trio, 3)


@pytest.mark.parametrize("lease", [3, 4, 5], ids=["old leader", "new leader", "follower"])
def test_a_held_join_survives_a_change_of_the_leader(trio: Trio, lease: int) -> None:
    heard = join(trio, lease)
    assert not heard
    trio[1].node.transfer_leadership(2)
    trio.settle()
    trio.pass_time(0.3)
    assert trio[2].replica.leads
    assert [answer.succeeded for answer in heard] == [True]
    assert queue(trio) == [1, 2, lease]
