"""After a restore, old revisions, sessions, watches and tokens cannot be confused with new ones."""

import pytest

from balancer.cluster.store import large_deletions
from balancer.cluster.store.command import RegisterSession
from balancer.cluster.store.key_space import cost
from balancer.cluster.store.new_beginning import (
    JUMP_LEAST,
    JUMP_MOST,
    JUMP_PER_SECOND,
    begin_new_cluster,
    jump_after,
    jump_to_clock,
)
from balancer.cluster.store.refusals import COMPACTED, UNKNOWN_SESSION
from balancer.cluster.store.requests import PutRequest, WatchCreateRequest
from balancer.cluster.store.sessions import CLIENTS_FROM
from balancer.cluster.store.watches import WatchHub
from tests.unit.cluster.store.machine import Machine, copy_of, refusal

JUMP = JUMP_LEAST + 5


def used() -> Machine:
    """A machine with old and deleted versions, a lease with a key, and sessions."""
    machine = Machine()
    session = machine.do(RegisterSession(client=True)).session
    machine.do(PutRequest(b"numbered", b"1"), session=session, seq=1)
    machine.grant(9, ttl=30)
    machine.put(b"leased", b"x", lease=9)
    for number in range(5):
        machine.put(b"often", b"%d" % number)
    machine.put(b"gone")
    machine.compact(4)
    machine.delete(b"gone")
    return machine


def restored(machine: Machine, jump: int = JUMP) -> Machine:
    after = Machine()
    after.term = 2
    after.state = copy_of(machine.state)
    begin_new_cluster(after.state, jump)
    return after


def test_a_restore_keeps_the_keys_and_continues_with_much_higher_revisions() -> None:
    before = used()
    after = restored(before)
    assert after.range().kvs == before.range().kvs
    assert after.state.revision == before.state.revision + JUMP
    new = after.put(b"new").header.revision
    assert new == before.state.revision + JUMP + 1
    assert after.get(b"new").create_revision == new
    assert after.get(b"often").version == before.get(b"often").version


def test_revisions_before_a_restore_are_compacted() -> None:
    before = used()
    after = restored(before)
    for revision in (1, before.state.revision, before.state.revision + 100, after.state.revision - 1):
        with refusal(COMPACTED.code, COMPACTED.message):
            after.range(revision=revision)
    assert after.range(revision=after.state.revision).kvs == before.range().kvs


@pytest.mark.parametrize("seen", [2, 50, 1_000_000])
def test_a_watch_from_before_a_restore_ends_and_reports_where_to_continue(seen: int) -> None:
    """The old cluster may have reached the revision `seen` after the backup."""
    after = restored(used())
    stream = WatchHub(after.state.space).open()
    stream.create(WatchCreateRequest(b"often", start_revision=seen))
    stream.create(WatchCreateRequest(b"often", start_revision=after.state.revision + 1))
    responses = [stream.take() for _ in range(3)]
    assert [response.canceled for response in responses if response] == [False, False, True]
    assert responses[2].compact_revision == after.state.revision


def test_leases_keep_their_keys_after_a_restore() -> None:
    after = restored(used())
    assert list(after.state.leases) == [(9, 30)]
    after.revoke(9)
    assert after.get(b"leased") is None


def test_a_change_repeated_after_a_restore_is_refused() -> None:
    after = restored(used())
    old = CLIENTS_FROM + 1
    with refusal(UNKNOWN_SESSION.code, UNKNOWN_SESSION.message):
        after.do(PutRequest(b"numbered", b"1"), session=old, seq=1)
    assert after.get(b"numbered").version == 1


def test_sessions_after_a_restore_reuse_no_number_of_the_old_cluster() -> None:
    before = used()
    after = restored(before)
    later = {before.do(RegisterSession(client=client)).session for client in (True, False) for _ in range(50)}
    for client in (True, False):
        assert after.do(RegisterSession(client=client)).session not in later


def test_members_restored_from_the_same_backup_keep_the_same_state() -> None:
    before = used()
    one, other = restored(before), restored(before)
    assert one.state.hash() == other.state.hash()
    other.state = copy_of(other.state)
    for machine in (one, other):
        for number in range(5):
            machine.put(b"often", b"later %d" % number)
        machine.delete(b"leased")
        machine.compact(machine.state.revision - 1)
        machine.compact(machine.state.revision)
    assert one.state.hash() == other.state.hash()
    assert one.state.size == copy_of(one.state).size


def test_a_compaction_after_the_first_change_frees_the_replaced_versions() -> None:
    """If one deletion empties a full store, there may never be a later revision to which the store can be compacted."""
    after = restored(used())
    after.delete(b"\0", b"\0")
    after.compact(after.state.revision)
    deletions = after.state.space.log.at(after.state.revision)
    assert after.state.space.size == sum(map(cost, deletions))
    assert copy_of(after.state).size == after.state.size


def test_a_lease_with_many_keys_lists_each_key_once_after_a_restore(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_deletions, "LARGE", 2)
    before = Machine()
    before.grant(9)
    for key in (b"a", b"b", b"c"):
        before.put(key, lease=9)
    assert restored(before).state.leases.keys(9) == [b"a", b"b", b"c"]


def test_a_restored_cluster_can_be_restored_again() -> None:
    after = restored(restored(used()))
    assert after.state.revision == used().state.revision + 2 * JUMP
    assert after.keys() == used().keys()


def test_a_cluster_without_keys_can_be_restored() -> None:
    after = restored(Machine())
    assert after.state.applied_term >= 1
    assert after.put(b"a").header.revision == JUMP + 2


def test_the_revision_increase_of_a_restore_grows_with_the_age_of_the_backup() -> None:
    assert jump_after(0) == jump_after(-5) == JUMP_LEAST
    assert jump_after(3600) - jump_after(3500) == 100 * JUMP_PER_SECOND
    assert jump_after(1e12) == JUMP_MOST
    assert 1024 * JUMP_MOST == CLIENTS_FROM  # revisions stay below the numbers of sessions


def test_a_backup_of_an_empty_log_begins_with_the_first_term() -> None:
    assert restored(Machine()).state.applied_term == 1


def test_a_restore_begins_at_the_time_unless_a_clock_is_wrong() -> None:
    now = 1_800_000_000
    assert jump_to_clock(7, now - 60, now) == 22_216_320_000_000 - 7
    assert jump_to_clock(7, now, 60) is None
    assert jump_to_clock(22_216_320_000_000, now, now - 60) is None
