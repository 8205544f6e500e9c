"""Transactions: comparisons, branches and nesting. A refused transaction changes nothing."""

import pytest

from balancer.cluster.store import state_machine, transactions
from balancer.cluster.store.checks import check_txn
from balancer.cluster.store.errors import Code
from balancer.cluster.store.requests import (
    Compare,
    CompareResult,
    CompareTarget,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    is_read_only,
)
from balancer.cluster.store.transactions import is_serializable
from tests.unit.cluster.store.machine import Machine, copy_of, op_delete, op_put, op_range, op_txn, refusal

DUPLICATE = (Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
NOT_FOUND = (Code.INVALID_ARGUMENT, "etcdserver: key not found")
NO_LEASE = (Code.NOT_FOUND, "etcdserver: requested lease not found")
TOO_MANY_KEYS = (Code.INVALID_ARGUMENT, "coordination: compares and ranges of the transaction have too many keys")
TOO_MANY = (Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
EMPTY_KEY = (Code.INVALID_ARGUMENT, "etcdserver: key is not provided")

EQUAL, GREATER, LESS, NOT_EQUAL = (
    CompareResult.EQUAL,
    CompareResult.GREATER,
    CompareResult.LESS,
    CompareResult.NOT_EQUAL,
)


@pytest.fixture
def machine() -> Machine:
    """A machine with the keys a and b.

    Key a has version 2, was created at revision 3 and changed at 4, and has the value "m" and lease 7. Key b was
    created at revision 5 with the value "n".
    """
    machine = Machine()
    machine.grant(7)
    machine.put(b"x")  # revision 2
    machine.put(b"a", b"l", 7)  # 3
    machine.put(b"a", b"m", 7)  # 4
    machine.put(b"b", b"n")  # 5
    return machine


def holds(machine: Machine, **compare: object) -> bool:
    return machine.txn(compare=(Compare(**compare),)).succeeded  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("target", "field", "below", "same", "above"),
    [
        (CompareTarget.VERSION, "version", 1, 2, 3),
        (CompareTarget.CREATE, "create_revision", 2, 3, 4),
        (CompareTarget.MOD, "mod_revision", 3, 4, 5),
        (CompareTarget.VALUE, "value", b"l", b"m", b"ma"),
        (CompareTarget.LEASE, "lease", 6, 7, 8),
    ],
)
def test_each_target_can_be_compared_with_each_operator(
    machine: Machine, target: CompareTarget, field: str, below: object, same: object, above: object
) -> None:
    held = {
        (result, name)
        for result in CompareResult
        for name, value in (("below", below), ("same", same), ("above", above))
        if holds(machine, key=b"a", target=target, result=result, **{field: value})
    }
    assert held == {
        (EQUAL, "same"),
        (GREATER, "below"),  # the key's value is greater than the given one
        (LESS, "above"),
        (NOT_EQUAL, "below"),
        (NOT_EQUAL, "above"),
    }


def test_a_missing_key_is_compared_as_zero(machine: Machine) -> None:
    for target in (CompareTarget.VERSION, CompareTarget.CREATE, CompareTarget.MOD, CompareTarget.LEASE):
        assert holds(machine, key=b"none", target=target)
        assert not holds(machine, key=b"none", target=target, result=GREATER)


@pytest.mark.parametrize("result", CompareResult)
def test_a_comparison_with_the_value_of_a_missing_key_is_always_false(machine: Machine, result: CompareResult) -> None:
    assert not holds(machine, key=b"none", target=CompareTarget.VALUE, result=result, value=b"x")
    assert not holds(machine, key=b"none", target=CompareTarget.VALUE, result=result)
    assert not holds(machine, key=b"n", range_end=b"o", target=CompareTarget.VALUE, result=result)


def test_a_comparison_of_a_range_must_be_true_for_each_key(machine: Machine) -> None:
    assert holds(machine, key=b"a", range_end=b"c", target=CompareTarget.CREATE, result=GREATER, create_revision=2)
    assert not holds(machine, key=b"a", range_end=b"c", target=CompareTarget.CREATE, result=GREATER, create_revision=3)
    assert holds(machine, key=b"a", range_end=b"\0", target=CompareTarget.CREATE, result=GREATER, create_revision=1)


def test_a_field_that_a_comparison_omits_counts_as_0_or_empty(machine: Machine) -> None:
    assert not holds(machine, key=b"a", target=CompareTarget.MOD)
    machine.put(b"e", b"")
    assert holds(machine, key=b"e", target=CompareTarget.VALUE)


def test_the_other_branch_is_carried_out_if_one_comparison_is_false(machine: Machine) -> None:
    there = Compare(key=b"a", target=CompareTarget.VERSION, result=GREATER)
    gone = Compare(key=b"none", target=CompareTarget.VERSION, result=GREATER)
    for compare, expected in (((), True), ((there,), True), ((there, gone), False)):
        answer = machine.txn(op_put(b"t", b"then"), compare=compare, failure=(op_put(b"t", b"else"),))
        assert answer.succeeded == expected
        assert machine.get(b"t").value == (b"then" if expected else b"else")


def test_operations_see_the_changes_of_earlier_operations(machine: Machine) -> None:
    answer = machine.txn(
        op_range(b"c"), op_put(b"c", b"1"), op_range(b"c"), op_delete(b"a", b"b\0", prev_kv=True), op_range(b"a", b"d")
    )
    first, _, second, deleted, last = answer.responses
    assert first.response_range.kvs == ()
    assert [kv.value for kv in second.response_range.kvs] == [b"1"]
    assert [kv.key for kv in deleted.response_delete_range.prev_kvs] == [b"a", b"b"]
    assert [kv.key for kv in last.response_range.kvs] == [b"c"]


def test_each_answer_in_a_transaction_has_the_revision_after_its_operation(machine: Machine) -> None:
    answer = machine.txn(op_range(b"a"), op_delete(b"none"), op_put(b"c"), op_range(b"a"), op_delete(b"none"), op_txn())
    revisions = [
        (part.response_range or part.response_delete_range or part.response_put or part.response_txn).header.revision
        for part in answer.responses
    ]
    assert revisions == [5, 5, 6, 6, 6, 0], "a nested transaction's header is empty, as in etcd"
    assert answer.header.revision == 6


def test_a_read_of_an_old_revision_does_not_see_changes_of_its_transaction(machine: Machine) -> None:
    answer = machine.txn(op_put(b"a", b"new"), op_range(b"a", revision=5))
    assert answer.responses[1].response_range.kvs[0].value == b"m"


def test_nested_comparisons_use_the_state_before_the_whole_transaction(machine: Machine) -> None:
    missing = Compare(key=b"new", target=CompareTarget.VERSION)
    answer = machine.txn(
        op_put(b"new"), op_txn(op_put(b"y", b"then"), compare=(missing,), failure=(op_put(b"y", b"else"),))
    )
    assert answer.responses[1].response_txn.succeeded
    assert machine.get(b"y").value == b"then"


def test_a_nested_transaction_carries_out_only_one_of_its_branches(machine: Machine) -> None:
    never = Compare(key=b"a", target=CompareTarget.VERSION, version=99)
    answer = machine.txn(
        failure=(op_txn(op_put(b"p")), op_txn(op_put(b"q"), compare=(never,), failure=(op_txn(op_put(b"r")),))),
        compare=(never,),
    )
    assert [part.response_txn.succeeded for part in answer.responses] == [True, False]
    assert machine.get(b"p") is not None
    assert machine.get(b"q") is None
    assert machine.get(b"r") is not None


def unchanged(machine: Machine) -> tuple[object, ...]:
    return machine.range(), machine.state.size, machine.state.leases.keys(7)


@pytest.mark.parametrize(
    ("ops", "refused"),
    [
        ((op_put(b"c", lease=8),), NO_LEASE),
        ((op_put(b"c", ignore_value=True),), NOT_FOUND),
        ((op_put(b"c", ignore_lease=True),), NOT_FOUND),
        ((op_put(b"c", lease=8, ignore_value=True),), NOT_FOUND),
        (
            (op_range(b"a", revision=99),),
            (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
        ),
        ((op_range(b"a", revision=2),), (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")),
        ((op_range(b"a", revision=-1),), (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")),
        ((op_txn(op_put(b"c", lease=8)),), NO_LEASE),
        ((op_delete(b"a", b"\0"), op_put(b"b", b"", ignore_lease=True)), NOT_FOUND),
    ],
    ids=str,
)
def test_a_transaction_with_an_invalid_operation_changes_nothing(
    machine: Machine, ops: tuple[RequestOp, ...], refused: tuple[Code, str]
) -> None:
    machine.compact(3)
    before = unchanged(machine)
    with refusal(*refused):
        machine.txn(op_put(b"first"), *ops)
    assert unchanged(machine) == before


def test_the_compacted_revision_itself_can_be_read_in_a_transaction(machine: Machine) -> None:
    machine.compact(3)
    machine.txn(op_range(b"a", revision=3))


def test_a_transaction_cannot_read_its_own_new_revision(machine: Machine) -> None:
    with refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"):
        machine.txn(op_put(b"a"), op_range(b"a", revision=6))


def test_an_invalid_operation_in_the_unused_branch_has_no_effect(machine: Machine) -> None:
    assert machine.txn(op_put(b"c"), failure=(op_put(b"d", lease=8),)).succeeded


# ---- puts


def test_the_flags_ignore_value_and_ignore_lease_keep_the_old_value_and_lease(machine: Machine) -> None:
    machine.grant(9)
    machine.put(b"a", lease=9, ignore_value=True)
    assert (machine.get(b"a").value, machine.get(b"a").lease) == (b"m", 9)
    machine.put(b"a", b"new", ignore_lease=True)
    assert (machine.get(b"a").value, machine.get(b"a").lease) == (b"new", 9)


@pytest.mark.parametrize(
    ("request_", "refused"),
    [
        (PutRequest(), EMPTY_KEY),
        (PutRequest(b"none", ignore_value=True), NOT_FOUND),
        (PutRequest(b"none", ignore_lease=True), NOT_FOUND),
        (PutRequest(b"none", lease=8, ignore_value=True), NO_LEASE),
        (PutRequest(b"a", b"v", ignore_value=True), (Code.INVALID_ARGUMENT, "etcdserver: value is provided")),
        (PutRequest(b"a", lease=7, ignore_lease=True), (Code.INVALID_ARGUMENT, "etcdserver: lease is provided")),
        (PutRequest(b"a", lease=8), NO_LEASE),
    ],
)
def test_invalid_puts_are_refused(machine: Machine, request_: PutRequest, refused: tuple[Code, str]) -> None:
    before = unchanged(machine)
    with refusal(*refused):
        machine.do(request_)
    assert unchanged(machine) == before


# ---- what is refused without a look at the state


@pytest.mark.parametrize(
    "ops",
    [
        (op_put(b"a"), op_put(b"a")),
        (op_put(b"a"), op_delete(b"a")),
        (op_delete(b"a", b"c"), op_put(b"b")),
        (op_put(b"a"), op_txn(op_put(b"a"))),
        (op_txn(op_put(b"a")), op_txn(failure=(op_put(b"a"),))),
        (op_txn(op_put(b"a")), op_delete(b"a")),
        (op_txn(op_delete(b"a")), op_put(b"a")),
        (op_txn(op_delete(b"a")), op_txn(op_put(b"a"))),
        (op_txn(failure=(op_delete(b"a", b"b"),)), op_put(b"a")),
        (op_txn(op_txn(op_put(b"a"), op_put(b"a"))),),
    ],
    ids=str,
)
def test_a_transaction_that_puts_a_key_twice_or_puts_and_deletes_it_is_refused(
    machine: Machine, ops: tuple[RequestOp, ...]
) -> None:
    with refusal(*DUPLICATE):
        machine.txn(*ops)
    with refusal(*DUPLICATE):
        machine.txn(failure=ops)


@pytest.mark.parametrize(
    "ops",
    [
        (op_txn(op_put(b"a"), failure=(op_put(b"a"),)),),
        (op_delete(b"a"), op_delete(b"a", b"c")),
        (op_delete(b"a", b"b"), op_put(b"b")),
        (op_txn(op_put(b"a")), op_txn(op_delete(b"a"))),
        (op_delete(b"a", b"\0"), op_put(b"b")),
        (op_range(b"a"), op_put(b"a"), op_range(b"a")),
    ],
    ids=str,
)
def test_overlapping_operations_that_etcd_accepts_are_accepted(machine: Machine, ops: tuple[RequestOp, ...]) -> None:
    machine.txn(*ops)


@pytest.mark.parametrize(
    ("request_", "refused"),
    [
        (TxnRequest(success=(RequestOp(),)), NOT_FOUND),
        (TxnRequest(compare=(Compare(),)), EMPTY_KEY),
        (TxnRequest(success=(op_put(b""),)), EMPTY_KEY),
        (TxnRequest(failure=(op_delete(b""),)), EMPTY_KEY),
        (TxnRequest(failure=(op_range(b""),)), EMPTY_KEY),
        (TxnRequest(success=(op_txn(op_put(b"")),)), EMPTY_KEY),
    ],
)
def test_invalid_operations_are_refused(machine: Machine, request_: TxnRequest, refused: tuple[Code, str]) -> None:
    with refusal(*refused):
        machine.do(request_)


def puts(count: int) -> tuple[RequestOp, ...]:
    return tuple(op_put(b"%d" % number) for number in range(count))


def test_a_list_has_at_most_128_operations(machine: Machine) -> None:
    machine.txn(*puts(128), failure=puts(128))
    for request in (
        TxnRequest(success=puts(129)),
        TxnRequest(failure=puts(129)),
        TxnRequest(compare=(Compare(key=b"a"),) * 129),
    ):
        with refusal(*TOO_MANY):
            machine.do(request)


def test_operations_of_nested_transactions_count_towards_the_limit() -> None:
    check_txn(TxnRequest(success=(op_txn(*puts(127)),)))
    with refusal(*TOO_MANY):
        check_txn(TxnRequest(success=(op_txn(*puts(128)),)))
    with refusal(*TOO_MANY):
        check_txn(TxnRequest(success=(op_txn(*puts(118)),), failure=puts(11)))


def nested(depth: int) -> TxnRequest:
    request = TxnRequest()
    for _ in range(depth):
        request = TxnRequest(success=(RequestOp(request_txn=request),))
    return request


def test_transactions_can_be_nested_at_most_128_deep(machine: Machine) -> None:
    assert machine.do(nested(128)).succeeded
    with refusal(*TOO_MANY):
        machine.do(nested(129))


def test_checking_many_overlapping_deletions_takes_few_steps() -> None:
    """Nested lists can have many operations. Comparing each put with each deletion would take minutes."""
    deletions = [op_delete(b"%06d" % (2 * number), b"%06d" % (2 * number + 1)) for number in range(60 * 60)]
    lists = [op_txn(*deletions[at : at + 60]) for at in range(0, len(deletions), 60)]
    check_txn(TxnRequest(success=(*lists, op_txn(*(op_put(b"%06d" % (2 * n + 1)) for n in range(60))))))


# ---- reading


def test_a_transaction_without_writes_is_read_only() -> None:
    assert is_read_only(TxnRequest(success=(op_range(b"a"),)))
    assert is_read_only(TxnRequest())
    assert not is_read_only(TxnRequest(failure=(op_put(b"a"),)))
    assert not is_read_only(TxnRequest(success=(op_txn(op_range(b"a")),)))


def test_a_transaction_is_serializable_if_it_has_reads_and_all_are_serializable() -> None:
    serializable = op_range(b"a", serializable=True)
    assert is_serializable(TxnRequest(success=(serializable,)))
    assert is_serializable(TxnRequest(success=(serializable,), failure=(serializable,)))
    assert not is_serializable(TxnRequest(success=(serializable, op_range(b"b"))))
    assert not is_serializable(TxnRequest(success=(serializable,), failure=(op_range(b"b"),)))
    assert not is_serializable(TxnRequest((Compare(key=b"a"),))), "it only compares"


def test_a_read_only_transaction_needs_no_entry_in_the_log(machine: Machine) -> None:
    request = TxnRequest((Compare(key=b"a", target=CompareTarget.VERSION, version=2),), (op_range(b"a"),))
    before = machine.state.hash()
    answer = machine.state.read_txn(request)
    assert (answer.succeeded, answer.header.revision) == (True, 5)
    assert answer.responses[0].response_range == machine.state.range(RangeRequest(b"a"))
    assert machine.state.hash() == before


# ---- how many keys a transaction may visit

ALL_EXIST = Compare(key=b"k", range_end=b"l", target=CompareTarget.CREATE, result=GREATER)
NONE_EXIST = Compare(key=b"k", range_end=b"l", target=CompareTarget.CREATE)
ALL = op_range(b"k", b"l")


@pytest.fixture
def ten_keys(monkeypatch: pytest.MonkeyPatch) -> Machine:
    """A machine with ten keys, and ten deleted ones. A transaction may visit 30 keys."""
    monkeypatch.setattr(transactions, "KEYS_MAX", 30)
    machine = Machine()
    for number in range(20):
        machine.put(b"k%02d" % number)
    machine.delete(b"k1", b"k2")
    return machine


def test_no_transaction_blocks_a_member_for_long() -> None:
    """The transaction has 3,072 comparisons in 32 nested ones. With 10,000 keys, each member needed half a minute."""
    machine = Machine()
    for number in range(100):
        machine.put(b"k%03d" % number)
    with refusal(*TOO_MANY_KEYS):
        machine.txn(*[op_txn(compare=(ALL_EXIST,) * 96)] * 32)


@pytest.mark.parametrize(
    ("compare", "operations"),
    [
        ((ALL_EXIST,) * 3, ()),
        ((), (ALL,) * 3),
        ((ALL_EXIST,), (op_txn(ALL, compare=(ALL_EXIST,)),)),
        ((ALL_EXIST,) * 2, (op_range(b"k", b"l", limit=1, sort_order=1),)),
        ((ALL_EXIST,), (op_range(b"k", b"l", revision=21, count_only=True),)),  # also reads deleted keys
        ((ALL_EXIST,), (op_range(b"k", b"l", revision=1, count_only=True),)),
        ((), (op_put(b"k"), op_put(b"kk"), op_range(b"k", b"l"), op_txn(op_range(b"k", b"l")), *[op_range(b"x")] * 6)),
    ],
)
def test_a_transaction_is_refused_if_its_parts_together_read_too_many_keys(
    ten_keys: Machine, compare: tuple[Compare, ...], operations: tuple[RequestOp, ...]
) -> None:
    ten_keys.txn(*operations, compare=compare)
    before = ten_keys.state.revision
    with refusal(*TOO_MANY_KEYS):
        ten_keys.txn(op_put(b"new"), *operations, op_range(b"x"), compare=compare)
    assert ten_keys.state.revision == before


def test_a_transaction_that_only_reads_has_the_same_limit(ten_keys: Machine) -> None:
    ten_keys.state.read_txn(TxnRequest(success=(ALL,) * 3))
    with refusal(*TOO_MANY_KEYS):
        ten_keys.state.read_txn(TxnRequest(success=(ALL,) * 4))


def test_a_comparison_stops_at_the_first_key_that_fails(ten_keys: Machine) -> None:
    answer = ten_keys.txn(*[op_txn(compare=(NONE_EXIST,))] * 30)
    assert not any(part.response_txn.succeeded for part in answer.responses)


def test_only_the_keys_that_an_operation_visits_count_toward_the_key_limit(ten_keys: Machine) -> None:
    for request, times in ((op_range(b"k", b"l", limit=2), 10), (op_range(b"k", b"l", count_only=True), 30)):
        ten_keys.txn(*[request] * times)
        with refusal(*TOO_MANY_KEYS):
            ten_keys.txn(*[request] * (times + 1))


def test_a_restored_member_counts_the_same_number_of_keys_toward_the_limit(
    ten_keys: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The number of deleted keys in old revisions is a part of the state, also during a compaction."""
    monkeypatch.setattr(state_machine, "SWEEP_AT_COMPACTION", 3)
    monkeypatch.setattr(state_machine, "SWEEP_PER_ENTRY", 1)
    found = []
    for number in range(30):
        ten_keys.put(b"other")
        if number in (2, 5):
            ten_keys.compact(ten_keys.state.revision - 2)
        states = ten_keys.state, copy_of(ten_keys.state)
        mine, restored = (state.space.breadth(b"k", b"l", past=True) for state in states)
        assert mine == restored
        found.append(mine)
    assert (found[0], found[-1]) == (20, 10)
