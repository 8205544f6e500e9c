"""The form of messages and entries, which members of different versions must read alike."""

import msgspec

from balancer.cluster.engine import log_entry
from balancer.cluster.engine.log_entry import Entry, EntryKind
from balancer.cluster.raft import message
from tests.support.running.rows import failing

STRUCTURES = [
    kind
    for module in (log_entry, message)
    for kind in vars(module).values()
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind.__module__ == module.__name__
]


def test_the_default_of_every_message_field_is_zero_or_empty() -> None:
    def check(kind: type[msgspec.Struct]) -> None:
        given = {field.name: field.default for field in msgspec.structs.fields(kind) if not field.required}
        assert [name for name, default in given.items() if default and not isinstance(default, msgspec.Struct)] == []

    assert failing(check, STRUCTURES) == []


def test_entries_of_earlier_versions_keep_their_kinds() -> None:
    written = [msgspec.msgpack.encode([7, 3, number, b"x"]) for number in range(3)]
    kinds = [msgspec.msgpack.decode(data, type=Entry).kind for data in written]
    assert kinds == [EntryKind.COMMAND, EntryKind.MEMBERSHIP, EntryKind.USER_COMMAND]
