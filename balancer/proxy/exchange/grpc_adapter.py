"""Adapts an exchange to a client of gRPC or gRPC-Web. Only routes with `carries_calls` have calls.

A call has a deadline in place of timeouts. Its client reads an error only from `grpc-status` and `grpc-message`, never
from a body. `upstream/call_attempt.py` is the backend's side.
"""

import math
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import COMPLETED, DEADLINE_EXCEEDED, DEADLINE_IN_RESPONSE, UPSTREAM_TRUNCATED, Outcome
from balancer.protocols import grpc
from balancer.protocols.grpc_web import WebResponse, is_grpc
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.exchange.route_plan import ResponseFilter
from balancer.proxy.upstream.pool_plan import Destination
from balancer.proxy.upstream.stream import ResponseSink
from balancer.routing.cors import EXPOSE_GRPC_STATUS

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

_CUT_MESSAGE: Final = "the response ends inside a message of gRPC"
_TYPE: Final[tuple[bytes, ...]] = (b"content-type:",)
_TYPE_AND_STATUS: Final[tuple[bytes, ...]] = (*_TYPE, b"grpc-status:", b"grpc-message:")


def find_call(exchange: Exchange) -> grpc.Call | None:
    call = grpc.call_of(exchange.head, exchange.started)
    if call is not None:
        exchange.downstream.note_call(call.is_web)
    return call


def is_stream(exchange: Exchange) -> bool:
    """Whether the request is a call or a stream of Connect, which may be silent and last for days."""
    if exchange.call is not None:
        return True
    return exchange.route is not None and exchange.route.carries_calls and grpc.is_connect_stream(exchange.head)


def limit_call(exchange: Exchange, destination: Destination) -> Destination:
    """Apply the client's deadline. Return `destination` with the timeouts that suit the request."""
    call = exchange.call
    if call is None:
        return destination.with_call_timeouts() if grpc.is_connect_stream(exchange.head) else destination
    if call.timeout < math.inf:
        exchange.limit_time(call.timeout, DEADLINE_EXCEEDED)
    return destination


def cancel_call(exchange: Exchange, outcome: Outcome) -> Outcome:
    """Return the outcome that counts. At its deadline, a client cancels before our own timer runs."""
    call = exchange.call
    if call is None:
        return outcome
    now = monotonic()
    if outcome.status == 499 and call.is_due(now):
        outcome = DEADLINE_IN_RESPONSE if exchange.status else DEADLINE_EXCEEDED
        exchange.dispatch.time_out(outcome, now)
    call.end_with(grpc.own_status(outcome, outcome.status))
    return outcome


class CallFilter(ResponseFilter):
    """Sends the responses to calls. They skip the next filter, because gRPC has its own compression."""

    __slots__ = ()

    def intercept(self, exchange: Exchange, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        call = exchange.call
        if call is None:
            return super().intercept(exchange, head, content, last, trailers)
        edit = exchange.edits.edit_response
        web = None
        if call.is_web and exchange.destination is not None and exchange.destination.pool.is_http2 and is_grpc(head):
            web = WebResponse(exchange.head, head)
            content = web.body(content)
            if last and web.is_between_messages:
                content += web.trailers(trailers)
                exchange.downstream.send_head(web.head(head, len(content)), edit, content, True)
                exchange.complete(monotonic(), True)
                return True
            head = web.head(head)
        elif last:
            return False
        exchange.accept_body(head, CallBody(exchange, call, web, head.length >= 0), monotonic())
        exchange.downstream.send_head(head, edit, content, False)
        if last:
            exchange.fail(UPSTREAM_TRUNCATED, _CUT_MESSAGE)
        return True


class CallBody(ResponseSink):
    """The messages and the status of a response in parts. `web` translates them for a client of gRPC-Web."""

    __slots__ = ("_call", "_exchange", "_has_length", "_web")

    def __init__(self, exchange: Exchange, call: grpc.Call, web: WebResponse | None, has_length: bool) -> None:
        self._exchange = exchange
        self._call = call
        self._web = web
        self._has_length = has_length

    def on_data(self, content: bytes) -> None:
        if content:
            self._exchange.downstream.send_body(content if self._web is None else self._web.body(content))

    def on_end(self, content: bytes, trailers: bytes) -> None:
        exchange = self._exchange
        now = monotonic()
        has_expired = self._call.status == grpc.LATE and self._call.is_due(now)
        if exchange.status == 200 and not has_expired:
            exchange.count_as(grpc.AS_HTTP[self._call.status])
        if self._web is not None:
            content = self._web.body(content)
            if not self._web.is_between_messages:
                exchange.fail(UPSTREAM_TRUNCATED, _CUT_MESSAGE)
                return
        self._send_end(content, trailers)
        exchange.complete(now)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        """Send the error as trailers, if they can follow."""
        exchange = self._exchange
        trailers = _end_call(self._call, outcome, outcome.status, _reset_code(exchange))
        takes_trailers = not self._call.is_web or (self._web is not None and self._web.is_between_messages)
        if self._has_length or exchange.downstream.closed or not takes_trailers:
            exchange.break_off(outcome)
            return
        self._send_end(b"", trailers)
        exchange.end(outcome)
        exchange.downstream.exchange_ended(exchange.uploading, monotonic())

    def _send_end(self, content: bytes, trailers: bytes) -> None:
        if self._web is None:
            self._exchange.downstream.end_body(content, trailers)
        else:
            self._exchange.downstream.end_body(content + self._web.trailers(trailers), b"")


def adapt_reply(exchange: Exchange, reply: LocalReply) -> tuple[grpc.Call | None, LocalReply]:
    """Return the call, if the request is one, and our error in the form for its client."""
    call = exchange.call
    if call is None and exchange.head.rare.te_trailers:  # a call without a route, or with the wrong pool
        call = grpc.call_of(exchange.head, exchange.started)
    if call is None:
        return None, reply
    return call, as_status(reply, call, exchange.head, _reset_code(exchange))


def _reset_code(exchange: Exchange) -> int:
    return -1 if exchange.attempt.call is None else exchange.attempt.call.reset_code


def as_status(reply: LocalReply, call: grpc.Call, request: RequestHead, reset_code: int) -> LocalReply:
    """Return `reply` as trailers-only: one head with the status 200. After any other form, clients do not retry.

    If a login service or a route has named an error of gRPC, it stays. A refusal never has the status OK.
    """
    named = grpc.status_in(reply.fields)
    if named > grpc.OK:
        call.end_with(named)
        replaced, ending = _TYPE, b""
    else:
        replaced, ending = _TYPE_AND_STATUS, _end_call(call, reply.outcome, reply.status, reset_code)
    kept = [line for line in reply.fields.splitlines(keepends=True) if not line.lower().startswith(replaced)]
    if call.is_web and b"Access-Control-Allow-Origin:" in reply.fields:
        kept.append(EXPOSE_GRPC_STATUS[2:] + b"\r\n")
    kind = request.field(b"content-type")[0] if call.is_web else b"application/grpc"
    fields = b"Content-Type: %b\r\n%b%b" % (kind, ending, b"".join(kept))
    return LocalReply(reply.outcome, 200, fields, b"", b"")


def _end_call(call: grpc.Call, outcome: Outcome, status: int, reset_code: int) -> bytes:
    """Give `call` its status, and return the fields for it. `status` is what a client of HTTP would get."""
    call.end_with(grpc.own_status(outcome, status, reset_code))
    why = f"the route answers with the HTTP status {status}" if outcome is COMPLETED else outcome.cause
    return grpc.status_lines(call.status, f"balancer: {why}" + ("" if outcome is COMPLETED else f" ({outcome.reason})"))
