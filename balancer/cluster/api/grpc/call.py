"""One gRPC call: the messages of its request and its response, and the memory that they hold.

A call takes content from its session only while it lacks a whole message. So flow control stops a client that sends
faster than the call works. It checks the length of a message before it collects the message.

Invariant: whatever a call holds beyond FREE bytes in one direction counts in the budget.
"""

import asyncio
import struct
from collections.abc import Callable, Sequence
from typing import Final

from balancer.cluster.api.messages import TOO_LARGE
from balancer.cluster.store.checks import REQUEST_MAX
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import TOO_MANY_REQUESTS
from balancer.protocols.grpc import status_lines
from balancer.protocols.http2.session import Session
from balancer.transport.api.http_message import Request
from balancer.transport.api.http_rules import Budget
from balancer.transport.api.http_server import BODY_TIMEOUT

FREE: Final = 8 * 1024
"""A call may hold this many bytes in each direction outside the budget. So small calls always work.

For the most calls that a member accepts, that is 256 MiB, as for the connections of the JSON API.
"""

_RECEIVED_MAX: Final = REQUEST_MAX + 512 * 1024  # etcd has another error for a message above this size
_PREFIX: Final = struct.Struct(">BI")  # whether a message is compressed, and its length
_HEAD: Final = b"HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\n"
_PLAIN_HEAD: Final = _HEAD + b"\r\n"
_SUCCESS: Final = b"grpc-status: 0\r\n"
_AT_A_TIME: Final = 16  # after this many messages, the event loop does other work


class Call:
    """The call on the stream `number`. It calls `queued` whenever it has given the session something to send."""

    def __init__(
        self, session: Session, number: int, request: Request, budget: Budget, queued: Callable[[Call], None]
    ) -> None:
        self.number = number
        self.request = request
        self.complete = False  # whether the client has ended its request
        self.ended = False  # whether the status was queued
        self.open_ended = False  # whether it is a stream, or waits for a lock
        self.unread = 0  # bytes of the response that count in the budget
        self._session = session
        self._budget = budget
        self._queued = queued
        self._input = bytearray()
        self._held = 0  # bytes of the request that count in the budget
        self._messages = 0
        self._answered = False
        self._arrived: asyncio.Event | None = None  # most requests arrive together with their head
        self._sent: asyncio.Event | None = None  # only streams wait for it

    # ---- the request

    async def only_message(self, size_max: int = REQUEST_MAX) -> bytes:
        """Return the message of a call that has only one. It counts in the budget until the call is over."""
        message = self._next_message(size_max)
        if message is None and not self.complete:
            message = await self._rest_of_message(size_max)
        if message is None:
            raise CoordinationError(Code.INVALID_ARGUMENT, "the request has no message")
        return message

    async def receive(self, size_max: int) -> bytes | None:
        """Return the next message of a stream, or None at its end. Raises CoordinationError for an invalid message."""
        self._messages += 1
        if self._messages % _AT_A_TIME == 0:
            await asyncio.sleep(0)
        while (message := self._next_message(size_max)) is None and not self.complete:
            if self._input:
                return await self._rest_of_message(size_max)
            await self._more_content()
        return message

    async def _more_content(self) -> None:
        self._arrived = asyncio.Event()
        await self._arrived.wait()

    async def _rest_of_message(self, size_max: int) -> bytes | None:
        try:
            async with asyncio.timeout(BODY_TIMEOUT):
                while (message := self._next_message(size_max)) is None and not self.complete:
                    await self._more_content()
        except TimeoutError:
            problem = f"no complete message within {BODY_TIMEOUT:.0f} s"
            raise CoordinationError(Code.DEADLINE_EXCEEDED, problem) from None
        return message

    def _next_message(self, size_max: int) -> bytes | None:
        """Return None if the next message has not arrived completely, or if the request has ended."""
        if self._input and (message := self._cut_message(size_max)) is not None:
            return message
        if not self.complete:
            content, self.complete = self._session.take(self.number)
            self._input += content
            if content and self._session.pending:  # the client may wait for new credit
                self._queued(self)
        self._hold(len(self._input))
        message = self._cut_message(size_max)
        if message is None and self.complete and self._input:
            raise CoordinationError(Code.INVALID_ARGUMENT, "the request ends in the middle of a message")
        return message

    def _cut_message(self, size_max: int) -> bytes | None:
        data = self._input
        if len(data) < _PREFIX.size:
            return None
        compressed, size = _PREFIX.unpack_from(data)
        if compressed:
            raise CoordinationError(Code.UNIMPLEMENTED, "compressed messages are not supported; send them as they are")
        if size > _RECEIVED_MAX:
            problem = f"grpc: received message larger than max ({size} vs. {_RECEIVED_MAX})"
            raise CoordinationError(Code.RESOURCE_EXHAUSTED, problem)
        if size > size_max:
            raise CoordinationError(Code.INVALID_ARGUMENT, TOO_LARGE)
        end = _PREFIX.size + size
        if len(data) < end:
            return None
        message = bytes(data[_PREFIX.size : end])
        del data[:end]
        return message

    def _hold(self, size: int) -> None:
        counted = size if size > FREE else 0
        if counted > self._held and not self._budget.take(counted - self._held):
            raise TOO_MANY_REQUESTS.error()
        if counted < self._held:
            self._budget.give_back(self._held - counted)
        self._held = counted

    # ---- the response

    async def writable(self) -> None:
        """Wait until the client has taken enough of the earlier messages."""
        while self.unread or self._session.queued(self.number) > FREE // 2:
            self._sent = asyncio.Event()
            await self._sent.wait()

    async def room(self, size: int) -> None:
        """Wait until a message of this size fits into the budget."""
        await self._budget.room(size, FREE // 2)

    def send(self, pieces: Sequence[bytes]) -> bool:
        """Queue one message, which consists of `pieces`. Returns False if it does not fit into the budget."""
        size = sum(map(len, pieces))
        if size > FREE // 2:  # the other half is for earlier messages
            if not self._budget.take(size):
                return False
            self.unread += size
        first = _PREFIX.pack(0, size)
        if size <= FREE:  # a copy costs less than another part in the session
            first, pieces = first + b"".join(pieces), ()
        if self._answered:
            self._session.send(self.number, first, False, b"")
        else:
            self._answered = True
            self._session.respond(self.number, _PLAIN_HEAD, first, False, b"")
        for piece in pieces:
            self._session.send(self.number, piece, False, b"")
        self._queued(self)
        return True

    def end(self, code: int = 0, message: str = "") -> None:
        """Queue the status, unless there is one already."""
        status = status_lines(code, message) if code else _SUCCESS
        self.end_with(status if self._answered else b"%b%b\r\n" % (_HEAD, status))

    def end_with(self, last: bytes) -> None:
        """Queue the trailer fields, or a whole response in the form of HTTP/1.1 if no message was sent."""
        if self.ended:
            return
        self.ended = True
        if not self.complete:
            _, self.complete = self._session.take(self.number)
        if self._answered:
            self._session.send(self.number, b"", True, last)
        else:
            self._session.respond(self.number, last, b"", True, b"")
        self._queued(self)

    # ---- called by the connection

    def content_arrived(self) -> None:
        if self._arrived is not None:
            self._arrived.set()

    def response_left(self) -> None:
        """The session holds no more of the response: it was sent, or dropped."""
        if self.unread:
            self._budget.give_back(self.unread)
            self.unread = 0
        if self._sent is not None:
            self._sent.set()

    def drop_request(self) -> None:
        self._input.clear()
        self._hold(0)
