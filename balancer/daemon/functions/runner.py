"""The program of a function's process: it imports the user's file, and answers the calls of workers.

Its arguments are two descriptors: the control socket (see `process.py`) and the listening socket. Each connection of a
worker carries one call at a time (see `balancer/proxy/functions/messages.py`). A plain function gets a thread for each
connection, and an async function gets one event loop. So no call passes between threads.

Invariant: this file needs only the standard library of Python 3.9, because the Python of an application runs it.
"""

from __future__ import annotations

import asyncio
import importlib.util
import inspect
import json
import linecache
import os
import reprlib
import selectors
import signal
import socket
import struct
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, CoroutineType, ModuleType
from typing import Any, cast

CALL = struct.Struct("!III")
ANSWER = struct.Struct("!II")
GO_ON = ANSWER.pack(0, 0)
TICK = 0.5  # seconds between two heartbeats; a call is stuck if it outlasts its timeout by this time
TRACEBACK_MAX = 2000  # characters
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)

own_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()


class PinnedLoader(SourceFileLoader):
    """Loads a module from a text. It uses no .pyc file, which can hide a second edit within one second."""

    def __init__(self, name: str, path: str, text: str) -> None:
        super().__init__(name, path)
        self._text = text

    def get_code(self, fullname: str) -> CodeType:
        linecache.cache[self.path] = (len(self._text), None, self._text.splitlines(keepends=True), self.path)
        return compile(self._text, self.path, "exec", dont_inherit=True)


class PinnedModules:
    """Finds the modules in the user's folder, and keeps the path and text of each in `sources`.

    A replacement starts with the `sources` of the first process, so it never sees a file that no reload has accepted.
    """

    def __init__(self, folder: Path, sources: dict[str, tuple[str, str]]) -> None:
        self._folder = folder
        self.sources = sources

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        if name in self.sources:
            return self.pin(name, self.sources[name][0])
        spec = PathFinder.find_spec(name, path)
        stem = self._folder.joinpath(*name.split("."))
        if spec is not None and spec.origin in (f"{stem}.py", f"{stem}/__init__.py"):
            return self.pin(name, str(spec.origin))
        return spec

    def pin(self, name: str, path: str) -> ModuleSpec | None:
        if name not in self.sources:
            self.sources[name] = path, importlib.util.decode_source(Path(path).read_bytes())
        return importlib.util.spec_from_file_location(name, path, loader=PinnedLoader(name, *self.sources[name]))


def execute(spec: ModuleSpec | None) -> ModuleType:
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules.setdefault(spec.name, module)
    spec.loader.exec_module(module)
    return module


def provide_types() -> ModuleType:
    """Make our `balancer.functions` importable, whether this Python has no balancer or another version."""
    try:
        package = importlib.import_module("balancer")
    except ImportError:
        package = sys.modules["balancer"] = ModuleType("balancer")
    path = Path(__file__).parents[2] / "functions.py"
    types = execute(importlib.util.spec_from_file_location("balancer.functions", path))
    vars(package)["functions"] = sys.modules["balancer_client.functions"] = types
    return types


def pack(answer: dict[str, object], body: bytes = b"") -> bytes:
    text = json.dumps(answer).encode()
    return ANSWER.pack(len(text), len(body)) + text + body


def as_texts(values: Mapping[str, object]) -> dict[str, object]:
    """Write integers in decimal. The text of other types, such as None, would hide a mistake."""
    texts = dict(values)
    for name, value in texts.items():
        if type(value) is int:
            texts[name] = str(value)
        elif not isinstance(value, (str, list, tuple)):
            raise TypeError(f"the value of {name} is {reprlib.repr(value)}; give a string or an integer")
    return texts


def pack_error(error: BaseException) -> bytes:
    described = traceback.TracebackException.from_exception(error)
    described.stack[:] = [frame for frame in described.stack if frame.filename != __file__]
    text = "".join(part[: TRACEBACK_MAX // 2] for part in described.format())
    return pack({"type": "Raised", "traceback": text[-TRACEBACK_MAX:].encode(errors="replace").decode()})


class Server:
    """Serves one function. `running` has the start of each call, by its thread or its connection."""

    def __init__(
        self, function: Callable[[Any], Any], types: ModuleType, loop: asyncio.AbstractEventLoop, timeout: float
    ) -> None:
        self.function = function
        self.loop = loop
        self.running: dict[object, float] = {}
        self.is_draining = False
        self._types = types
        self._timeout = timeout
        self._is_async = any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))
        self._uses_loop = self._is_async
        self._connections: list[socket.socket] = []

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
        request_line = lines.partition("\r")[0] or "  "  # an older worker sends none
        scheme, target, encoded = request_line.split(" ", 2)
        values = json.loads(encoded.encode("latin-1")) if encoded else {}
        return self._types.Request(method, host, path, query, lines, client, user, body, scheme, target, values)

    def pack_result(self, result: Any) -> bytes:
        if result is None:
            return GO_ON
        if isinstance(result, self._types.Decision):
            return pack({"type": "Decision", "pool": result.pool, "values": as_texts(result.values)})
        if isinstance(result, self._types.Reply):
            body = result.body.encode() if isinstance(result.body, str) else result.body
            return pack({"type": "Reply", "status": result.status, "headers": as_texts(result.headers)}, body)
        raise TypeError(f"the function returned {reprlib.repr(result)}; return None, a Reply or a Decision")

    async def awaited_answer(self, call: Callable[[], Any]) -> bytes:
        try:
            return self.pack_result(await call())
        except BaseException as error:  # noqa: BLE001 - even sys.exit() fails only this request
            return pack_error(error)

    def _plain_answer(self, request: object) -> bytes:
        result = self.function(request)
        if not isinstance(result, CoroutineType):
            return self.pack_result(result)
        # A plain decorator hides an async function.
        answer = asyncio.run_coroutine_threadsafe(self.awaited_answer(lambda: result), self.loop)
        self._uses_loop = True
        try:
            return answer.result(self._timeout + TICK / 2)  # after the worker's timeout, and before it counts as stuck
        finally:
            answer.cancel()

    def watch(self, control: socket.socket, listener: socket.socket) -> None:
        """Accept connections and send heartbeats, until the supervisor asks to drain."""
        selector = selectors.PollSelector()
        selector.register(control, selectors.EVENT_READ)
        selector.register(listener, selectors.EVENT_READ)
        heartbeat_at = 0.0
        while all(key.fileobj is listener for key, _ in selector.select(TICK)):
            with suppress(BlockingIOError, ConnectionError):
                self._accept(listener)
            now = time.monotonic()
            if now >= heartbeat_at:
                heartbeat_at = now + TICK
                self._connections = [each for each in self._connections if each.fileno() >= 0]
                report(control, problem=self._stuck_call(now - self._timeout - TICK))
                if self._uses_loop:  # a task in the background can block the loop, too
                    self.running.setdefault(self.loop, now)
                    self.loop.call_soon_threadsafe(self.running.pop, self.loop, None)
        # Calls that have arrived are still answered. Later ones get EPIPE, so workers send them to the replacement.
        self.is_draining = True
        for connection in self._connections:
            with suppress(OSError):  # already closed
                connection.shutdown(socket.SHUT_RD)

    def _stuck_call(self, began_before: float) -> str:
        for caller, began in self.running.copy().items():
            if began < began_before:
                thread = caller if isinstance(caller, int) else threading.main_thread().ident
                stack = traceback.format_stack(sys._current_frames().get(thread or 0), limit=8)
                return "a call is stuck:\n" + "".join(stack)
        return ""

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
            threading.Thread(target=self._serve_plain, args=(connection,), daemon=True).start()

    def _serve_plain(self, connection: socket.socket) -> None:
        thread = threading.get_ident()
        buffer = bytearray()
        with connection, suppress(ConnectionError):  # the worker closes the connection after a timeout
            while data := connection.recv(65536):
                buffer += data
                request = self.take_request(buffer)
                if request is None:
                    continue
                self.running[thread] = time.monotonic()
                try:
                    answer = self._plain_answer(request)
                except BaseException as error:  # noqa: BLE001 - even sys.exit() fails only this request
                    answer = pack_error(error)
                del self.running[thread], request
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
        request = self._server.take_request(self._buffer)
        if request is not None:
            self._task = self._server.loop.create_task(self._answer(request))

    def eof_received(self) -> bool:
        """Return whether an answer is still wanted."""
        return self._task is not None and self._server.is_draining

    def connection_lost(self, exc: Exception | None) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _answer(self, request: object) -> None:
        server = self._server
        server.running[self] = time.monotonic()
        answer = await server.awaited_answer(partial(server.function, request))
        del server.running[self]
        self._task = None
        self._transport.write(answer)


def report(control: socket.socket, problem: str = "", **fields: object) -> None:
    fields["problem"] = problem[:TRACEBACK_MAX].encode(errors="replace").decode()
    control.sendall(json.dumps(fields).encode() + b"\n")


def import_problem(error: BaseException, file: Path, modules: PinnedModules) -> str:
    """Describe `error` with the innermost line of the user's own files."""
    if isinstance(error, SyntaxError) and error.filename:
        return f"{error.filename}:{error.lineno}: {type(error).__name__}: {error.msg}"
    own = {path for path, _ in modules.sources.values()}
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename in own]
    place = f"{frames[-1].filename}:{frames[-1].lineno}" if frames else file
    return f"{place}: {type(error).__name__}: {error}"


def ignore_signal(number: int, frame: object) -> None:
    """Unlike SIG_IGN, a handler is not inherited by the programs that the function starts."""


def become_child() -> None:
    """After a fork, as in multiprocessing: obey `terminate()`, and do not hide the end of the parent from its peers."""
    for each in own_sockets:
        each.close()
    for number in SIGNALS:
        if signal.getsignal(number) is ignore_signal:
            signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)


def main() -> None:
    control, listener = (socket.socket(fileno=int(number)) for number in sys.argv[1:])
    control.set_inheritable(False)
    listener.set_inheritable(False)
    listener.setblocking(False)
    # A service manager may signal all processes, but workers need the function until they have finished.
    for number in SIGNALS:
        signal.signal(number, ignore_signal)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    own_sockets.update((control, listener))
    os.register_at_fork(
        before=partial(signal.pthread_sigmask, signal.SIG_BLOCK, SIGNALS),  # or the child ignores an early signal
        after_in_parent=partial(signal.pthread_sigmask, signal.SIG_UNBLOCK, SIGNALS),
        after_in_child=become_child,
    )
    # Otherwise each call interrupts a worker on the same core, and both lose their CPU caches.
    with suppress(OSError):  # a sandbox may forbid it
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    sys.stdout = sys.stderr  # which is flushed after each line
    with control.makefile("rb") as lines:
        orders = json.loads(lines.readline())
    file = Path(orders["file"])
    types = provide_types()
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    modules = PinnedModules(file.parent, orders["sources"])
    sys.meta_path.insert(sys.meta_path.index(PathFinder), modules)
    sys.path.insert(0, str(file.parent))
    try:
        os.chdir(file.parent)
        function = getattr(execute(modules.pin(file.stem, str(file))), orders["name"])
        inspect.signature(function, follow_wrapped=False).bind("request")
    except BaseException as error:  # noqa: BLE001 - the supervisor refuses the file with this text
        report(control, import_problem(error, file, modules))
        return
    report(control, sources=modules.sources)
    server = Server(function, types, loop, orders["timeout"])
    threading.Thread(target=server.watch, args=(control, listener), daemon=True).start()
    loop.run_forever()


if __name__ == "__main__":
    main()
