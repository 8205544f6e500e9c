"""The data model of etcd: revisions, versions, deletions and compaction."""

import pytest

from balancer.cluster.store import state_machine
from balancer.cluster.store.errors import Code
from balancer.cluster.store.key_space import KeySpace, cost
from balancer.cluster.store.leases import Leases
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.revision_log import RevisionLog
from tests.unit.cluster.store.machine import Machine, op_delete, op_put, op_txn, refusal


@pytest.fixture
def machine() -> Machine:
    return Machine()


@pytest.fixture
def _one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a compaction free only one revision with each further entry."""
    monkeypatch.setattr(state_machine, "SWEEP_AT_COMPACTION", 0)
    monkeypatch.setattr(state_machine, "SWEEP_PER_ENTRY", 1)


def recounted(space: KeySpace) -> int:
    """Calculate the size from the stored versions."""
    logged = space.log.between(space.log.first, space.log.last + 1)
    return sum(cost(kv) for changes in logged for kv in changes) + sum(map(cost, space.versions_before_log()))


def test_an_empty_store_is_at_revision_1(machine: Machine) -> None:
    assert machine.range().header.revision == 1


def test_each_change_adds_one_revision_and_its_answer_has_the_new_revision(machine: Machine) -> None:
    assert machine.put(b"a").header.revision == 2
    assert machine.put(b"b").header.revision == 3
    assert machine.delete(b"a").header.revision == 4


def test_a_transaction_of_many_changes_adds_one_revision(machine: Machine) -> None:
    machine.txn(op_put(b"a"), op_put(b"b"), op_put(b"c"))
    assert {kv.mod_revision for kv in machine.range().kvs} == {2}
    assert machine.state.revision == 2


def test_deleting_nothing_adds_no_revision(machine: Machine) -> None:
    answer = machine.delete(b"a", b"z")
    assert (answer.deleted, answer.header.revision) == (0, 1)
    machine.put(b"a")
    assert machine.txn(op_delete(b"x"), op_delete(b"y")).header.revision == 2


def test_the_create_revision_and_the_version_of_a_key_restart_after_its_deletion(machine: Machine) -> None:
    machine.put(b"a", b"1")
    machine.put(b"a", b"2")
    kv = machine.get(b"a")
    assert (kv.create_revision, kv.mod_revision, kv.version) == (2, 3, 2)
    machine.delete(b"a")
    assert machine.get(b"a") is None
    machine.put(b"a", b"3")
    kv = machine.get(b"a")
    assert (kv.create_revision, kv.mod_revision, kv.version) == (5, 5, 1)


def test_a_put_returns_the_previous_value_on_request(machine: Machine) -> None:
    assert machine.put(b"a", b"1", prev_kv=True).prev_kv is None
    assert machine.put(b"a", b"2", prev_kv=True).prev_kv.value == b"1"
    assert machine.put(b"a", b"3").prev_kv is None


def test_a_deletion_returns_the_number_of_keys_and_on_request_their_last_values(machine: Machine) -> None:
    for key in (b"a", b"b", b"c"):
        machine.put(key, key)
    assert machine.delete(b"a").deleted == 1
    answer = machine.delete(b"b", b"d", prev_kv=True)
    assert (answer.deleted, [kv.key for kv in answer.prev_kvs]) == (2, [b"b", b"c"])


def test_the_range_end_selects_one_key_or_a_range_or_all_later_keys(machine: Machine) -> None:
    for key in (b"a", b"a/1", b"a/2", b"a0", b"\xff"):
        machine.put(key)
    assert machine.keys(key=b"a", range_end=b"") == [b"a"]
    assert machine.keys(key=b"a/", range_end=b"a0") == [b"a/1", b"a/2"], "a prefix"
    assert machine.keys(key=b"a/2", range_end=b"\0") == [b"a/2", b"a0", b"\xff"], "from a key on"
    assert machine.keys(key=b"\0", range_end=b"\0") == [b"a", b"a/1", b"a/2", b"a0", b"\xff"], "everything"
    assert machine.keys(key=b"b", range_end=b"a") == [], "the wrong way round"
    assert machine.keys(key=b"a", range_end=b"a") == []


def test_a_range_can_be_counted_at_the_newest_revision_or_an_older_revision(machine: Machine) -> None:
    for key in (b"a", b"b", b"c"):
        machine.put(key)
    space = machine.state.space
    assert [space.count(b"a", b"z"), space.count(b"a", b"z", 3), space.count(b"a", b"z", 1)] == [3, 2, 0]


def test_a_read_of_an_old_revision_has_the_current_revision_in_its_header(machine: Machine) -> None:
    machine.put(b"a", b"1")
    machine.delete(b"a")
    machine.put(b"a", b"2")
    answer = machine.range(revision=2)
    assert ([kv.value for kv in answer.kvs], answer.header.revision) == ([b"1"], 4)
    for revision, count in ((1, 0), (2, 1), (3, 0), (4, 1)):
        assert len(machine.keys(revision=revision)) == count
        assert machine.range(revision=revision, count_only=True).count == count


def test_a_future_revision_is_refused(machine: Machine) -> None:
    machine.put(b"a")
    with refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"):
        machine.range(revision=3)


def test_only_revisions_below_the_compacted_revision_are_refused(machine: Machine) -> None:
    for value in (b"1", b"2", b"3"):
        machine.put(b"a", value)
    machine.compact(3)
    for revision in (1, 2):
        with refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"):
            machine.range(revision=revision)
    assert [kv.value for kv in machine.range(revision=3).kvs] == [b"2"]


def test_a_repeated_or_future_compaction_is_refused(machine: Machine) -> None:
    machine.put(b"a")
    machine.compact(2)
    for revision in (2, 1, 0, -1):
        with refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"):
            machine.compact(revision)
    with refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"):
        machine.compact(3)


@pytest.mark.parametrize(("changes", "first"), [(0, 2), (1, 3), (2, 4), (3, 5), (4, 5), (5, 6)])
def test_a_sweep_frees_a_limited_number_of_whole_revisions(machine: Machine, changes: int, first: int) -> None:
    """The progress is a part of the state, so it must be the same at all members."""
    machine.put(b"a")  # revision 2
    machine.put(b"a")  # 3
    machine.txn(op_put(b"a"), op_put(b"b"))  # 4
    for _ in range(4):
        machine.put(b"a")  # 5 to 8
    machine.state.space.compact(8)
    machine.state.space.sweep(changes)
    assert machine.state.space.log.first == first


def test_revision_0_can_be_compacted_once(machine: Machine) -> None:
    with refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"):
        machine.compact(-1)
    machine.compact(0)
    with refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"):
        machine.compact(0)


def test_a_compaction_adds_no_revision(machine: Machine) -> None:
    machine.put(b"a")
    assert machine.compact(2).header.revision == 2


def test_a_deletion_at_the_compacted_revision_is_still_in_the_history(machine: Machine) -> None:
    machine.put(b"a")
    machine.delete(b"a")
    machine.compact(3)
    assert [kv.mod_revision for kv in machine.state.space.log.at(3)] == [3]
    assert [kv.version for changes in machine.state.space.changes_of(b"a", 3, 3, 9)[0] for kv in changes] == [0]


def test_a_compaction_frees_overwritten_and_deleted_versions(machine: Machine) -> None:
    for value in (b"1", b"2", b"3"):
        machine.put(b"a", value)
    machine.put(b"gone")
    machine.delete(b"gone")
    machine.put(b"b")
    before = machine.state.space.size
    machine.compact(machine.state.revision)
    assert machine.state.space.size == recounted(machine.state.space) < before
    assert machine.keys() == [b"a", b"b"]
    assert len(machine.state.space.versions_before_log()) == 1  # the compacted revision itself has b


@pytest.mark.usefixtures("_one_by_one")
def test_a_compaction_hides_old_revisions_before_their_memory_is_freed(machine: Machine) -> None:
    for value in (b"1", b"2", b"3"):
        machine.put(b"a", value)
    machine.put(b"b")
    machine.put(b"a", b"4")
    machine.compact(5)
    assert not machine.state.space.swept
    while not machine.state.space.swept:
        with refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"):
            machine.range(revision=4)
        assert [kv.value for kv in machine.range(b"a", b"", revision=5).kvs] == [b"3"]
        machine.enter(b"")
        assert machine.state.space.size == recounted(machine.state.space)


@pytest.mark.usefixtures("_one_by_one")
def test_a_key_is_missing_between_its_deletion_and_its_next_put(machine: Machine) -> None:
    machine.put(b"a")  # revision 2
    machine.delete(b"a")  # 3
    for number in range(4):
        machine.put(b"b", b"%d" % number)  # 4 to 7
    machine.compact(5)
    while not machine.state.space.swept:
        machine.enter(b"")
    machine.put(b"a")
    assert machine.range(b"a", b"", revision=5).kvs == ()
    assert machine.keys(revision=6) == [b"b"]


def test_a_key_is_new_if_one_transaction_deletes_it_and_puts_it_again(machine: Machine) -> None:
    machine.put(b"b", b"old")
    machine.txn(op_delete(b"a", b"\0"), op_put(b"b", b"new"))  # etcd does not notice this overlap
    kv = machine.get(b"b")
    assert (kv.create_revision, kv.version, kv.value) == (3, 1, b"new")
    assert [kv.version for kv in machine.state.space.log.at(3)] == [0, 1]
    assert machine.range(b"b", b"", revision=2).kvs[0].value == b"old"


def test_a_key_does_not_exist_if_one_transaction_puts_it_and_then_deletes_it(machine: Machine) -> None:
    machine.txn(op_txn(op_put(b"a")), op_txn(op_delete(b"a")))
    assert machine.get(b"a") is None
    assert machine.state.revision == 2
    machine.put(b"b")
    assert machine.keys(revision=2) == []


@pytest.mark.parametrize(
    "base",
    [KeyValue(b"a", 2, 9, 0), KeyValue(b"there", 2, 3, 1), KeyValue(b"a", 10, 10, 1), KeyValue(b"a", 11, 11, 1)],
    ids=["a deletion", "a key that has one already", "the log's first revision", "a later one"],
)
def test_restoring_a_key_that_is_newer_than_the_start_of_the_log_is_refused(base: KeyValue) -> None:
    space = KeySpace(Leases())
    space.log = RevisionLog(10)
    space.restore_base(KeyValue(b"there", 9, 9, 1))
    with pytest.raises(ValueError, match="not a valid version"):
        space.restore_base(base)


def test_the_error_for_a_gap_among_restored_revisions_names_the_missing_revision() -> None:
    space = KeySpace(Leases())
    space.restore_revision((KeyValue(b"a", 2, 2, 1),))
    with pytest.raises(ValueError, match="revision 3 is missing"):
        space.restore_revision((KeyValue(b"a", 2, 4, 2),))


def test_a_selection_without_options_has_all_keys_of_the_newest_revision(machine: Machine) -> None:
    for key in (b"a", b"b", b"c"):
        machine.put(key)
    found, count = machine.state.space.select(b"a", b"z")
    assert ([kv.key for kv in found], count) == ([b"a", b"b", b"c"], 3)


@pytest.mark.parametrize("damaged", ["base", "deletion"])
def test_a_damaged_snapshot_is_refused_with_the_name_of_the_key(damaged: str) -> None:
    space = KeySpace(Leases())
    gone = KeyValue(b"key", mod_revision=space.log.last + 1)
    with pytest.raises(ValueError, match=f": 'key' at revision {gone.mod_revision}$"):
        space.restore_base(gone) if damaged == "base" else space.restore_revision((gone,))


def test_a_key_space_is_marked_as_changing_from_a_put_until_the_commit() -> None:
    space = KeySpace(Leases())
    states = [space.changing]
    space.put(b"a", b"", 0)
    states.append(space.changing)
    space.commit()
    assert [*states, space.changing] == [False, True, False]
