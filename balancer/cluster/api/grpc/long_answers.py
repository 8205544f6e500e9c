"""Encodes long answers in short steps.

protobuf reads a sequence of encoded messages as one message, whose repeated fields have the items of all. So each piece
is a message with a few of the keys. Only the operations of a transaction need their length in front.
"""

from typing import Final

import msgspec

from balancer.cluster.api.grpc.codec import Codec
from balancer.cluster.api.grpc.schema import fields_of
from balancer.cluster.api.long_answers import KEYS, LIST_FIELDS, Turns
from balancer.cluster.store.responses import ResponseOp, TxnResponse

_RESPONSES: Final = next(field.number for field in fields_of(TxnResponse) if field.name == "responses")
_WITH_LENGTH: Final = 2  # the wire type of a nested message


async def encode_long(codec: Codec, answer: msgspec.Struct) -> list[bytes]:
    """Return the pieces of one message."""
    return await _pieces(codec, answer, Turns())


async def _pieces(codec: Codec, answer: msgspec.Struct, turns: Turns) -> list[bytes]:
    await turns.pause()
    if isinstance(answer, TxnResponse):
        pieces = [codec.encode(msgspec.structs.replace(answer, responses=()))]
        for response in answer.responses:
            for field in fields_of(ResponseOp):
                if (part := getattr(response, field.name)) is not None:
                    pieces += _nested(_RESPONSES, _nested(field.number, await _pieces(codec, part, turns)))
        return pieces
    name = LIST_FIELDS.get(type(answer))
    if name is None:
        return [codec.encode(answer)]
    items = getattr(answer, name)
    pieces = [codec.encode(msgspec.structs.replace(answer, **{name: ()}))]
    for start in range(0, len(items), KEYS):
        pieces.append(codec.encode(type(answer)(header=None, **{name: items[start : start + KEYS]})))
        await turns.pause()
    return pieces


def _nested(number: int, pieces: list[bytes]) -> list[bytes]:
    """Return a message as the field `number` of another message."""
    return [_varint(number << 3 | _WITH_LENGTH) + _varint(sum(map(len, pieces))), *pieces]


def _varint(number: int) -> bytes:
    digits = bytearray()
    while number >= 0x80:
        digits.append(number & 0x7F | 0x80)
        number >>= 7
    digits.append(number)
    return bytes(digits)
