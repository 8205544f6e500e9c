"""One HTTP/2 connection of a gRPC client. Each call has a task, and the connection sends what the calls have queued.

A call counts from its head until the client has taken its whole response. A client may pause a stream as long as it
likes, if little waits for it. If a response holds a part of the budget, the client must keep reading.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from balancer.cluster.api.grpc.call import Call
from balancer.cluster.api.tokens import TOKEN_MAX
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import TOO_MANY_REQUESTS
from balancer.protocols import grpc
from balancer.protocols.http2 import session as http2
from balancer.protocols.http2.misuse import CHECK_EVERY, Counts, Misuse
from balancer.transport.api.http_message import Client, Request
from balancer.transport.api.http_rules import QUIET, SMALL, Budget
from balancer.transport.api.http_server import HEAD_MAX, KEEPALIVE_TIMEOUT, LINGER, SEND_TIMEOUT

CALLS_MAX: Final = 16_384
"""The most calls at one member. Each watch stream and each waiting lock is a call."""
STREAMS_MAX: Final = 4096
"""The most calls on one connection, so that one client cannot use up CALLS_MAX. Further calls wait in the client."""

_FIELDS_MAX: Final = 100  # in a request's head
_PIECE: Final = 128 * 1024  # bytes that one turn of the event loop sends, and perhaps encrypts
_STOPPED: Final = "etcdserver: server stopped"
_NOT_GRPC: Final = (
    b"HTTP/1.1 415 Unsupported Media Type\r\ncontent-type: text/plain; charset=utf-8\r\n\r\n"
    b"HTTP/2 serves only gRPC here; use HTTP/1.1 for the JSON API\n"
)
# The fields that a call keeps, and at most how many characters of each. Longer values are invalid, also when cut.
_METADATA: Final = {"content-type": 64, "authorization": TOKEN_MAX + 64, "token": TOKEN_MAX + 64, "hasleader": 8}
_KEPT_FIELD: Final = re.compile(f"\r\n({'|'.join(_METADATA)}): (.*?)(?=\r\n)", re.DOTALL)
_PATH_MAX: Final = 200


class Calls:
    """What all connections of a server share.

    `serve` answers a call, or raises CoordinationError. `refused` gets the address of a client that loses its
    connection, and the reason.
    """

    def __init__(
        self, serve: Callable[[Call], Awaitable[None]], budget: Budget, refused: Callable[[str, str], None]
    ) -> None:
        self.serve = serve
        self.budget = budget
        self.refused = refused
        self.count = 0


class GrpcConnection:
    def __init__(
        self, shared: Calls, transport: asyncio.Transport, client: Client, tasks: set[asyncio.Task[Any]]
    ) -> None:
        self._shared = shared
        self._transport = transport
        self._client = client
        self._all_tasks = tasks
        self._loop = asyncio.get_running_loop()
        # The session is lenient, because etcd 3.4's client sends a whole URL as `:authority` in some calls.
        self._session = http2.Session(STREAMS_MAX, SMALL, SMALL, HEAD_MAX, _FIELDS_MAX, True)
        self._calls: dict[int, Call] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._sending: dict[int, Call] = {}  # the calls that have queued something
        self._postponed = b""  # what arrived while the client did not read
        self._flushing = False  # whether a call of `_flush` is planned
        self._blocked = False  # whether the transport's buffer is full
        self._stuck = False  # whether it has been full since the last `_look`
        self._draining = False
        self._over = False
        self._used_at = self._loop.time()
        self._misuse = Misuse(self._used_at)
        self._timer = self._loop.call_later(SEND_TIMEOUT, self._look)
        transport.set_write_buffer_limits(high=SMALL)
        self._flush()  # SETTINGS must come first

    # ---- called by the server

    def data_received(self, data: bytes) -> None:
        if self._flushing:
            self._flush()  # the session takes many unsent heads for a flood
        if self._over:
            return
        if self._blocked or self._postponed:
            self._postponed += data
            self._transport.pause_reading()
        else:
            self._feed(data)

    def pause_writing(self) -> None:
        self._blocked = True

    def resume_writing(self) -> None:
        self._blocked = self._stuck = False
        self._loop.call_soon(self._read_on)

    def connection_lost(self, error: Exception | None) -> None:
        self._drop_all()
        self._timer.cancel()

    def drain(self) -> bool:
        """GOAWAY names the last call that is served. So clients can safely repeat later ones at another member."""
        if not self._draining and not self._over:
            self._draining = True
            self._session.end(http2.NO_ERROR)
            self._flush()
        return self._loop.time() < self._used_at + QUIET or not all(call.open_ended for call in self._calls.values())

    def end_soon(self) -> None:
        """End all calls with UNAVAILABLE. etcd's clients then resume their watches and leases at another member."""
        if self._over:
            return
        for call in self._calls.values():
            call.end(Code.UNAVAILABLE, _STOPPED)
        self._flush()
        self._close(http2.NO_ERROR)

    # ---- receiving

    def _feed(self, data: bytes) -> None:
        session = self._session
        try:
            events = session.feed(data)
        except ConnectionError as error:
            self._close(error.args[0])
            return
        if session.idle >= CHECK_EVERY:
            counts = Counts(*session.counts())
            # A cancelled call costs no more than a finished one, and clients cancel thousands of watches at once.
            if self._misuse.judge(counts, self._loop.time(), counts.resets) is not None:
                self._close(http2.ENHANCE_YOUR_CALM)
                return
        self._handle(events)
        if session.pending or self._sending:  # the reset of a call that has ended is no event
            self._flush_soon()
        if session.behind:
            self._transport.pause_reading()
            self._loop.call_soon(self._read_on)

    def _read_on(self) -> None:
        self._flush()
        if self._over:
            return
        data, self._postponed = self._postponed, b""
        self._transport.resume_reading()
        if data or self._session.behind:
            self._feed(data)

    def _handle(self, events: list[tuple[int, int, Any]]) -> None:
        for kind, number, value in events:
            if kind == http2.REQUEST:
                self._begin(number, value)
            elif kind == http2.TOO_LARGE:
                problem = f"a call may have {_FIELDS_MAX} fields of metadata, with {HEAD_MAX} bytes"
                self._admit(number, b"").end(Code.RESOURCE_EXHAUSTED, problem)
            elif (call := self._calls.get(number)) is not None:
                if kind == http2.DATA:
                    call.content_arrived()
                else:
                    self._forget(call)

    # ---- calls

    def _admit(self, number: int, head: bytes) -> Call:
        call = Call(self._session, number, _request_of(head, self._client), self._shared.budget, self._queued)
        self._calls[number] = call
        self._shared.count += 1
        self._used_at = self._loop.time()
        return call

    def _begin(self, number: int, head: bytes) -> None:
        call = self._admit(number, head)
        kind = call.request.headers.get("content-type", "").partition(";")[0]
        if call.request.method != "POST" or kind not in ("application/grpc", "application/grpc+proto"):
            call.end_with(_NOT_GRPC)
        elif self._shared.count > CALLS_MAX:
            call.end(*TOO_MANY_REQUESTS)
        else:
            task = self._tasks[number] = self._loop.create_task(self._run(call))
            self._all_tasks.add(task)
            task.add_done_callback(partial(self._done, call))

    async def _run(self, call: Call) -> None:
        try:
            await self._shared.serve(call)
        except CoordinationError as error:
            call.end(error.code, error.message)
        else:
            call.end()
        del self._tasks[call.number]

    def _done(self, call: Call, task: asyncio.Task[None]) -> None:
        self._all_tasks.discard(task)
        self._tasks.pop(call.number, None)
        call.drop_request()
        if not task.cancelled() and (error := task.exception()) is not None:
            call.end(grpc.INTERNAL, "the call could not be answered")
            self._loop.call_exception_handler({"message": "a gRPC call failed", "exception": error, "task": task})
        if call.number not in self._calls:
            call.response_left()  # the task may have sent more after it was cancelled

    def _forget(self, call: Call) -> None:
        del self._calls[call.number]
        self._sending.pop(call.number, None)
        self._shared.count -= 1
        self._used_at = self._loop.time()
        call.response_left()
        if (task := self._tasks.get(call.number)) is not None:
            task.cancel()

    # ---- sending

    def _queued(self, call: Call) -> None:
        if call.number in self._calls:
            self._sending[call.number] = call
            self._flush_soon()

    def _flush_soon(self) -> None:
        """All calls that are answered in one turn of the event loop share one write."""
        if not self._flushing:
            self._flushing = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        if self._over or self._blocked or self._transport.is_closing():
            return
        session = self._session
        if out := session.pull(_PIECE):
            self._transport.write(out)
        more = len(out) >= _PIECE
        for call in [call for number, call in self._sending.items() if not session.queued(number)]:
            if not call.ended:
                del self._sending[call.number]
                call.response_left()
            elif call.complete:
                self._forget(call)
            elif not more:  # the status was sent; the client need not send the rest (RFC 9113 section 8.1)
                self._reset(call, http2.NO_ERROR)
        if session.late is not None:
            self._handle(session.take_late())
        if session.over:
            self._close(session.fault)
        elif more:
            self._flush_soon()

    def _reset(self, call: Call, code: int) -> None:
        self._session.reset(call.number, code)
        self._forget(call)
        self._flush_soon()

    # ---- the end

    def _look(self) -> None:
        """Drop what the client does not read, and close the connection if it is idle."""
        self._timer = self._loop.call_later(SEND_TIMEOUT, self._look)
        if self._stuck:
            self._transport.abort()
            return
        self._stuck = self._blocked
        for number in self._session.stalled():
            call = self._calls.get(number)
            if call is not None and (call.unread or call.ended):
                self._reset(call, http2.INTERNAL_ERROR)  # after CANCEL, etcd's Go client would not resume a watch
        if not self._calls and self._loop.time() >= self._used_at + KEEPALIVE_TIMEOUT:
            self._close(http2.NO_ERROR)

    def _close(self, code: int) -> None:
        """Send GOAWAY. Close only after LINGER seconds, because a reset of TCP could destroy it."""
        if self._over:
            return
        if code:
            name = http2.ERRORS[code] if code < len(http2.ERRORS) else code
            self._shared.refused(self._client.address, f"it breaks the rules of HTTP/2: {name}")
        if not self._transport.is_closing():
            self._transport.write(http2.goaway(self._session.last, code))
            self._transport.pause_reading()
        self._drop_all()
        self._timer.cancel()
        self._timer = self._loop.call_later(LINGER, self._transport.abort)

    def _drop_all(self) -> None:
        self._over = True
        for call in list(self._calls.values()):
            self._session.reset(call.number, http2.CANCEL)  # this frees its content at once
            self._forget(call)


def _request_of(head: bytes, client: Client) -> Request:
    """Read a head in the form of HTTP/1.1. Of its fields, keep those that matter.

    The host does not matter: browsers cannot reach this protocol, and etcd's clients send all kinds of names.
    """
    text = head.decode("latin-1")
    method, _, target = text.partition("\r\n")[0].removesuffix(" HTTP/1.1").partition(" ")
    fields = {name: value[: _METADATA[name]] for name, value in _KEPT_FIELD.findall(text)}
    if "token" in fields:
        fields["authorization"] = fields.pop("token")
    return Request(method[:8], target[:_PATH_MAX], "2", fields, client=client)
