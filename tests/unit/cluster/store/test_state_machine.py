"""Entries are applied in order, with the same result at all members, and within limits."""

import os
import subprocess
import sys
from collections.abc import Callable
from types import ModuleType

import pytest

from balancer.cluster.store import (
    checks,
    key_space,
    large_deletions,
    leases,
    sessions,
    sorted_keys,
    state_machine,
    transactions,
    users,
)
from balancer.cluster.store.command import Command, RegisterSession, encode
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.key_space import VERSION_COST
from balancer.cluster.store.requests import CompactionRequest, PutRequest
from balancer.cluster.store.snapshot import Reader, View
from balancer.cluster.store.state_machine import OutOfOrderError, StateMachine
from tests.unit.cluster.store.machine import Machine, op_delete, op_put, op_txn, refusal

NO_SPACE = (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")


def test_an_entry_with_a_wrong_index_is_refused() -> None:
    state = StateMachine()
    state.apply(1, 1, b"")
    before = state.hash()
    for index in (1, 3, 0):
        with pytest.raises(OutOfOrderError):
            state.apply(index, 1, encode(Command(0, 0, 0, PutRequest(b"a"))))
    assert state.hash() == before
    assert state.applied_index == 1


def test_an_entry_without_a_command_only_raises_the_applied_index() -> None:
    machine = Machine()
    applied = machine.enter(b"")
    assert (applied.result, applied.revision, applied.changes, applied.done) == (None, 1, (), False)
    assert machine.state.applied_index == 1


def test_a_command_that_cannot_be_read_is_refused_and_raises_the_applied_index() -> None:
    machine = Machine()
    result = machine.enter(b"\xc1nonsense").result
    assert isinstance(result, CoordinationError)
    assert (machine.state.applied_index, machine.state.revision) == (1, 1)


def test_apply_returns_the_command_and_whether_it_was_executed_now() -> None:
    machine = Machine()
    session = machine.do(RegisterSession()).session
    request = PutRequest(b"a")
    told = [machine.apply(request, session=session, seq=1) for _ in range(2)]
    told.append(machine.apply(PutRequest(b"a", lease=9)))
    assert [applied.done for applied in told] == [True, False, False]
    assert [applied.command.request for applied in told if applied.command] == [
        request,
        request,
        PutRequest(b"a", lease=9),
    ]


def test_apply_returns_the_changes_in_their_order() -> None:
    machine = Machine()
    machine.put(b"z")
    applied = machine.apply(PutRequest(b"a", b"1"))
    assert [(kv.key, kv.mod_revision) for kv in applied.changes] == [(b"a", 3)]
    assert applied.revision == 3


# ---- the limit for the size


def test_a_full_store_refuses_puts_and_grants_but_accepts_deletions() -> None:
    machine = Machine(quota=4 * VERSION_COST + 20)
    machine.grant(1)
    machine.put(b"a", b"0123456789")
    machine.put(b"b", lease=1)
    with refusal(*NO_SPACE):
        machine.put(b"c", b"x" * VERSION_COST)
    machine.put(b"c")
    for ask in (lambda: machine.put(b"d"), lambda: machine.txn(op_txn(op_put(b"d"))), lambda: machine.grant(2)):
        before = machine.state.size, machine.range()
        with refusal(*NO_SPACE):
            ask()
        assert (machine.state.size, machine.range()) == before
    machine.delete(b"a")
    machine.txn(op_delete(b"c"))
    machine.revoke(1)
    assert machine.keys() == []


@pytest.mark.parametrize("room", range(VERSION_COST - 1, VERSION_COST + 3))
def test_a_store_is_full_when_even_the_smallest_put_is_refused(room: int) -> None:
    machine = Machine(quota=VERSION_COST + 1 + room)
    machine.put(b"a")
    full = machine.state.full
    refused = isinstance(machine.apply(PutRequest(b"b")).result, CoordinationError)
    assert full == refused == (room <= VERSION_COST)


def test_a_store_is_full_until_a_refused_put_would_fit() -> None:
    """A store that fills with large values always has some room left for small ones."""
    machine = Machine(quota=10_000)
    machine.put(b"a", bytes(6_000))
    states = [machine.state.full]
    with refusal(*NO_SPACE):
        machine.put(b"b", bytes(6_000))
    machine.put(b"small")
    states.append(machine.state.full)
    machine.delete(b"a")
    machine.compact(machine.state.revision)
    assert [*states, machine.state.full] == [False, True, False]


def test_a_compaction_makes_room_in_a_full_store() -> None:
    machine = Machine(quota=10 * VERSION_COST)
    for _ in range(9):
        machine.put(b"a", b"1")
    with refusal(*NO_SPACE):
        machine.put(b"a", b"1")
    machine.compact(machine.state.revision)
    for _ in range(7):
        machine.put(b"a", b"1")


@pytest.mark.parametrize("overwritten", [True, False], ids=["overwritten", "deleted"])
def test_a_compaction_frees_versions_that_the_last_revision_replaced(overwritten: bool) -> None:
    """A full store may never get a later revision to which it can be compacted."""
    machine = Machine(quota=10_000)
    machine.put(b"a", bytes(9_000))
    if overwritten:
        machine.put(b"a")
    else:
        machine.delete(b"a")
    machine.do(CompactionRequest(machine.state.revision))
    machine.put(b"b", bytes(9_000))
    restored = Reader()
    for piece in View(machine.state).slices():
        restored.feed(piece)
    assert restored.finish().hash() == machine.state.hash()


@pytest.mark.parametrize("kept", ["ignore_value", "ignore_lease"])
def test_a_put_that_keeps_a_value_or_lease_checks_the_key_before_the_free_space(kept: str) -> None:
    """etcd also checks the free space last."""
    machine = Machine(quota=VERSION_COST)
    with refusal(Code.INVALID_ARGUMENT, "etcdserver: key not found"):
        machine.put(b"a", **{kept: True})


def test_only_the_executed_branch_of_a_transaction_needs_room() -> None:
    machine = Machine(quota=2 * VERSION_COST)
    machine.txn(op_put(b"a"), failure=(op_put(b"b", b"x" * 1000),))


def test_a_put_that_keeps_the_old_value_needs_room_too() -> None:
    machine = Machine(quota=4 * VERSION_COST)
    machine.put(b"a", b"x" * VERSION_COST)
    with refusal(*NO_SPACE):
        machine.put(b"a", ignore_value=True)


# ---- determinism

PROGRAM = """
from tests.unit.cluster.store.machine import *
from balancer.cluster.store.command import RegisterSession
machine = Machine()
machine.grant(5)
session = machine.do(RegisterSession()).session
for number in range(300):
    machine.do(PutRequest(b"%d" % (number * 7 % 90), b"v", 5 * (number % 2)), session=session, seq=number)
machine.delete(b"1", b"3")
machine.txn(op_put(b"x"), op_delete(b"4", b"5"), op_put(b"y", lease=5))
machine.revoke(5)
machine.compact(200)
print(machine.state.hash().hex(), [kv.key for kv in machine.state.space.log.at(machine.state.revision)])
"""


@pytest.mark.ci
def test_the_hash_does_not_depend_on_the_order_in_which_python_hashes() -> None:
    answers = {
        subprocess.run(
            [sys.executable, "-c", PROGRAM],
            env=os.environ | {"PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        ).stdout
        for seed in ("1", "2", "3")
    }
    assert len(answers) == 1


def test_members_of_different_versions_have_the_same_hash_of_the_same_entries() -> None:
    """This value must stay the same. Otherwise, members would refuse snapshots of another version."""
    machine = Machine()
    session = machine.do(RegisterSession()).session
    machine.grant(7, 30)
    machine.txn(op_put(b"a", b"1", 7), op_put(b"b", b"2"))
    machine.do(PutRequest(b"a", b"3", prev_kv=True), session=session, seq=1)
    machine.delete(b"b")
    assert machine.state.hash().hex() == "3f4bfa3f64e8955d666e71c5c0f3e6bc"


def test_limits_that_affect_the_result_of_entries_are_the_same_in_every_version() -> None:
    """During an upgrade, members of two versions apply the same entries, and must decide in the same way."""
    limits: dict[ModuleType, dict[str, int]] = {
        checks: {"OPERATIONS_MAX": 128},
        key_space: {"VERSION_COST": 256},
        large_deletions: {"LARGE": 1_000, "LARGE_AFTER_MANY": 100},
        leases: {"TTL_MAX": 9_000_000_000, "LEASE_COST": 256},
        sessions: {
            "SESSIONS_MAX": 1_000,
            "OWNED_MAX": 100,
            "CLIENTS_FROM": 4_611_686_018_427_387_904,
            "ANSWERS_MAX": 4_096,
            "ANSWER_COST": 256,
            "ANSWER_SIZE_MAX": 262_144,
            "SESSION_SIZE_MAX": 4_194_304,
            "SIZE_MAX": 67_108_864,
        },
        sorted_keys: {"CHUNK": 512},  # affects the number of keys that a transaction may count
        state_machine: {"QUOTA": 268_435_456, "SWEEP_AT_COMPACTION": 4_000, "SWEEP_PER_ENTRY": 16},
        transactions: {"KEYS_MAX": 256_000},
        users: {"NAME_MAX": 256, "SIZE_MAX": 2_097_152, "_COST": 128},
    }
    assert {module: {name: getattr(module, name) for name in names} for module, names in limits.items()} == limits


def test_every_part_of_the_state_is_in_the_hash() -> None:
    def after(*steps: Callable[[Machine], object]) -> bytes:
        machine = Machine()
        machine.do(RegisterSession())
        for step in steps:
            step(machine)
        return machine.state.hash()

    def in_session(seq: int, answered_below: int) -> Callable[[Machine], object]:
        return lambda machine: machine.do(PutRequest(b"a", b"1"), session=1, seq=seq, answered_below=answered_below)

    hashes = [
        after(),
        after(lambda machine: machine.put(b"a", b"1")),
        after(lambda machine: machine.put(b"b", b"1")),
        after(lambda machine: machine.put(b"a", b"2")),
        after(lambda machine: machine.grant(1, 60)),
        after(lambda machine: machine.grant(1, 61)),
        after(lambda machine: machine.grant(2, 60)),
        after(lambda machine: machine.compact(1)),
        after(lambda machine: machine.delete(b"a")),
        after(lambda machine: machine.do(RegisterSession())),
        after(in_session(1, 0)),
        after(in_session(2, 0)),
        after(in_session(2, 1)),
    ]
    assert len(set(hashes)) == len(hashes)
    term, quota = Machine(), Machine(quota=5)
    term.term = 2
    for machine in (term, quota):
        machine.do(RegisterSession())
    assert len({*hashes, term.state.hash(), quota.state.hash()}) == len(hashes) + 2


def test_the_order_of_changes_in_a_revision_is_in_the_hash() -> None:
    one, other = Machine(), Machine()
    one.txn(op_put(b"a"), op_put(b"b"))
    other.txn(op_put(b"b"), op_put(b"a"))
    assert one.range() == other.range()
    assert one.state.hash() != other.state.hash()


def test_each_lease_and_each_key_version_has_an_overhead_of_256_bytes_in_the_quota() -> None:
    """Members of all versions must find the store full at the same entry."""
    machine = Machine()
    empty = machine.state.size
    machine.grant(1)
    assert machine.state.size - empty == 256
    machine.put(b"key", b"value")
    assert machine.state.size - empty == 2 * 256 + len(b"keyvalue")
