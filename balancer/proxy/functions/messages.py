"""The messages between a worker and a function. `balancer/daemon/functions/program/codec.py` is the other side.

A call has three sizes, and then these parts: the head, the user and the body. An answer has two sizes, and then JSON
and the body of a `Reply`. The two sides can have different versions, so the format must stay compatible.

Invariant: an answer is input. Nothing in it is used before it was checked here.
"""

import re
import struct
from typing import Annotated, Final

import msgspec

from balancer.config.model import UNEDITABLE_FIELDS
from balancer.protocols.http1.message import TOKEN
from balancer.routing.values import RequestValues

CALL: Final = struct.Struct("!III")
ANSWER: Final = struct.Struct("!II")
GO_ON: Final = ANSWER.pack(0, 0)
JSON_MAX: Final = 32 * 1024  # fields and values end up in heads, and few programs accept larger ones
BODY_MAX: Final = 1024 * 1024  # a reply stays in memory until its client has read it
_OWN_FIELDS: Final = frozenset((*UNEDITABLE_FIELDS, "date"))
_NAME: Final = re.compile(TOKEN.decode("ascii"))
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


class Decision(msgspec.Struct, tag=True):
    pool: str | None
    values: dict[str, str]
    unread: frozenset[str] = frozenset()  # fields of the request on which this decision cannot depend

    def checked_values(self) -> dict[str, bytes]:
        return {name: _checked(name, value) for name, value in self.values.items()}


class Reply(msgspec.Struct, tag=True):
    status: Annotated[int, msgspec.Meta(ge=200, le=599)]
    headers: dict[str, str | list[str]]

    def checked_fields(self) -> bytes:
        """Return the field lines, each ended by CRLF."""
        lines = []
        for name, values in self.headers.items():
            if name.lower() in _OWN_FIELDS:
                raise ValueError(f"only the balancer sets {name}; leave it out of `headers`")
            for value in [values] if isinstance(values, str) else values:
                lines.append(b"%b: %b\r\n" % (name.encode(), _checked(name, value).strip(b" \t")))
        if sum(map(len, lines)) > JSON_MAX:  # a list repeats its name
            raise ValueError(f"the header fields have more than {JSON_MAX:,} bytes")
        return b"".join(lines)


class Raised(msgspec.Struct, tag=True):
    traceback: str


_DECODER: Final[msgspec.json.Decoder[Decision | Reply | Raised]] = msgspec.json.Decoder(Decision | Reply | Raised)


def _checked(name: str, value: str) -> bytes:
    if len(name) > 256 or not _NAME.fullmatch(name):
        raise ValueError(f"{name[:40]!r} is not a valid name")
    if _CONTROL.search(value):
        raise ValueError(f"the value of {name} has a line break or another control character")
    return value.encode()


class Reading(msgspec.Struct, frozen=True):
    """One way to read a request. The fields have their names in `balancer.functions.Request`."""

    method: bytes
    host: bytes
    path: bytes
    query: bytes
    client: bytes
    scheme: bytes
    target: bytes
    values: bytes
    headers: bytes

    def differs(self, other: Reading, unread: frozenset[str]) -> bool:
        return any(getattr(self, name) != getattr(other, name) for name in self.__struct_fields__ if name not in unread)

    def pack(self, *, watch: bool) -> bytes:
        """Return the first part of a call. With `watch`, the answer names the fields that the function did not read."""
        last = b"%b %b %b %b%b" % (self.scheme, self.target, b"watch" if watch else b"", self.values, self.headers)
        return b"\n".join((self.method, self.host, self.path, self.query, self.client, last))


def describe(request: RequestValues, target: bytes, values: dict[str, str], lines: bytes) -> Reading:
    """Raises ProtocolError if the path cannot be normalised."""
    head = request.head
    path = b"*" if head.target == b"*" else head.path
    encoded = msgspec.json.encode(values) if values else b""
    client = request.get("client")
    return Reading(head.method, head.host, path, head.query, client, request.view.scheme, target, encoded, lines)


def pack_call(described: bytes, user: bytes, body: bytes) -> bytes:
    return CALL.pack(len(described), len(user), len(body)) + described + user + body


def is_complete(answer: bytes) -> bool:
    """Raises ValueError."""
    if len(answer) < ANSWER.size:
        return False
    json_size, body_size = ANSWER.unpack_from(answer)
    if json_size > JSON_MAX or body_size > BODY_MAX:
        raise ValueError(f"a result may have {JSON_MAX:,} bytes of fields or values, and a body of {BODY_MAX:,} bytes")
    missing: int = ANSWER.size + json_size + body_size - len(answer)
    if missing < 0:
        raise ValueError("data follows the answer")
    return missing == 0


def unpack_answer(answer: bytes) -> tuple[Decision | Reply | Raised, bytes]:
    """Return the result and the body. Raises ValueError."""
    body_at = ANSWER.size + ANSWER.unpack_from(answer)[0]
    try:
        return _DECODER.decode(answer[ANSWER.size : body_at]), answer[body_at:]
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from error
