"""The second rules lift three limits of the first, which stored entries still follow."""

import pytest
from msgspec.structs import astuple

from balancer.cluster.engine.log_entry import EntryKind
from balancer.cluster.store import state_machine
from balancer.cluster.store.command import Command, encode, kind_of
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import NO_SPACE
from balancer.cluster.store.tree import acls
from balancer.cluster.store.tree.commands import (
    Acl,
    Check,
    Delete,
    Error,
    OpenSession,
    OpenSession2,
    SetAcl,
    SetData,
    Write,
    Write2,
)
from tests.unit.cluster.store.machine import copy_of
from tests.unit.cluster.store.tree.test_tree import ANN, CONNECTION, LOGINS, SESSION, create, with_sessions, write

MANY = [Check("/", -1)] * 2_500
FULL = Error.QUOTA_EXCEEDED


class Store:
    def __init__(self, *, full):
        self.log = with_sessions()
        self.machine = self.log.state
        write(self.log, create("/a", data=b"12345", acl=LOGINS))
        if full:
            self.machine.quota = self.machine.size - 100  # as after a deletion of keys

    def error_of(self, request):
        try:
            return self.log.do(request).error or Error.OK
        except CoordinationError as error:
            return FULL if error.message == NO_SPACE.message else error


def multi(*operations):
    return Write2(SESSION, CONNECTION, 0, (ANN,), operations)


def session(number):
    return OpenSession2(number, b"", 4_000, 5, 1)


@pytest.mark.parametrize(
    ("command", "old_error"),
    [
        (session(9), FULL),
        (multi(SetData("/a", b"1", -1)), FULL),
        (multi(SetData("/a", b"54321", -1)), FULL),
        (multi(SetAcl("/a", acls.OPEN, -1)), FULL),
        (multi(create("/b"), Delete("/a", -1)), FULL),
        (multi(*MANY), Error.BAD_ARGUMENTS),
        (multi(create("/b", acl=(Acl(31, "x509", "CN=deploy,O=Shop"),))), Error.INVALID_ACL),
    ],
)
def test_a_limit_holds_only_under_the_first_rules(command, old_error):
    store = Store(full=old_error is FULL)
    stored = Write if isinstance(command, Write) else OpenSession
    assert store.error_of(stored(*astuple(command))) == old_error
    assert store.error_of(command) == Error.OK
    assert kind_of(encode(Command(0, 0, 0, command))) is EntryKind.TREE_COMMAND_2
    assert copy_of(store.machine).size == store.machine.size


@pytest.mark.parametrize(
    ("full", "command", "error"),
    [
        (False, session(9), Error.OK),
        (False, multi(SetData("/a", b"1", -1)), Error.OK),
        (False, multi(*MANY, Check("/b", -1)), Error.NO_NODE),
        (False, multi(create("/b", acl=(Acl(31, "x509", "deploy"),))), Error.INVALID_ACL),
        (True, multi(Delete("/a", -1)), Error.OK),
        (True, multi(create("/a")), Error.NODE_EXISTS),
        (True, multi(create("/b")), FULL),
        (True, multi(SetData("/a", b"123456", -1)), FULL),
    ],
)
def test_the_second_rules_keep_the_other_refusals(full, command, error):
    store = Store(full=full)
    assert store.error_of(command) == error


def test_the_reserve_is_bounded_and_gives_no_room_for_data(monkeypatch):
    monkeypatch.setattr(state_machine, "TREE_SESSIONS_RESERVED", 4)
    store = Store(full=True)
    assert [store.error_of(session(number)) for number in (9, 10, 11)] == [Error.OK, Error.OK, FULL]
    assert store.error_of(multi(SetData("/a", b"123456", -1))) == FULL
    assert store.error_of(multi(Delete("/a", -1))) == Error.OK
    assert store.machine.full
    store.log.revoke(9)
    store.log.revoke(10)
    assert not store.machine.full
