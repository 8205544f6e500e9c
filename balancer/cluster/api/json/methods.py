"""Serves the methods of the JSON API that have one request message and one response message.

Each method of the service gets the decoded message and its caller. The caller's user is taken from the HTTP request.
The caller's ticket is taken from additional fields of the message.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import msgspec

from balancer.cluster.api.json.callers import Access, Callers
from balancer.cluster.api.json.errors import JSON, TOO_LARGE, error_answer, opaque
from balancer.cluster.api.json.json import Decoder, Encoder, json_value
from balancer.cluster.api.json.long_answers import encode_long, is_long
from balancer.cluster.store import checks, requests
from balancer.cluster.store.checks import REQUEST_MAX
from balancer.cluster.store.command import ANYONE, Caller, Ticket
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import NO_TICKET, USER_EMPTY
from balancer.cluster.store.requests_of_users import AuthenticateRequest
from balancer.cluster.store.sessions import CLIENTS_FROM
from balancer.cluster.store.transactions import is_read_only
from balancer.transport.api.http_server import Request, Response

Route = Callable[[Request], Awaitable[Response]]

Q = TypeVar("Q", bound=msgspec.Struct)
R = TypeVar("R", bound=msgspec.Struct)


class _Numbers(msgspec.Struct, frozen=True):
    """The fields with which a client numbers its changes. etcd does not know these fields and ignores them."""

    session: int = 0
    seq: int = 0
    answered_below: int = 0


_numbers = Decoder(_Numbers)


class Methods:
    """Makes a route for each method of the service. `callers` finds and checks the caller of each request."""

    def __init__(self, callers: Callers) -> None:
        self._callers = callers

    def unary(
        self,
        kind: type[Q],
        call: Callable[[Q, Caller], Awaitable[R]],
        answer_kind: type[R],
        access: Access = Access.USERS,
    ) -> Route:
        """Return the route of a method whose calls have no `session` and no `seq`."""
        return self._route(kind, call, answer_kind, access=access)

    def lock(
        self,
        kind: type[Q],
        call: Callable[[Q, Caller], Awaitable[R]],
        answer_kind: type[R],
        *,
        repeatable: bool = False,
    ) -> Route:
        """Return the route of a lock or election method.

        These methods report errors in their own way (see `opaque`).
        """
        return self._route(kind, call, answer_kind, repeatable=repeatable, of_lock=True)

    def administrative(self, kind: type[Q], call: Callable[[Q, Caller], Awaitable[R]], answer_kind: type[R]) -> Route:
        """Return the route of a method that changes users, roles or members. Each of these changes is logged."""
        return self._route(kind, call, answer_kind, access=Access.ROOT, logged=True)

    def read(
        self,
        kind: type[Q],
        call: Callable[[Q, Caller], Awaitable[R]],
        answer_kind: type[R],
        encoding: asyncio.Lock | None = None,
    ) -> Route:
        """Return the route of a method that changes nothing. Long answers are encoded under the lock `encoding`."""
        return self._route(kind, call, answer_kind, encoding, repeatable=True)

    def change(
        self,
        kind: type[Q],
        call: Callable[[Q, Caller], Awaitable[R]],
        answer_kind: type[R],
        encoding: asyncio.Lock | None = None,
    ) -> Route:
        """Return the route of a method that changes the state.

        With `session` and `seq`, a change is applied only once.
        """
        return self._route(kind, call, answer_kind, encoding, numbered=True)

    def _route(
        self,
        kind: type[Q],
        call: Callable[[Q, Caller], Awaitable[R]],
        answer_kind: type[R],
        encoding: asyncio.Lock | None = None,
        *,
        access: Access = Access.USERS,
        repeatable: bool = False,
        numbered: bool = False,
        logged: bool = False,
        of_lock: bool = False,
    ) -> Route:
        decode = Decoder(kind, frozenset([requests.RequestOp])).convert
        encode = Encoder(answer_kind).encode
        callers = self._callers

        async def answer(request: Request) -> Response:
            asked, caller = None, ANYONE
            try:
                value = json_value(request.body)
                asked = decode(value)
                if len(request.body) > REQUEST_MAX and len(msgspec.msgpack.encode(asked)) > REQUEST_MAX:
                    return error_answer(Code.INVALID_ARGUMENT, TOO_LARGE)
                if callers.matter or access is Access.ROOT:
                    try:
                        caller = await callers.of(request, access)
                        await callers.check(caller, access)
                    except CoordinationError:
                        checks.check(asked)  # as in etcd, an invalid request is reported first
                        raise
                if numbered and (ticket := _ticket(value)) is not None:
                    caller = caller._replace(ticket=ticket)
                try:
                    result = await call(asked, caller)
                except CoordinationError as error:
                    if caller.user or error.message != USER_EMPTY.message or not callers.matter:
                        raise
                    # Users were enabled, but this member did not know it yet. The call had no effect. So find the user
                    # of the request, and repeat the call.
                    await asyncio.sleep(0)  # yield once, so that a waiting lock call can release its claim first
                    found = await callers.of(request, access)
                    await callers.check(found, access)
                    result = await call(asked, found._replace(ticket=caller.ticket))
            except CoordinationError as error:
                claimed = asked.name if isinstance(asked, AuthenticateRequest) else caller.user
                callers.refused(request, error, claimed)
                shown = opaque(error) if of_lock and asked is not None else error
                return error_answer(shown.code, shown.message)
            if logged:
                callers.administered(request, caller, asked)
            body: bytes | tuple[bytes, ...]
            if encoding is not None and is_long(result):
                async with encoding:
                    body = await encode_long(result)
            else:
                body = encode(result)
            only_read = repeatable or (isinstance(asked, requests.TxnRequest) and is_read_only(asked))
            return Response(200, body, JSON, repeatable=only_read)

        return answer


def _ticket(value: dict[str, Any]) -> Ticket | None:
    """Return the ticket of a change, or None if the client did not number the change."""
    if "session" not in value:
        return None
    numbers = _numbers.convert(value)
    if not numbers.session:
        return None
    if numbers.session < CLIENTS_FROM or numbers.seq < 1 or not 0 <= numbers.answered_below <= numbers.seq:
        raise NO_TICKET.error()
    return Ticket(numbers.session, numbers.seq, numbers.answered_below)
