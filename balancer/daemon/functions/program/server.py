"""Runs the calls of workers, and sends heartbeats to the supervisor.

Each connection carries one call at a time. A plain function gets a thread for each connection, and an async function
gets one event loop. So no call passes between threads.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import selectors
import socket
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import CoroutineType
from typing import Any, cast

from .codec import Codec, pack
from .streams import write_record
from .tracebacks import Tracebacks
from .watchdog import TICK, Watchdog

own_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()


def report(control: socket.socket, **fields: object) -> None:
    control.sendall(json.dumps(fields).encode() + b"\n")


class Server:
    """Serves one function."""

    def __init__(
        self,
        function: Callable[[Any], Any],
        codec: Codec,
        tracebacks: Tracebacks,
        *,
        loop: asyncio.AbstractEventLoop,
        control: socket.socket,
        timeout: float,
    ) -> None:
        self.function = function
        self.codec = codec
        self.loop = loop
        self.watchdog = Watchdog(loop, timeout)
        self.is_draining = False
        self._tracebacks = tracebacks
        self._control = control
        self._timeout = timeout
        self._is_async = any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))
        self._uses_loop = self._is_async
        self._connections: list[socket.socket] = []
        self._heartbeat_at = 0.0

    def _report_error(self, error: BaseException) -> bytes:
        """Log `error`, and return the answer."""
        if isinstance(error, asyncio.CancelledError):
            write_record(logging.ERROR, f"{self._tracebacks.place_of(error)}: the call was cancelled while it waited")
        else:
            write_record(logging.ERROR, self._tracebacks.summary(error))
        return pack({"type": "Raised", "traceback": self._tracebacks.of_error(error)})

    async def awaited_answer(self, call: Callable[[], Any], request: object) -> bytes:
        try:
            return self.codec.pack_result(await call(), request)
        except BaseException as error:  # noqa: BLE001 - even sys.exit() fails only this request
            return self._report_error(error)

    def _plain_answer(self, request: object) -> bytes:
        result = self.function(request)
        if not isinstance(result, CoroutineType):
            return self.codec.pack_result(result, request)
        # A plain decorator hides an async function.
        answer = asyncio.run_coroutine_threadsafe(self.awaited_answer(lambda: result, request), self.loop)
        self._uses_loop = True
        try:
            return answer.result(self._timeout + TICK / 2)  # after the worker's timeout, and before it counts as stuck
        finally:
            answer.cancel()

    def serve(self, listener: socket.socket, late_max: int) -> None:
        """Accept connections and send heartbeats, until the supervisor asks to drain.

        Workers replace each call that has timed out, although its thread runs on. So with `late_max` of these, new
        calls stay in the backlog, or ever more threads would share the CPU.
        """
        selector = selectors.PollSelector()
        selector.register(self._control, selectors.EVENT_READ)
        selector.register(listener, selectors.EVENT_READ)
        inspect_at = 0.0
        is_stuck = False
        while all(key.fileobj is listener for key, _ in selector.select(max(inspect_at - time.monotonic(), 0))):
            if is_stuck or self.watchdog.late_calls(time.monotonic()) < late_max:
                with suppress(BlockingIOError, ConnectionError):
                    self._accept(listener)
            else:
                time.sleep(TICK / 10)
            now = time.monotonic()
            if now >= inspect_at:
                inspect_at = now + TICK
                self._connections = [each for each in self._connections if each.fileno() >= 0]
                is_stuck = is_stuck or self._inspect(now)  # the supervisor reads no report after the first problem
        # Calls that have arrived are still answered. Later ones get EPIPE, so workers send them to the replacement.
        self.is_draining = True
        for connection in self._connections:
            with suppress(OSError):  # already closed
                connection.shutdown(socket.SHUT_RD)

    def _inspect(self, now: float) -> bool:
        """Send a heartbeat. Return whether it reports a stuck call."""
        stack = self.watchdog.inspect_threads(now)
        if self._uses_loop and not stack:
            stack = self.watchdog.inspect_loop(now)
        self._heartbeat_at = now
        report(self._control, problem="a call is stuck:\n" + self._tracebacks.of_stack(stack) if stack else "")
        return bool(stack)

    def _report_progress(self) -> None:
        """Stand in for the thread of the heartbeats, which can wait long for the GIL behind many calls."""
        now = time.monotonic()
        if now - self._heartbeat_at > 2 * TICK:
            self._heartbeat_at = now
            report(self._control)

    def _accept(self, listener: socket.socket) -> None:
        connection, _ = listener.accept()
        own_sockets.add(connection)
        connection.setblocking(True)  # the user's code may have set a default timeout
        connection.send(b"")  # raises BrokenPipeError if the call has timed out in the backlog
        self._connections.append(connection)
        if self._is_async:
            opening = self.loop.connect_accepted_socket(lambda: AsyncCalls(self), connection)
            asyncio.run_coroutine_threadsafe(opening, self.loop)
        else:
            threading.Thread(target=self._serve_plain, args=(connection,), daemon=False).start()

    def _serve_plain(self, connection: socket.socket) -> None:
        thread = threading.get_ident()
        clock = time.pthread_getcpuclockid(thread)
        buffer = bytearray()
        with connection, suppress(ConnectionError):  # the worker closes the connection after a timeout
            while data := connection.recv(65536):
                buffer += data
                request = self.codec.take_request(buffer)
                if request is None:
                    continue
                self.watchdog.begin_call(thread, clock)
                try:
                    answer = self._plain_answer(request)
                except BaseException as error:  # noqa: BLE001 - even sys.exit() fails only this request
                    answer = self._report_error(error)
                del request
                self.watchdog.end_call(thread)
                self._report_progress()
                connection.sendall(answer)


class AsyncCalls(asyncio.BufferedProtocol):
    """One connection to an async function."""

    _transport: asyncio.Transport
    _scratch = memoryview(bytearray(65536))  # a plain Protocol would allocate 256 KiB for each read

    def __init__(self, server: Server) -> None:
        self._server = server
        self._buffer = bytearray()
        self._task: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._scratch

    def buffer_updated(self, nbytes: int) -> None:
        self._buffer += self._scratch[:nbytes]
        request = self._server.codec.take_request(self._buffer)
        if request is not None:
            self._task = self._server.loop.create_task(self._answer(request))

    def eof_received(self) -> bool:
        """Return whether an answer is still wanted."""
        return self._task is not None and self._server.is_draining

    def connection_lost(self, exc: Exception | None) -> None:
        if self._task is not None:
            self._task.cancel()
            self._server.loop.call_soon(self._server.watchdog.note_cancelled, self._task)  # after the task's turn

    async def _answer(self, request: object) -> None:
        server = self._server
        answer = await server.awaited_answer(partial(server.function, request), request)
        self._task = None
        self._transport.write(answer)
