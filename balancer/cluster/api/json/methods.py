"""Serves the methods of the JSON API that have one request message and one response message.

Each method of the service gets the decoded message and its caller. The caller's user is taken from the HTTP request.
The caller's ticket is taken from additional fields of the message.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple, Self

import msgspec

from balancer.cluster.api.dispatcher import Dispatcher
from balancer.cluster.api.json.errors import JSON, error_answer
from balancer.cluster.api.json.json import Decoder, Encoder, json_value
from balancer.cluster.api.json.long_answers import encode_long
from balancer.cluster.api.long_answers import is_long
from balancer.cluster.api.messages import TOO_LARGE
from balancer.cluster.api.methods import Method
from balancer.cluster.store import requests
from balancer.cluster.store.checks import REQUEST_MAX
from balancer.cluster.store.command import Ticket
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import NO_TICKET
from balancer.cluster.store.sessions import CLIENTS_FROM
from balancer.transport.api.http_server import Request, Response

type Route = Callable[[Request], Awaitable[Response]]


class _Numbers(msgspec.Struct, frozen=True):
    """The fields with which a client numbers its changes. etcd does not know these fields and ignores them."""

    session: int = 0
    seq: int = 0
    answered_below: int = 0


_numbers = Decoder(_Numbers)


class _Codec(NamedTuple):
    method: Method
    decode: Callable[[Any], msgspec.Struct]
    encode: Callable[[Any], bytes]

    @classmethod
    def of(cls, method: Method) -> Self:
        decoder = Decoder(method.kind, frozenset([requests.RequestOp]))
        return cls(method, decoder.convert, Encoder(method.answer_kind).encode)


def route_of(name: str, dispatcher: Dispatcher) -> Route:
    """A transaction with the field `turn` has a method of its own. It shares the path, which any server accepts."""
    usual = _Codec.of(dispatcher.methods[name])
    with_turn = _Codec.of(dispatcher.methods["Balancer/Turn"]) if name == "KV/Txn" else usual

    async def answer(request: Request) -> Response:
        try:
            value = json_value(request.body)
            method, decode, encode = with_turn if type(value) is dict and "turn" in value else usual
            asked = decode(value)
            if len(request.body) > REQUEST_MAX and len(msgspec.msgpack.encode(asked)) > REQUEST_MAX:
                return error_answer(Code.INVALID_ARGUMENT, TOO_LARGE)
            ticket = partial(_ticket, value) if method.numbered and "session" in value else None
            result = await dispatcher.call(method, request, asked, ticket)
        except CoordinationError as error:
            return error_answer(error.code, error.message)
        body: bytes | tuple[bytes, ...]
        if method.encoding is not None and is_long(result):
            async with method.encoding:
                body = await encode_long(result)
        else:
            body = encode(result)
        return Response(200, body, JSON, repeatable=method.is_repeatable(asked))

    return answer


def _ticket(value: dict[str, Any]) -> Ticket | None:
    """Return the ticket of a change, or None if the client did not number the change."""
    numbers = _numbers.convert(value)
    if not numbers.session:
        return None
    if numbers.session < CLIENTS_FROM or numbers.seq < 1 or not 0 <= numbers.answered_below <= numbers.seq:
        raise NO_TICKET.error()
    return Ticket(numbers.session, numbers.seq, numbers.answered_below)
