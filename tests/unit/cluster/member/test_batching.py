"""A busy leader sends its learners batches, but no client at a learner waits for one."""

import pytest

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.store import locks
from balancer.cluster.store.command import Request
from balancer.cluster.store.requests import DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest
from balancer.cluster.store.responses import PutResponse
from balancer.cluster.store.tree.acls import OPEN
from balancer.cluster.store.tree.commands import Create, Delete, OpenSession, Write2
from tests.unit.cluster.member.trio import LIMITS, Trio

pytestmark = pytest.mark.both_engines

LEADER, VOTERS, LEARNER, OTHER = 3, (3, 4, 5), 1, 2
HEARTBEAT = 0.1


def write(trio: Trio, count: int = 10) -> None:
    for number in range(count):
        trio.put(LEADER, "key", str(number))


def lag(trio: Trio, member: int) -> int:
    return trio[LEADER].machine.applied_index - trio[member].machine.applied_index


@pytest.fixture
def trio() -> Trio:
    """A cluster whose leader holds entries for both learners."""
    trio = Trio(VOTERS, (LEARNER, OTHER))
    trio.elect(LEADER)
    trio.pass_time(HEARTBEAT)
    write(trio)
    assert lag(trio, LEARNER)
    trio[LEADER].sent.clear()
    return trio


def test_a_stream_of_writes_costs_a_learner_one_batch_for_each_heartbeat(trio: Trio) -> None:
    for _ in range(3):
        write(trio)
        assert [lag(trio, voter) for voter in VOTERS] == [0, 0, 0]
        trio.pass_time(HEARTBEAT)
        assert len(trio.hashes()) == 1
    assert trio[LEADER].sent[LEARNER] == 3 * 2


def test_a_single_write_arrives_at_once(trio: Trio) -> None:
    trio.pass_time(5 * HEARTBEAT)
    write(trio, 1)
    assert len(trio.hashes()) == 1


def test_a_lost_batch_is_repaired(trio: Trio) -> None:
    trio.cut = {LEARNER}
    trio.pass_time(HEARTBEAT)
    trio.cut = set()
    write(trio)
    trio.pass_time(5 * HEARTBEAT)
    assert len(trio.hashes()) == 1


def test_reads_cost_a_learner_nothing_and_do_not_replace_its_heartbeats(trio: Trio) -> None:
    for _ in range(3 * trio.election_ticks):
        before = trio[LEADER].sent[LEARNER]
        assert trio.get(LEADER, "key") == trio.get(VOTERS[1], "key") == [[b"9"]]
        assert trio[LEADER].sent[LEARNER] == before
        trio.pass_time(HEARTBEAT)
    assert trio[LEARNER].leaders == [LEADER]


def test_writes_at_a_learner_do_not_wait(trio: Trio) -> None:
    for _ in range(20):
        assert [type(answer) for answer in trio.put(LEARNER, "own")] == [PutResponse]
    write(trio)
    assert lag(trio, LEARNER) == 10
    assert not trio[LEADER].sent[OTHER]


def test_a_read_at_a_learner_does_not_wait(trio: Trio) -> None:
    assert trio.get(LEARNER, "key") == [[b"9"]]
    assert not trio[LEADER].sent[OTHER]


@pytest.mark.parametrize("end", [DeleteRangeRequest(locks.owner_key(b"lock", 1)), LeaseRevokeRequest(1)])
def test_the_next_holder_of_a_lock_does_not_wait(trio: Trio, end: Request) -> None:
    for lease in (1, 2):
        trio.ask(LEADER, LeaseGrantRequest(60, lease))
        trio.ask(LEADER, locks.acquire(b"lock", lease))
    trio.ask(LEADER, end)
    assert len(trio.hashes()) == 1
    trio[LEADER].sent.clear()
    trio.ask(LEADER, LeaseRevokeRequest(2))
    assert not trio[LEADER].sent[LEARNER], "nobody waited for the last holder"


def test_the_next_holder_of_a_zookeeper_lock_does_not_wait(trio: Trio) -> None:
    trio.ask(LEADER, OpenSession(7, b"", 4_000, 5, 1))
    trio.ask(LEADER, Write2(7, 1, 0, (), (Create("/lock", b"", OPEN, 0),)))
    assert lag(trio, LEARNER)
    trio.ask(LEADER, Write2(7, 1, 0, (), (Delete("/lock", -1),)))
    assert len(trio.hashes()) == 1


def test_a_learner_gets_its_vote_in_a_stream_of_writes(trio: Trio) -> None:
    write(trio, LIMITS.promote_lag_max + 1)
    trio[LEADER].node.propose_membership(Membership((LEARNER, *VOTERS), (OTHER,)))
    trio.settle()
    trio.cut = {VOTERS[1]}
    for _ in range(20):
        assert trio.put(LEADER, "needs the new voter")


def test_voters_get_an_entry_before_learners(trio: Trio) -> None:
    trio.pass_time(5 * HEARTBEAT)
    trio[LEADER].sent.clear()
    write(trio, 1)
    assert list(trio[LEADER].sent) == [*VOTERS[1:], LEARNER, OTHER]
