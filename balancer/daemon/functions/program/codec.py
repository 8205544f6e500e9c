"""Reads calls and writes answers. `balancer/proxy/functions/messages.py` is the other side, and has the format."""

from __future__ import annotations

import json
import reprlib
import struct
from collections.abc import Mapping
from contextlib import suppress
from types import ModuleType
from typing import Any

CALL = struct.Struct("!III")
ANSWER = struct.Struct("!II")
GO_ON = ANSWER.pack(0, 0)


class Codec:
    """`types` is the module `balancer.functions`."""

    def __init__(self, types: ModuleType) -> None:
        self._types = types

    def take_request(self, buffer: bytearray) -> object:
        """Return the request in `buffer` and empty it, or return None if the call is incomplete."""
        if len(buffer) < CALL.size:
            return None
        head_size, user_size, body_size = CALL.unpack_from(buffer)
        user_at = CALL.size + head_size
        body_at = user_at + user_size
        if len(buffer) < body_at + body_size:
            return None
        method, host, path, query, client, lines = buffer[CALL.size : user_at].decode("latin-1").split("\n", 5)
        user = buffer[user_at:body_at].decode(errors="surrogateescape") if user_size else None
        body = bytes(buffer[body_at:]) if body_size else b""
        buffer.clear()
        request_line = lines.partition("\r")[0]
        scheme, target, watch, encoded = request_line.split(" ", 3)
        values = json.loads(encoded.encode("latin-1")) if encoded else {}
        kind = self._types._WatchedRequest if watch else self._types.Request
        return kind(method, host, path, query, lines, client, user, body, scheme, target, values)

    def pack_result(self, result: Any, request: Any) -> bytes:
        is_watched = type(request) is self._types._WatchedRequest
        if result is None:
            if not is_watched:
                return GO_ON
            result = self._types.Decision()
        if isinstance(result, self._types.Decision):
            answer = {"type": "Decision", "pool": result.pool, "values": _as_texts(result.values, request)}
            if is_watched:
                answer["unread"] = list(request._unread)
            return pack(answer)
        if isinstance(result, self._types.Reply):
            body = result.body.encode() if isinstance(result.body, str) else result.body
            return pack({"type": "Reply", "status": result.status, "headers": _as_texts(result.headers, request)}, body)
        raise TypeError(f"the function returned {reprlib.repr(result)}; return None, a Reply or a Decision")


def pack(answer: dict[str, object], body: bytes = b"") -> bytes:
    text = json.dumps(answer).encode()
    return ANSWER.pack(len(text), len(body)) + text + body


def _as_texts(values: Mapping[str, object], request: Any) -> dict[str, object]:
    """Write integers in decimal. The text of other types, such as None, would hide a mistake."""
    texts = dict(values)
    for name, value in texts.items():
        if type(value) is int:
            texts[name] = str(value)
        elif not isinstance(value, (str, list, tuple)):
            raise TypeError(f"the value of {name} is {reprlib.repr(value)}; give a string or an integer")
        elif isinstance(value, str) and not value.isascii() and value in request.headers.values():
            with suppress(UnicodeError):  # a copied field was read as Latin-1, and must not be encoded twice
                texts[name] = value.encode("latin-1").decode()
    return texts
