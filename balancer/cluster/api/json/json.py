"""Conversion between structs and etcd's JSON: protobuf's JSON mapping with UseProtoNames, as in etcd's gateway.

- Output: names as in rpc.proto, 64-bit integers as strings, bytes as base64, enums by name, without zero values.
- Input: names in snake_case or camelCase (if both are present, camelCase counts), integers as numbers or strings, enums
  as names or numbers, base64 of both alphabets with or without padding. null means an absent field. Unknown names are
  ignored.

Unknown numbers of enums are refused. etcd 3.4 and 3.5 ignore some unknown numbers, but crash on other numbers: a range
with sort_target 9 ends the process of etcd.

The readers and writers of a struct are built only once. Each message then needs one pass over its fields.
"""

import binascii
import enum
import re
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from operator import attrgetter
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin, get_type_hints

import msgspec

from balancer.cluster.api.messages import TOO_LARGE, VALUES_MAX
from balancer.cluster.store.errors import Code, CoordinationError

DEPTH_MAX: Final = 260
"""The highest number of nested structs: two for each of the 128 operations that a transaction may have."""

FAULT_MAX: Final = 200
"""A longer error message of msgspec is shown without its JSON path, because that path may be deeply nested."""
_TRAILING = re.compile(r"trailing characters \(byte ([0-9]+)\)")  # msgspec's message; the position is counted from 1
_INT = re.compile(r"[ \t\r\n]*(-?(?:0|[1-9][0-9]{0,18}))[ \t\r\n]*")
_INT_MIN, _INT_MAX = -(2**63), 2**63 - 1
_URL_SAFE = str.maketrans("-_", "+/", "\r\n")

type Reader = Callable[[Any, int], Any]  # gets a JSON value and its nesting depth in structs
type Writer = Callable[[Any], Any]


class JsonError(CoordinationError):
    """The text is not JSON, or is not a message of this kind."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.INVALID_ARGUMENT, message)


@cache
def _hints(kind: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the type of each field. This is slow, and many messages contain the same structs."""
    return get_type_hints(kind)


class Decoder[S: msgspec.Struct]:
    """Decodes messages of one kind. `one_of` lists the structs that allow only one field at a time."""

    def __init__(self, kind: type[S], one_of: frozenset[type[msgspec.Struct]] = frozenset()) -> None:
        self._read: Reader = _Readers(one_of).struct(kind)

    def decode(self, text: bytes) -> S:
        """Decode the first JSON object of `text`. An empty text or `null` gives an empty message.

        Any text after the first object is ignored, as in etcd.
        """
        return self.convert(json_value(text))

    def convert(self, value: Any) -> S:
        message: S = self._read(value, 0)
        return message


def json_value(text: bytes) -> Any:
    """Decode the first JSON value of `text`. An empty text and null give {}.

    Each comma and each opening bracket counts as a value.
    """
    if len(text) > VALUES_MAX and text.count(b",") + text.count(b"{") + text.count(b"[") > VALUES_MAX:
        raise JsonError(TOO_LARGE)
    try:
        value = msgspec.json.decode(text)
    except msgspec.DecodeError as error:
        value = _first_value(text, str(error))
    except RecursionError, UnicodeDecodeError:
        raise JsonError("JSON that is nested too deeply, or not UTF-8") from None
    return {} if value is None else value


def _first_value(text: bytes, fault: str) -> Any:
    """Decode the first value of a text that msgspec refused. `fault` is msgspec's message."""
    if not text.strip(b" \t\r\n"):
        return None
    behind = _TRAILING.search(fault)
    if behind is not None:
        with suppress(msgspec.DecodeError, RecursionError):
            return msgspec.json.decode(text[: int(behind[1]) - 1])
    raise JsonError(fault if len(fault) <= FAULT_MAX else fault.partition(" - at ")[0])


class _Readers:
    """Builds the reader of each struct only once. This also makes recursive structs possible."""

    def __init__(self, one_of: frozenset[type[msgspec.Struct]]) -> None:
        self._one_of = one_of
        self._structs: dict[type[msgspec.Struct], Reader] = {}

    def struct(self, kind: type[msgspec.Struct]) -> Reader:
        if kind in self._structs:
            return self._structs[kind]
        # Maps each spelling of a field's name to (field, reader, preferred spelling). The preferred spelling is "" if
        # no other spelling takes priority. If a message contains both spellings, the preferred one is used.
        readers: dict[str, tuple[str, Reader, str]] = {}
        only_one = kind in self._one_of

        def read(value: Any, depth: int) -> Any:
            if type(value) is not dict:
                raise JsonError(f"{kind.__name__}: expected an object, got {_shown(value)}")
            if depth > DEPTH_MAX:
                raise JsonError("etcdserver: too many operations in txn request")  # only transactions can be nested
            fields = {}
            for name, part in value.items():
                known = readers.get(name)
                if known is not None and part is not None and not (known[2] and known[2] in value):
                    try:
                        fields[known[0]] = known[1](part, depth + 1)
                    except ValueError as error:
                        raise JsonError(f"{kind.__name__}.{known[0]}: {error}") from None
            if only_one and len(fields) > 1:
                raise JsonError(f"{kind.__name__}: only one of {', '.join(sorted(fields))} may be set")
            return kind(**fields)

        self._structs[kind] = read
        for name, hint in _hints(kind).items():
            reader, camel = self._reader(hint), _camel(name)
            readers[name] = (name, reader, camel if camel != name else "")
            readers[camel] = (name, reader, "")
        return read

    def _reader(self, hint: Any) -> Reader:
        hint = _without_none(hint)
        if get_origin(hint) is tuple:
            return _tuple_reader(self._reader(get_args(hint)[0]))
        if issubclass(hint, msgspec.Struct):
            return self.struct(hint)
        if issubclass(hint, enum.IntEnum):
            return _enum_reader(hint)
        return _SCALARS[hint]


def _tuple_reader(read: Reader) -> Reader:
    def read_tuple(value: Any, depth: int) -> Any:
        if type(value) is not list:
            raise ValueError(f"expected an array, got {_shown(value)}")
        return tuple([read({} if part is None else part, depth) for part in value])

    return read_tuple


def _enum_reader(kind: type[enum.IntEnum]) -> Reader:
    members: dict[Any, enum.IntEnum] = {member.value: member for member in kind}
    members |= {member.name: member for member in kind}

    def read_enum(value: Any, depth: int) -> Any:
        found = members.get(value) if type(value) in (str, int) else None
        if found is None:
            raise ValueError(f"expected one of {', '.join(member.name for member in kind)}, got {_shown(value)}")
        return found

    return read_enum


def _read_int(value: Any, depth: int) -> int:
    if type(value) is str:
        if value == "null":  # etcd accepts this string as well
            return 0
        match = _INT.fullmatch(value)
        number = int(match[1]) if match is not None else None
    else:
        number = value if type(value) is int else None
    if number is None or not _INT_MIN <= number <= _INT_MAX:
        raise ValueError(f"expected a 64-bit integer, got {_shown(value)}")
    return number


def _read_bytes(value: Any, depth: int) -> bytes:
    if type(value) is not str:
        raise ValueError(f"expected base64 in a string, got {_shown(value)}")
    try:
        found = binascii.a2b_base64(value, strict_mode=True)
        if len(found) % 3 or not value.endswith("="):  # Python accepts surplus padding, which etcd refuses
            return found
    except ValueError:
        pass
    plain = value.translate(_URL_SAFE)
    digits = plain.rstrip("=")
    padding = "=" * (-len(digits) % 4)
    if plain in (digits, digits + padding):
        with suppress(ValueError):
            return binascii.a2b_base64(digits + padding, strict_mode=True)
    raise ValueError(f"expected base64, got {_shown(value)}")


def _read_bool(value: Any, depth: int) -> bool:
    if type(value) is not bool:
        raise ValueError(f"expected true or false, got {_shown(value)}")
    return value


def _read_str(value: Any, depth: int) -> str:
    if type(value) is not str:
        raise ValueError(f"expected a string, got {_shown(value)}")
    return value


_SCALARS: Final[dict[Any, Reader]] = {int: _read_int, bytes: _read_bytes, bool: _read_bool, str: _read_str}


class Encoder[S: msgspec.Struct]:
    def __init__(self, kind: type[S]) -> None:
        self._write = _Writers().struct(kind)
        self._encode = msgspec.json.Encoder().encode

    def encode(self, message: S) -> bytes:
        """Return the message as JSON text, in one line without a line end."""
        return self._encode(self._write(message))

    def convert(self, message: S) -> dict[str, Any]:
        """Return the message as a JSON value, but without encoding its bytes as base64."""
        value: dict[str, Any] = self._write(message)
        return value


class _Writers:
    def __init__(self) -> None:
        self._structs: dict[type[msgspec.Struct], Writer] = {}

    def struct(self, kind: type[msgspec.Struct]) -> Writer:
        if kind in self._structs:
            return self._structs[kind]
        hints = _hints(kind)
        names = list(hints)
        writers: list[tuple[str, Writer | None]] = []
        single = len(names) == 1
        values_of = attrgetter(*names)

        def write(message: Any) -> dict[str, Any]:
            written = {}
            values = (values_of(message),) if single else values_of(message)
            for (name, convert), value in zip(writers, values, strict=True):
                if value:  # zero values of all types are false, and structs are always true
                    written[name] = value if convert is None else convert(value)
            return written

        self._structs[kind] = write
        writers += [(name, self._writer(hints[name])) for name in names]
        return write

    def _writer(self, hint: Any) -> Writer | None:
        """Return the function that converts a value, or None if msgspec already writes the value like etcd."""
        hint = _without_none(hint)
        if get_origin(hint) is tuple:
            write = self._writer(get_args(hint)[0])
            return None if write is None else lambda values: [write(value) for value in values]
        if issubclass(hint, msgspec.Struct):
            return self.struct(hint)
        if issubclass(hint, enum.IntEnum):
            return attrgetter("name")
        return str if hint is int else None


def _without_none(hint: Any) -> Any:
    if get_origin(hint) in (Union, UnionType):
        return next(part for part in get_args(hint) if part is not type(None))
    return hint


def _camel(name: str) -> str:
    """Convert a name to camelCase as protobuf does. A name without an underscore does not change."""
    first, *others = name.split("_")
    return first + "".join(part[:1].upper() + part[1:] for part in others)


def _shown(value: Any) -> str:
    try:
        text = msgspec.json.encode(value).decode()
    except RecursionError:  # the value could be decoded, but is nested too deeply for the encoder
        return "a value that is nested too deeply"
    return text if len(text) <= 60 else f"{text[:57]}..."
