"""Describes our structs as protobuf messages, so that no generated code is needed.

Invariant: the fields of a struct are in the order of their numbers in etcd's .proto files, except for those in NUMBERS.
A test compares all numbers with etcd's descriptors.
"""

import enum
from collections.abc import Iterable
from functools import cache
from types import UnionType
from typing import Any, Final, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec

from balancer.cluster.api import messages
from balancer.cluster.store import requests, responses, responses_of_users

type Kind = type[msgspec.Struct]

NUMBERS: Final[dict[Kind, dict[str, int]]] = {
    requests.Compare: {"version": 4, "create_revision": 5, "mod_revision": 6, "value": 7, "lease": 8, "range_end": 64},
    responses.WatchResponse: {"events": 11},
}
# Requests have only signed numbers, as in JSON. The bytes are the same, and a negative id belongs to no member.
_UNSIGNED: Final[dict[Kind, tuple[str, ...]]] = {
    messages.AlarmMember: ("memberID",),
    responses.Member: ("ID",),
    responses.ResponseHeader: ("cluster_id", "member_id", "raft_term"),
    responses.StatusResponse: ("leader", "raftIndex", "raftTerm", "raftAppliedIndex"),
    responses_of_users.AuthStatusResponse: ("authRevision",),
}
_ONE_OF: Final = (requests.RequestOp, responses.ResponseOp, messages.WatchRequest)  # one field is set at a time
_SCALARS: Final[dict[type, str]] = {int: "TYPE_INT64", bool: "TYPE_BOOL", bytes: "TYPE_BYTES", str: "TYPE_STRING"}
_PACKAGE: Final = "balancer"


class Field(NamedTuple):
    """`item` is the type of the value, or of each item if the field is repeated."""

    name: str
    number: int
    item: type[Any]
    repeated: bool


@cache
def fields_of(kind: Kind) -> tuple[Field, ...]:
    hints, numbers = get_type_hints(kind), NUMBERS.get(kind, {})
    fields = []
    for place, name in enumerate(kind.__struct_fields__, 1):
        origin = get_origin(hints[name])
        item = get_args(hints[name])[0] if origin in (tuple, Union, UnionType) else hints[name]
        fields.append(Field(name, numbers.get(name, place), item, origin is tuple))
    return tuple(fields)


def message_classes(kinds: Iterable[Kind]) -> dict[Kind, Any]:
    """Return a protobuf class for each of these structs, and for each struct in them.

    This imports protobuf, which takes many milliseconds. The descriptors have a pool of their own, so they cannot clash
    with those of other code.
    """
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    file = descriptor_pb2.FileDescriptorProto(name="etcd.proto", package=_PACKAGE, syntax="proto3")
    found = list(dict.fromkeys(kinds))
    for kind in found:  # the list grows
        message = file.message_type.add(name=kind.__name__)
        if kind in _ONE_OF:
            message.oneof_decl.add(name="one")
        for field in fields_of(kind):
            message.field.add(**_described(kind, field))
            if issubclass(field.item, msgspec.Struct) and field.item not in found:
                found.append(field.item)
    pool = descriptor_pool.DescriptorPool()
    described = pool.AddSerializedFile(file.SerializeToString()).message_types_by_name
    return {kind: message_factory.GetMessageClass(described[kind.__name__]) for kind in found}


def _described(kind: Kind, field: Field) -> dict[str, Any]:
    """Return the arguments for a FieldDescriptorProto."""
    label = "LABEL_REPEATED" if field.repeated else "LABEL_OPTIONAL"
    described: dict[str, Any] = {"name": field.name, "number": field.number, "label": label}
    if kind in _ONE_OF:
        described["oneof_index"] = 0
    if issubclass(field.item, msgspec.Struct):
        return described | {"type": "TYPE_MESSAGE", "type_name": f".{_PACKAGE}.{field.item.__name__}"}
    if issubclass(field.item, enum.IntEnum):
        return described | {"type": "TYPE_INT32"}  # the same bytes as an enum
    return described | {"type": "TYPE_UINT64" if field.name in _UNSIGNED.get(kind, ()) else _SCALARS[field.item]}
