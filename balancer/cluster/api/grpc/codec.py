"""Conversion between structs and protobuf's binary form. The library `protobuf` reads and writes the bytes.

Unknown fields are ignored. Unknown numbers of enums are refused, as in the JSON API.
"""

import enum
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec.structs import asdict

from balancer.cluster.api.grpc.schema import Field, Kind, fields_of, message_classes
from balancer.cluster.api.messages import TOO_LARGE, VALUES_MAX
from balancer.cluster.store.checks import REQUEST_MAX
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import WatchPart, WatchResponse

_GROWTH: Final = 32  # the log has the names of fields, so a request can be up to this many times larger there


class Codec:
    """Converts messages of these `kinds`. Create it outside the event loop, because it imports protobuf."""

    def __init__(self, kinds: Iterable[Kind]) -> None:
        from google.protobuf.message import DecodeError

        self._decode_error: type[Exception] = DecodeError
        self._classes = message_classes([*kinds, WatchResponse])
        self._classes[WatchPart] = self._classes[WatchResponse]
        # For each struct, the fields whose values need a conversion.
        self._read = {
            kind: {each.name: each for each in fields_of(kind) if each.repeated or _is_converted(each.item)}
            for kind in self._classes
        }
        self._nested = {
            kind: [(each.name, each.repeated) for each in fields_of(kind) if issubclass(each.item, msgspec.Struct)]
            for kind in self._classes
        }
        self._items_left = 0

    def decode[S: msgspec.Struct](self, kind: type[S], data: bytes) -> S:
        """Raises CoordinationError if `data` is no such message, or has too many values."""
        try:
            message = self._classes[kind].FromString(data)
        except self._decode_error:
            problem = f"the request is no {kind.__name__} in protobuf's format, or it is nested too deeply"
            raise CoordinationError(Code.INVALID_ARGUMENT, problem) from None
        self._items_left = VALUES_MAX
        asked: S = self._struct(kind, message)
        if len(data) * _GROWTH > REQUEST_MAX and len(msgspec.msgpack.encode(asked)) > REQUEST_MAX:
            raise CoordinationError(Code.INVALID_ARGUMENT, TOO_LARGE)
        return asked

    def encode(self, answer: msgspec.Struct) -> bytes:
        data: bytes = self._classes[type(answer)](**self._values(answer)).SerializeToString()
        return data

    def _struct(self, kind: Kind, message: Any) -> Any:
        values = {descriptor.name: value for descriptor, value in message.ListFields()}
        for name, field in self._read[kind].items():
            if name not in values:
                continue
            if field.repeated:
                self._items_left -= len(values[name])
                if self._items_left < 0:
                    raise CoordinationError(Code.INVALID_ARGUMENT, TOO_LARGE)
                values[name] = tuple([self._item(field, item) for item in values[name]])
            else:
                values[name] = self._item(field, values[name])
        return kind(**values)

    def _item(self, field: Field, value: Any) -> Any:
        if issubclass(field.item, msgspec.Struct):
            return self._struct(field.item, value)
        if not issubclass(field.item, enum.IntEnum):
            return value
        try:
            return field.item(value)
        except ValueError:
            known = ", ".join(member.name for member in field.item)
            raise CoordinationError(
                Code.INVALID_ARGUMENT, f"{field.name}: expected one of {known}, got {value}"
            ) from None

    def _values(self, struct: msgspec.Struct) -> dict[str, Any]:
        values = asdict(struct)
        for name, repeated in self._nested[type(struct)]:
            if value := values[name]:
                values[name] = [self._values(item) for item in value] if repeated else self._values(value)
        return values


def _is_converted(item: type) -> bool:
    return issubclass(item, msgspec.Struct | enum.IntEnum)
