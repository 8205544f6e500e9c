"""The messages of etcd's v3 API (rpc.proto and kv.proto). Logs and clients store the numbers of the enum values."""

import enum

import msgspec

from balancer.cluster.store import command, requests, requests_of_users, responses, responses_of_users
from tests.support.running.rows import failing

NUMBERS: dict[type[enum.IntEnum], list[str]] = {
    requests.SortOrder: ["NONE", "ASCEND", "DESCEND"],
    requests.SortTarget: ["KEY", "VERSION", "CREATE", "MOD", "VALUE"],
    requests.CompareResult: ["EQUAL", "GREATER", "LESS", "NOT_EQUAL"],
    requests.CompareTarget: ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"],
    requests.WatchFilter: ["NOPUT", "NODELETE"],
    responses.EventType: ["PUT", "DELETE"],
    requests_of_users.PermissionType: ["READ", "WRITE", "READWRITE"],
}


def test_enum_values_are_numbered_from_0_in_the_order_of_the_protocol() -> None:
    def check(kind: type[enum.IntEnum]) -> None:
        assert [(value.name, int(value)) for value in kind] == [(name, at) for at, name in enumerate(NUMBERS[kind])]

    assert failing(check, NUMBERS) == []


MESSAGES = [
    kind
    for module in (requests, requests_of_users, responses, responses_of_users, command)
    for kind in vars(module).values()
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind.__module__ == module.__name__
]


def test_a_missing_field_is_zero_empty_or_false() -> None:
    """This is so in proto3. The log and JSON leave out such fields."""

    def check(message: type[msgspec.Struct]) -> None:
        given = {field.name: field.default for field in msgspec.structs.fields(message) if not field.required}
        assert [name for name, default in given.items() if default and not isinstance(default, msgspec.Struct)] == []

    assert failing(check, MESSAGES) == []
