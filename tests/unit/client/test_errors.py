"""Errors pass between processes, and name a lock's holder."""

import pickle

from balancer.client import Code, Holder, KeyValue, errors


def test_errors_can_be_pickled() -> None:
    for error in (
        errors.CoordinationError(Code.UNKNOWN, "text"),
        errors.RefusedError(Code.NOT_FOUND, "text", doubtful=True),
        errors.ClosedError(),
        errors.OutcomeUnknownError("text", "failures"),
        errors.CompactedError(3),
        errors.RestoredError(7, 3),
        errors.LockLostError("text"),
        errors.NotAcquiredError("text", Holder(b"l/1", 2, "web1", 12)),
    ):
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def test_any_value_of_a_lock_gives_a_printable_holder() -> None:
    for value in (b"", b"node-1", b"[]", b'{"host": "\xff", "pid": 1}'):
        assert str(Holder.of(KeyValue(key=b"l/1", value=value))) == "another client (l/1)"
    assert str(Holder.of(KeyValue(key=b"l/1", value=b'{"host": "a\\u001b", "pid": 1}'))) == "process 1 on a? (l/1)"
