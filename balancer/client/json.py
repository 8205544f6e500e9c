"""The JSON of etcd's v3 API, converted from and to the messages of `balancer.cluster.store`.

The client sends 64-bit numbers as JSON numbers, and accepts the strings that servers send. Bytes are base64. Zero
values are left out in both directions. This is protobuf's JSON mapping as etcd's gateway uses it.
"""

from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import astuple

from balancer.client.errors import RefusedError
from balancer.cluster.store.errors import Code
from balancer.cluster.store.responses import Event, EventType, KeyValue, ResponseHeader

# The error code for each HTTP status, if an answer lacks etcd's JSON. A proxy or another program sends such answers.
_CODES = {404: Code.UNIMPLEMENTED, 405: Code.UNIMPLEMENTED, 501: Code.UNIMPLEMENTED, 400: Code.INVALID_ARGUMENT}

_SCALARS = frozenset({bytes, int, bool, str})

_NO_GATEWAY = (
    "HTTP status 404: there is no JSON API; an etcd serves it with `enable-grpc-gateway: true` in its configuration"
)
ONLY_TLS = "this address requires TLS; write https://"
_COMMON_NAME = (
    "HTTP status 400: an etcd with users accepts only client certificates without a common name at its JSON API"
)


class WatchMessage(msgspec.Struct, frozen=True):
    """A watch message in its JSON form. The `type` of an event is a name here, while the store uses an EventType."""

    header: ResponseHeader = ResponseHeader()
    created: bool = False
    canceled: bool = False
    compact_revision: int = 0
    cancel_reason: str = ""
    fragment: bool = False
    events: tuple[_Event, ...] = ()


class _Event(msgspec.Struct, frozen=True):
    type: str | int = "PUT"
    kv: KeyValue = KeyValue()
    prev_kv: KeyValue | None = None

    def event(self) -> Event:
        kind = EventType[self.type] if isinstance(self.type, str) else EventType(self.type)
        return Event(kind, self.kv, self.prev_kv)


class _Refusal(msgspec.Struct):
    """A refusal by etcd. In a stream, etcd up to 3.5 sends the code as `grpc_code`."""

    message: str
    code: int | None = None
    grpc_code: int | None = None


class StreamItem(msgspec.Struct):
    """One line of a stream."""

    result: msgspec.Raw = msgspec.Raw(b"")
    error: _Refusal | None = None


def fields(message: msgspec.Struct) -> dict[str, Any]:
    """Return the fields of a request, without zero values. O(size)."""
    values = zip(message.__struct_fields__, astuple(message), message.__struct_defaults__, strict=True)
    return {name: value if type(value) in _SCALARS else _plain(value) for name, value, zero in values if value != zero}


def _plain(value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        return fields(value)
    return [_plain(item) for item in value] if isinstance(value, tuple | list) else value


def encoded(body: dict[str, Any]) -> bytes:
    return msgspec.json.encode(body)


def decoded[T](body: bytes | msgspec.Raw, kind: type[T]) -> T:
    """Decode an answer. Raises RefusedError (UNKNOWN) if the answer does not come from a cluster member."""
    try:
        return msgspec.json.decode(body, type=kind, strict=False)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise RefusedError(Code.UNKNOWN, f"the answer does not belong to etcd's v3 API: {error}") from None


def events_of(message: WatchMessage) -> list[Event]:
    """Return the events of a message. Raises RefusedError for an unknown kind of event."""
    try:
        return [event.event() for event in message.events]
    except (KeyError, ValueError) as error:
        raise RefusedError(Code.UNKNOWN, f"an event of an unknown kind: {error}") from None


def refusal(status: int, body: bytes) -> RefusedError:
    # Go's HTTP server gives this answer if etcd runs without its JSON gateway.
    if status == 404 and body.startswith(b"404 page not found"):
        return RefusedError(Code.UNIMPLEMENTED, _NO_GATEWAY)
    # Go's HTTP server and our own members give this answer if they require TLS.
    if status == 400 and body.startswith(b"Client sent an HTTP request to an HTTPS server"):
        return RefusedError(Code.UNAVAILABLE, ONLY_TLS)
    if status == 400 and body.startswith(b"CommonName of client"):
        return RefusedError(Code.UNAUTHENTICATED, _COMMON_NAME)
    found = _refusal_in(body)
    if found is None:
        code = _CODES.get(status, Code.UNAVAILABLE if status >= 500 else Code.UNKNOWN)
        return RefusedError(code, f"HTTP status {status}: {body[:200].decode('utf-8', 'replace').strip()}")
    if status == 404 and found.message == "Not Found":  # the answer of the gateway for an unknown path
        return RefusedError(Code.UNIMPLEMENTED, found.message)
    return refusal_in_stream(found)


def _refusal_in(body: bytes) -> _Refusal | None:
    """Return the refusal in the body of an answer, or None if the body contains no refusal.

    If a stream failed before its first message, the refusal is in the field `error`.
    """
    with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return msgspec.json.decode(body, type=_Refusal, strict=False)
    with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return msgspec.json.decode(body, type=StreamItem, strict=False).error
    return None


def refusal_in_stream(found: _Refusal) -> RefusedError:
    number = found.code if found.code is not None else found.grpc_code
    try:
        code = Code(number or Code.UNKNOWN)
    except ValueError:
        code = Code.UNKNOWN
    return RefusedError(code, found.message)
