"""The messages of gRPC's health service, `grpc.health.v1`, without a library for protobuf.

Field 1 of the request is the name of a service. Field 1 of the response is the state of that service.
"""

from typing import Final

PATH: Final = "/grpc.health.v1.Health/Check"
# A response has 7 bytes. This leaves room for further fields, and parsing takes about a millisecond at most.
RESPONSE_BYTES: Final = 4096
UNKNOWN: Final = 0
SERVING: Final = 1
NOT_SERVING: Final = 2
SERVICE_UNKNOWN: Final = 3

_PREFIX: Final = 5  # bytes before a message: whether it is compressed, and its length
_VARINT, _FIXED64, _BYTES, _GROUP, _GROUP_END, _FIXED32 = range(6)  # the wire types of protobuf
_VARINT_BYTES: Final = 10


def request_body(service: str) -> bytes:
    """Return the body that asks about `service`. An empty name means the whole server."""
    name = service.encode("utf-8", "replace")
    message = bytes([1 << 3 | _BYTES]) + _varint(len(name)) + name if name else b""
    return b"\0" + len(message).to_bytes(4, "big") + message


def serving_status(body: bytes) -> int:
    """Return the state in the body of a response. Raises ValueError with what is wrong."""
    if not body:
        raise ValueError("it has no message")
    size = _PREFIX + int.from_bytes(body[1:_PREFIX], "big")
    if body[0] > 1:
        raise ValueError(f"it begins with {ascii(body[:20])[1:]}")
    if body[0]:
        raise ValueError("its message is compressed, although the check does not accept that")
    if len(body) != size:
        raise ValueError("its message is incomplete" if len(body) < size else "it has more than one message")
    return _first_field(body[_PREFIX:])


def _first_field(message: bytes) -> int:
    """As protobuf requires, unknown fields are skipped, the last value wins, and a missing field is 0."""
    value, at = UNKNOWN, 0
    groups: list[int] = []
    while at < len(message):
        tag, at = _read_varint(message, at)
        field, kind = tag >> 3, tag & 7
        if not field or kind > _FIXED32 or (kind == _GROUP_END and groups[-1:] != [field]):
            raise ValueError("its message is not protobuf")
        if kind == _VARINT:
            number, at = _read_varint(message, at)
            if field == 1 and not groups:
                value = number & 0xFFFF_FFFF  # an enum has 32 bits
        elif kind == _BYTES:
            size, at = _read_varint(message, at)
            at += size
        elif kind == _GROUP:
            groups.append(field)
        elif kind == _GROUP_END:
            groups.pop()
        else:
            at += 8 if kind == _FIXED64 else 4
    if at > len(message) or groups:
        raise ValueError("its message is not protobuf")
    return value


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def _read_varint(message: bytes, at: int) -> tuple[int, int]:
    """Return the number at the offset `at`, and the offset after it."""
    number = 0
    for index, byte in enumerate(message[at : at + _VARINT_BYTES]):
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return number, at + index + 1
    raise ValueError("its message is not protobuf")
