"""Encodes long answers as JSON in short steps.

The result stays in pieces, because joining them would also take long. An answer never changes while it is encoded, so
all of its pieces belong to the same revision.
"""

from collections.abc import Callable
from itertools import chain
from typing import Any, Final

import msgspec

from balancer.cluster.api.json.json import Encoder
from balancer.cluster.api.long_answers import KEYS, LIST_FIELDS, Turns
from balancer.cluster.store.responses import (
    PutResponse,
    TurnResponse,
    TxnResponse,
)

_GAP: Final = b"\0"
"""A placeholder that marks where encoded pieces belong in the outline of an answer. JSON never contains this byte."""


_KINDS: Final[tuple[type[msgspec.Struct], ...]] = (*LIST_FIELDS, PutResponse, TxnResponse, TurnResponse)
_convert: Final[dict[type[msgspec.Struct], Callable[[Any], dict[str, Any]]]] = {
    kind: Encoder(kind).convert for kind in _KINDS
}
_encode: Final = msgspec.json.Encoder().encode


async def encode_long(answer: msgspec.Struct) -> tuple[bytes, ...]:
    """Return the JSON text of an answer in pieces. Joined, the pieces are the text that `Encoder` reoutline."""
    outline = _Outline()
    first, *others = _encode(await outline.value(answer)).split(_GAP)
    return (first, *chain.from_iterable((*text, rest) for text, rest in zip(outline.made, others, strict=True)))


class _Outline:
    def __init__(self) -> None:
        self.made: list[list[bytes]] = []  # the pieces for each gap, in order
        self._pause = Turns().pause

    async def value(self, answer: msgspec.Struct) -> Any:
        """Return the answer as a short JSON value with gaps for the long parts."""
        await self._pause()
        if isinstance(answer, TxnResponse):
            value = _convert[type(answer)](msgspec.structs.replace(answer, responses=()))
            if answer.responses:
                value["responses"] = [await self._operation(response) for response in answer.responses]
            return value
        kind = type(answer)
        field = LIST_FIELDS.get(kind)
        if field is None:
            return self._gap([_encode(_convert[kind](answer))])
        items: tuple[Any, ...] = getattr(answer, field)
        # Convert only the first item, so that the field keeps its position in the JSON. Its value is replaced below.
        value = _convert[kind](msgspec.structs.replace(answer, **{field: items[:1]}))
        if items:
            value[field] = self._gap(await self._text(items, kind, field))
        return value

    async def _operation(self, response: msgspec.Struct) -> dict[str, Any]:
        parts = ((name, getattr(response, name)) for name in response.__struct_fields__)
        return {name: await self.value(part) for name, part in parts if part is not None}

    async def _text(self, items: tuple[Any, ...], kind: type[msgspec.Struct], field: str) -> list[bytes]:
        pieces = []
        for start in range(0, len(items), KEYS):
            part = kind(**{field: items[start : start + KEYS]})
            pieces += [b",", _encode(_convert[kind](part)[field])[1:-1]]
            await self._pause()
        return [b"[", *pieces[1:], b"]"]

    def _gap(self, text: list[bytes]) -> msgspec.Raw:
        self.made.append(text)
        return msgspec.Raw(_GAP)
