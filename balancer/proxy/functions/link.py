"""The connections from one worker to one function, and the calls that wait for a connection.

A connection carries one call at a time. A call keeps it even if the client leaves, so `concurrency` limits real work.
Clients with waiting calls take turns.

Invariant: no call runs twice. It is sent again only if the kernel reports that the process has not read it (EPIPE,
ECONNRESET). Transports hide that difference, so this module uses plain sockets.
"""

import asyncio
import socket
from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.config.model import Function
from balancer.errors import FUNCTION_BUSY, FUNCTION_FAILED, FUNCTION_TIMEOUT
from balancer.proxy.exchange.held_body import BUDGET, Budget
from balancer.proxy.functions.messages import GO_ON, is_complete

if TYPE_CHECKING:
    from balancer.proxy.functions.route_function import Call

QUEUE_MAX: Final = 1024  # calls; with more, a quick refusal helps clients more than a late answer
SENDS_MAX: Final = 3  # of one call, which may meet an old connection and then a process that just ends


class Link:
    """`_busy` and `_queues` have deadlines. All are equally far from their start, so one timer is enough."""

    def __init__(self, function: Function, address: bytes) -> None:
        self.bodies = Budget(BUDGET)
        self._address = address
        self._timeout = function.timeout
        self._concurrency = function.concurrency
        self._idle: list[_Connection] = []
        self._busy: dict[_Connection, float] = {}
        self._queues: OrderedDict[str, dict[Call, float]] = OrderedDict()  # by client; none is empty
        self._places = Budget(QUEUE_MAX)
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, call: Call) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._timeout, self._expire)
        if len(self._busy) < self._concurrency and not self._queues:
            self._send(call)
        elif self._places.take(call.client, 1):
            self._queues.setdefault(call.client, {})[call] = monotonic() + self._timeout
        else:
            call.fail(FUNCTION_BUSY, "too many requests are already waiting")

    def withdraw(self, call: Call) -> None:
        queue = self._queues.get(call.client, {})
        if queue.pop(call, None) is not None:
            self._places.give_back(call.client, 1)
            if not queue:
                del self._queues[call.client]

    def _queued(self) -> dict[Call, float]:
        return {call: deadline for queue in self._queues.values() for call, deadline in queue.items()}

    def _send(self, call: Call) -> None:
        try:
            connection = self._idle.pop() if self._idle else _Connection(self, self._address)
        except ConnectionRefusedError:
            call.fail(FUNCTION_FAILED, "its file cannot be imported; `balancer status` says why")
            return
        except OSError as error:
            call.fail(FUNCTION_FAILED, f"its socket cannot be reached: {error.strerror}; a reload makes a new one")
            return
        self._busy[connection] = monotonic() + self._timeout
        connection.send(call)

    def _send_queued(self) -> None:
        while self._queues and len(self._busy) < self._concurrency:
            client, queue = next(iter(self._queues.items()))
            self._queues.move_to_end(client)
            call = next(iter(queue))
            self.withdraw(call)
            self._send(call)

    def release(self, connection: _Connection) -> None:
        del self._busy[connection]
        self._idle.append(connection)
        if self._queues:
            self._send_queued()

    def lost(self, connection: _Connection, problem: str, *, is_unread: bool = False) -> None:
        call = connection.close()
        if call is None:
            self._idle.remove(connection)
            return
        del self._busy[connection]
        if is_unread and call.may_resend(SENDS_MAX):
            while self._idle:  # they lead to the same process
                self._idle.pop().close()
            self._send(call)
        else:
            call.fail(FUNCTION_FAILED, problem)
        self._send_queued()

    def _expire(self) -> None:
        now = monotonic()
        try:
            for connection in list(self._busy):
                if self._busy.get(connection, now) < now:
                    connection.read()  # this worker may be the one that is late
                if self._busy.get(connection, now) < now and (call := connection.close()):
                    del self._busy[connection]
                    call.fail(FUNCTION_TIMEOUT, f"no result within {self._timeout:g} s")
            self._send_queued()
            for call, deadline in self._queued().items():
                if deadline < now:
                    self.withdraw(call)
                    call.fail(FUNCTION_BUSY, f"no turn within {self._timeout:g} s")
        finally:
            self._timer = None
            if deadlines := [*self._busy.values(), *self._queued().values()]:
                delay = max(min(deadlines) - now, 0.01)
                self._timer = asyncio.get_running_loop().call_later(delay, self._expire)


class _Connection:
    def __init__(self, link: Link, address: bytes) -> None:
        """Raises OSError. A Unix socket connects at once or not at all."""
        self._link = link
        self._call: Call | None = None
        self._unsent: memoryview | None = None
        self._received = b""
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            self._socket.connect(address)
        except OSError:
            self._socket.close()
            raise
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._socket.fileno(), self.read)

    def send(self, call: Call) -> None:
        self._call = call
        message = call.message()
        try:
            sent = self._socket.send(message)
        except OSError:
            sent = 0  # `_send_rest` meets the error again, outside the caller's loop
        if sent < len(message):
            self._unsent = memoryview(message)[sent:]
            self._loop.add_writer(self._socket.fileno(), self._send_rest)

    def _send_rest(self) -> None:
        assert self._unsent is not None
        try:
            sent = self._socket.send(self._unsent)
        except BlockingIOError:
            return
        except OSError as error:
            self._link.lost(self, f"its process takes no calls: {error.strerror}", is_unread=True)
            return
        self._unsent = self._unsent[sent:] or None
        if self._unsent is None:
            self._loop.remove_writer(self._socket.fileno())

    def read(self) -> None:
        try:
            data = self._socket.recv(65536)
        except BlockingIOError:
            return
        except OSError as error:
            is_unread = isinstance(error, ConnectionResetError)
            self._link.lost(self, f"its process takes no calls: {error.strerror}", is_unread=is_unread)
            return
        call = self._call
        if not data or call is None or self._unsent is not None:
            self._link.lost(self, "its process ended during the call", is_unread=self._unsent is not None)
            return
        answer = self._received + data
        try:
            if answer != GO_ON and not is_complete(answer):
                self._received = answer
                return
        except ValueError as error:
            self._link.lost(self, f"invalid result: {error}")
            return
        self._call = None
        self._received = b""
        self._link.release(self)
        call.answered(answer)

    def close(self) -> Call | None:
        """Return the call that has no answer."""
        self._loop.remove_reader(self._socket.fileno())
        self._loop.remove_writer(self._socket.fileno())
        self._socket.close()
        return self._call
