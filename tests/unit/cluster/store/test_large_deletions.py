"""Deletions of many keys: clients see one revision at once, and the member removes the versions later."""

import asyncio

import msgspec
import pytest

from balancer.cluster.api.json.json import Encoder
from balancer.cluster.api.json.long_answers import encode_long
from balancer.cluster.store import deleted_versions, key_space, large_deletions, watches
from balancer.cluster.store.deleted_versions import DeletedVersions
from balancer.cluster.store.errors import Code
from balancer.cluster.store.key_run import KeyRun
from balancer.cluster.store.key_space import VERSION_COST
from balancer.cluster.store.large_changes import LargeChanges
from balancer.cluster.store.locks import Claim, ClaimState
from balancer.cluster.store.requests import WatchCreateRequest, WatchFilter
from balancer.cluster.store.responses import DeleteRangeResponse, KeyValue, WatchPart
from balancer.cluster.store.waiters import Waiters
from tests.unit.cluster.store.machine import Machine, copy_of, op_delete, op_put, refusal
from tests.unit.cluster.store.watching import Watched, told

KEYS = [b"k%02d" % number for number in range(20)]


@pytest.fixture(autouse=True)
def _large_from_ten_keys_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_deletions, "LARGE", 9)
    monkeypatch.setattr(key_space, "STEP", 4)


def filled(machine: Machine, *, lease: int = 0) -> None:
    for key in KEYS:
        machine.put(key, b"value", lease)


def finished(machine: Machine) -> int:
    """Do all remaining work, and return the number of steps."""
    steps = 0
    while machine.state.space.work:
        machine.state.space.work.proceed()
        steps += 1
    return steps


@pytest.mark.parametrize(("keys", "large"), [(9, False), (10, True)])
def test_a_deletion_of_many_keys_is_finished_in_later_steps(keys: int, large: bool) -> None:
    machine = Machine()
    filled(machine)
    revision = machine.state.revision
    answer = machine.delete(KEYS[0], KEYS[keys])
    assert (answer.deleted, answer.header.revision) == (keys, revision + 1)
    assert machine.keys() == KEYS[keys:]
    assert bool(machine.state.space.work) == large
    assert (finished(machine) > keys // 4) == large
    assert machine.keys() == KEYS[keys:]
    assert machine.keys(revision=revision) == KEYS


def test_a_large_deletion_in_a_transaction_keeps_the_order_of_the_changes() -> None:
    machine = Machine()
    filled(machine)
    machine.txn(op_put(b"k05", b"new"), op_put(b"a"), op_delete(b"a", b"\0"), op_put(b"z"))  # etcd sees no overlap
    changes = machine.state.space.log.at(machine.state.revision)
    assert isinstance(changes, LargeChanges)
    expected = [(b"k05", 2), (b"a", 1), (b"a", 0), *((key, 0) for key in KEYS), (b"z", 1)]
    assert [(kv.key, kv.version) for kv in changes] == expected
    assert machine.keys() == [b"z"]


def test_a_transaction_with_many_ranges_defers_the_deletion_of_some_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(large_deletions, "LARGE_AFTER_MANY", 2)
    machine = Machine()
    filled(machine)
    machine.txn(*(op_delete(KEYS[start], KEYS[end]) for start, end in ((0, 9), (9, 12), (12, 15), (15, 17))))
    changes = machine.state.space.log.at(machine.state.revision)
    assert isinstance(changes, LargeChanges)
    assert [len(part) for part in changes.parts if isinstance(part, KeyRun)] == [3]
    assert [kv.key for kv in changes] == KEYS[:17]
    assert machine.keys() == KEYS[17:]


def test_a_key_can_be_put_again_while_a_large_deletion_is_unfinished() -> None:
    machine = Machine()
    filled(machine)
    machine.delete(b"k", b"l")
    kv = machine.put(KEYS[3], b"new", prev_kv=True)
    assert kv.prev_kv is None
    finished(machine)
    found = machine.get(KEYS[3])
    assert found is not None
    assert (found.value, found.version, found.create_revision) == (b"new", 1, machine.state.revision)


def test_a_lease_with_many_keys_ends_in_one_revision() -> None:
    """There are other keys between the keys of the lease, and some keys of the lease were deleted before."""
    machine = Watched()
    machine.grant(7)
    for key in reversed(KEYS):
        machine.put(key, lease=7)
        machine.put(key + b" other")
    machine.delete(KEYS[0], KEYS[2])
    machine.watch()
    revision = machine.revoke(7).header.revision
    assert machine.keys() == [key + b" other" for key in KEYS[2:]]
    assert machine.range(limit=1).kvs[0].key == b"k02 other"
    assert machine.range(count_only=True).count == 18
    assert told(machine.events()) == [("delete", key, revision) for key in KEYS[2:]]
    finished(machine)
    assert machine.keys() == [key + b" other" for key in KEYS[2:]]


def test_keys_of_a_large_deletion_are_detached_from_their_leases_at_once() -> None:
    machine = Machine()
    for lease, first in ((1, 0), (2, 15)):  # a large lease and a small one
        machine.grant(lease)
        for key in KEYS[first : first + 15]:
            machine.put(key, lease=lease)
    machine.delete(KEYS[2], KEYS[17])
    assert machine.state.leases.keys(1) == KEYS[:2]
    assert machine.state.leases.keys(2) == KEYS[17:]
    machine.revoke(2)
    assert machine.keys() == KEYS[:2]


def test_a_compaction_frees_quota_before_the_work_of_a_large_deletion_is_done() -> None:
    """Whether there is room for a put must not depend on the progress of a member."""
    machine = Machine(quota=20 * (VERSION_COST + 8) + 300)
    filled(machine)
    machine.delete(b"k", b"l")
    with refusal(Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"):
        machine.put(b"a")
    machine.compact(machine.state.revision)
    room = machine.state.quota - 20 * (VERSION_COST + 3) - VERSION_COST - 1  # in addition to the deletions themselves
    assert room > 20 * 5, "a value that needs the room of the deleted values as well"
    machine.put(b"a", bytes(room))
    with refusal(Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"):
        machine.put(b"b")
    size = machine.state.size
    finished(machine)
    assert machine.state.size == size


def test_a_snapshot_contains_an_unfinished_deletion() -> None:
    machine = Machine()
    filled(machine)
    machine.delete(b"k", b"l")
    restored = copy_of(machine.state)
    assert isinstance(restored.space.log.at(restored.revision), LargeChanges)
    assert not restored.space.work
    assert restored.hash() == machine.state.hash()


@pytest.mark.parametrize("compacted", [False, True])
def test_a_snapshot_restores_a_large_deletion_that_is_mixed_with_other_changes(compacted: bool) -> None:
    """Otherwise, the member would free all versions at once if the revision is compacted after a restart."""
    machine = Machine()
    filled(machine)
    machine.txn(op_put(b"k05", b"new"), op_delete(b"k", b"\0"), op_put(b"k07", b"again"), op_put(b"z"))
    if compacted:
        machine.compact(machine.state.revision)
    changes = machine.state.space.log.at(machine.state.revision)
    restored = copy_of(machine.state)
    again = restored.space.log.at(restored.revision)
    assert isinstance(again, LargeChanges)
    assert [len(part) for part in again.parts if isinstance(part, KeyRun)] == [14]
    assert tuple(again) == tuple(changes)
    machine.state = restored
    assert machine.keys() == [b"k07", b"z"]
    machine.put(b"z")
    machine.compact(machine.state.revision)
    finished(machine)
    assert machine.state.size == 2 * VERSION_COST + len(b"k07againz")


@pytest.mark.parametrize("steps", [0, 3, 100])
def test_later_changes_do_not_affect_the_deleted_versions_in_an_answer(
    steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deleted_versions, "AT_ONCE", 9)
    machine = Machine()
    filled(machine)
    expected = machine.range().kvs
    answer = machine.delete(b"k", b"l", prev_kv=True)
    assert isinstance(answer.prev_kvs, DeletedVersions)
    for _ in range(steps):
        machine.state.space.work.proceed()
    machine.put(KEYS[4], b"new")
    machine.put(b"other")
    machine.compact(machine.state.revision)
    for _ in range(steps):
        machine.state.space.work.proceed()
    text = asyncio.run(encode_long(answer))
    whole = msgspec.structs.replace(answer, prev_kvs=expected)
    assert b"".join(text) == Encoder(DeleteRangeResponse).encode(whole)
    assert tuple(answer.prev_kvs) == expected


def test_reading_an_old_revision_does_not_search_each_deletion_for_each_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """With 100 large deletions in the log, a read of 100,000 keys took 4 s."""
    machine = Machine()
    for _ in range(3):
        filled(machine)
        machine.delete(b"k", b"l")
    machine.put(KEYS[0])
    machine.delete(KEYS[0])
    monkeypatch.delattr(large_deletions.LargeDeletions, "last_change")
    assert machine.keys(revision=machine.state.revision - 3) == KEYS
    assert machine.keys(revision=machine.state.revision - 2) == []
    assert machine.keys(revision=machine.state.revision - 1) == KEYS[:1]


# ---- watches, and clients that wait for a lock


@pytest.mark.parametrize("fragment", [True, False])
def test_a_watch_gets_a_large_deletion_in_parts(fragment: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watches, "PART_MAX", 8)
    machine = Watched()
    filled(machine)
    machine.watch(fragment=fragment)
    few = machine.watch(KEYS[3], KEYS[5])
    machine.delete(b"k", b"l")
    machine.put(b"a")
    taken = machine.taken()
    assert [len(answer.events) for answer in taken if answer.watch_id == few] == [2]
    parts = [answer for answer in taken if answer.watch_id != few]
    assert [(len(answer.events), answer.header.revision) for answer in parts] == [(8, 22), (8, 22), (4, 22), (1, 23)]
    assert [answer.fragment for answer in parts] == [fragment, fragment, False, False]
    assert [isinstance(answer, WatchPart) for answer in parts] == [not fragment, not fragment, False, False]
    events = [event for answer in parts for event in answer.events]
    assert told(events) == [*(("delete", key, 22) for key in KEYS), ("put", b"a", 23)]


def test_nothing_comes_between_the_fragments_of_a_large_deletion(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watches, "PART_MAX", 8)
    monkeypatch.setattr(watches, "FRAGMENT_SIZE", 300)
    machine = Watched()
    filled(machine)
    numbers = [machine.watch(fragment=True) for _ in range(2)]
    machine.delete(b"k", b"l")
    taken = machine.taken()
    assert [(answer.watch_id, answer.fragment) for answer in taken] in [
        [(number, more) for number in order for more in (True, True, True, True, False)]
        for order in (numbers, numbers[::-1])
    ]
    assert [event.kv.key for answer in taken for event in answer.events] == KEYS * 2


def test_large_changes_return_the_same_slices_as_a_list() -> None:
    runs = [KeyRun([[b"b", b"d"], [b"f"]], 3), KeyRun([[b"a", b"c", b"e"]], 3)]
    changes = LargeChanges(7, (KeyValue(key=b"a", version=1), runs[0], KeyValue(key=b"c", version=1), runs[1]))
    assert len(changes) == len(list(changes))
    for start, end in ((b"a", None), (b"b", b"e")):
        expected = [kv for kv in changes if start <= kv.key and (end is None or kv.key < end)]
        assert changes.count(start, end) == len(expected)
        for first in range(len(expected) + 1):
            for limit in range(1, 9):
                assert changes.within(start, end, first, limit) == expected[first : first + limit]


def test_a_part_of_a_large_deletion_has_at_most_256_changes() -> None:
    machine = Watched()
    for first in range(0, 600, 128):
        machine.txn(*(op_put(b"k%03d" % number) for number in range(first, min(first + 128, 600))))
    machine.watch()
    machine.delete(b"k", b"l")
    assert [len(answer.events) for answer in machine.taken()] == [256, 256, 88]


@pytest.mark.parametrize("ended_by", ["client", "compaction"])
def test_no_other_message_comes_between_the_parts_of_a_message(ended_by: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watches, "PART_MAX", 8)
    machine = Watched()
    filled(machine)
    everything = machine.watch()
    machine.watch(b"a", b"")
    machine.delete(b"k", b"l")
    first = machine.stream.take()
    assert isinstance(first, WatchPart)
    machine.put(b"a")
    machine.stream.create(WatchCreateRequest(b"b"))
    second = machine.stream.take()
    assert isinstance(second, WatchPart)
    assert (first.watch_id, second.watch_id) == (everything, everything)
    if ended_by == "client":
        machine.stream.cancel(everything)
    else:
        machine.compact(machine.state.revision)
    end, *others = machine.taken()
    assert (end.watch_id, end.canceled, end.events) == (everything, True, ())
    assert end.compact_revision == (0 if ended_by == "client" else 23)
    assert sorted((answer.created, told(list(answer.events))) for answer in others) == [
        (False, [("put", b"a", 23)]),
        (True, []),
    ]


def test_a_partly_sent_message_is_completed_even_if_its_revision_is_compacted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watches, "PART_MAX", 8)
    machine = Watched()
    filled(machine)
    machine.watch()
    deleted = machine.delete(b"k", b"l").header.revision
    first = machine.stream.take()
    assert first is not None
    machine.put(b"a")
    machine.compact(deleted)
    assert told([*first.events, *machine.events()]) == [*(("delete", key, 22) for key in KEYS), ("put", b"a", 23)]


def test_many_small_watches_get_the_events_of_a_large_deletion_one_after_the_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watches, "PUBLISHED_MAX", 5)
    machine = Watched()
    filled(machine)
    numbers = [machine.watch(first, first + b"\0", prev_kv=True) for first in KEYS]
    machine.delete(b"k", b"l")
    assert sum(bool(watcher.queue) for watcher in machine.stream.watchers()) == 5
    answers = machine.taken()
    assert sorted((answer.watch_id, *told(list(answer.events))) for answer in answers) == [
        (number, ("delete", key, 22)) for number, key in zip(numbers, KEYS, strict=True)
    ]
    machine.put(KEYS[19])
    assert told(machine.events()) == [("put", KEYS[19], 23)]


@pytest.mark.parametrize("filters", [WatchFilter.NOPUT, WatchFilter.NODELETE])
def test_the_last_part_is_marked_even_if_a_filter_drops_the_other_parts(
    filters: WatchFilter, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "PART_MAX", 10)
    machine = Watched()
    filled(machine)
    machine.watch(filters=(filters,))
    machine.txn(op_delete(b"k", b"l"), op_put(b"a"))
    answers = machine.taken()
    parts = [isinstance(answer, WatchPart) for answer in answers]
    assert parts == ([True, False] if filters is WatchFilter.NOPUT else [False])
    assert sum(len(answer.events) for answer in answers) == (20 if filters is WatchFilter.NOPUT else 1)


@pytest.mark.parametrize("large", [9, 1000])
def test_a_watch_goes_on_with_the_next_part_when_the_state_is_replaced(
    large: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "PART_MAX", 8)
    machine = Watched()
    filled(machine)
    machine.watch()
    machine.delete(b"k", b"l")
    first = machine.stream.take()
    assert first is not None
    monkeypatch.setattr(large_deletions, "LARGE", large)
    machine.hub.restored(copy_of(machine.state).space)
    assert told([*first.events, *machine.events()]) == [("delete", key, 22) for key in KEYS]


def test_a_large_deletion_ends_the_wait_for_a_lock() -> None:
    machine = Machine()
    filled(machine)
    first, second = (machine.put(key).header.revision for key in (b"lock/1", b"lock/2"))
    waiters = Waiters()
    claims = [Claim(b"lock/", b"lock/2", second), Claim(b"other/", b"other/1", 0)]
    assert waiters.wait(machine.state.space, claims[0]) is ClaimState.WAITING
    machine.delete(b"k", b"lock/2")
    changes = machine.state.space.log.at(machine.state.revision)
    assert isinstance(changes, LargeChanges)
    assert first < second
    (verdict,) = waiters.applied(machine.state.space, changes)
    assert (verdict.claim, verdict.state) == (claims[0], ClaimState.HELD)


@pytest.mark.parametrize("own", [KEYS[2], KEYS[9], KEYS[17], KEYS[18]])
def test_a_large_deletion_removes_a_key_put_in_its_transaction_only_if_in_range(own: bytes) -> None:
    """Only nested transactions may put and delete one key, so this test changes the key space directly."""
    machine = Machine()
    filled(machine)
    space = machine.state.space
    space.put(own, b"new", 0)
    count, gone = space.delete_range(KEYS[2], KEYS[18], previous=True)
    assert (count, [kv.key for kv in gone]) == (16, KEYS[2:18])
    space.commit()
    finished(machine)
    assert machine.keys() == [*KEYS[:2], *KEYS[18:]]
    assert copy_of(machine.state).hash() == machine.state.hash()


def test_a_large_deletion_does_not_read_versions_that_no_client_asked_for() -> None:
    machine = Machine()
    filled(machine)
    assert machine.state.space.delete_range(KEYS[0], KEYS[15]) == (15, ())


@pytest.mark.parametrize(
    ("order", "large"), [(KEYS[:10], True), (KEYS[:9], False), ([*KEYS[:8], KEYS[9], KEYS[8], KEYS[10]], False)]
)
def test_a_snapshot_restores_a_deletion_as_large_only_if_it_has_many_ascending_keys(
    order: list[bytes], large: bool
) -> None:
    machine = Machine()
    filled(machine)
    machine.txn(op_put(b"first"), *map(op_delete, order))
    copy = copy_of(machine.state)
    assert isinstance(copy.space.log.at(copy.revision), LargeChanges) == large
    assert copy.hash() == machine.state.hash()
