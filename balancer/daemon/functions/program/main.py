"""Starts and ends the process. Its arguments are two descriptors: the control socket (see `../process.py`) and the
socket for calls.
"""

from __future__ import annotations

import asyncio
import atexit
import inspect
import json
import logging
import os
import signal
import socket
import sys
import threading
import warnings
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from . import compressed_files, streams
from .codec import Codec
from .server import Server, own_sockets, report
from .tracebacks import Tracebacks
from .user_code import import_file, provide_types

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
JOIN_TIMEOUT = 3.0  # seconds for threads and tasks at the end; the rest of the supervisor's grace is for `atexit`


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


def prepare_process(control: socket.socket, listener: socket.socket) -> None:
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
    streams.prepare()
    atexit.register(streams.flush_files)  # it runs after the user's handlers
    atexit.register(compressed_files.close_held)
    atexit.register(streams.let_gzip_files_close)


def load(orders: dict[str, Any]) -> Callable[[Any], Any]:
    file = Path(orders["file"])
    os.chdir(file.parent)
    function: Callable[[Any], Any] = getattr(import_file(file, orders["sources"]), orders["name"])
    try:
        inspect.signature(function, follow_wrapped=False).bind("request")
    except TypeError as error:
        raise TypeError(f"{error}; write def {orders['name']}(request)") from error
    return function


async def load_in_loop(orders: dict[str, Any]) -> Callable[[Any], Any]:
    return load(orders)


def place_of(function: Callable[[Any], Any], file: str) -> str:
    code = getattr(inspect.unwrap(function), "__code__", None)
    return file if code is None else f"{code.co_filename}:{code.co_firstlineno}"


def serve_until_end(server: Server, control: socket.socket, listener: socket.socket, concurrency: int) -> None:
    server.serve(listener, concurrency)
    while control.recv(64):
        pass
    limit_join()
    server.loop.call_soon_threadsafe(stop_after, threading.current_thread(), server.loop)


def stop_after(serving: threading.Thread, loop: asyncio.AbstractEventLoop) -> None:
    """The thread refers to the function. If it outlived the exit, Python would not close the function's files."""
    serving.join()
    loop.stop()


def limit_join() -> None:
    """Python runs `atexit` only after all threads have ended, and a stuck call or an endless thread never does."""
    exiting = threading.RLock()  # never released: only the thread that comes first runs the handlers
    atexit.register(exiting.acquire)
    timer = threading.Timer(JOIN_TIMEOUT, exit_without_join, [exiting])
    timer.daemon = True
    timer.start()


def exit_without_join(exiting: threading.RLock) -> None:
    exiting.acquire()
    streams.write_record(logging.WARNING, f"a thread or task still runs after {JOIN_TIMEOUT:g} s; the process ends")
    atexit._run_exitfuncs()
    compressed_files.close_all()
    os._exit(0)


def cancel_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Like the end of `asyncio.run`. But the loop stays open, so that `atexit` can close a client with it."""
    tasks = asyncio.all_tasks(loop)
    for task in tasks:
        task.cancel()
    if tasks:
        loop.run_until_complete(asyncio.wait(tasks))
    loop.run_until_complete(loop.shutdown_asyncgens())


def main() -> None:
    control, listener = (socket.socket(fileno=int(number)) for number in sys.argv[1:])
    prepare_process(control, listener)
    with control.makefile("rb") as lines:
        orders = json.loads(lines.readline())
    sources = orders["sources"]
    codec = Codec(provide_types())
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    try:
        function = loop.run_until_complete(load_in_loop(orders)) if orders.get("in_loop") else load(orders)
    except BaseException as error:  # noqa: BLE001 - the supervisor refuses the file with this text
        warnings.filterwarnings("ignore", "coroutine .* was never awaited")  # only a consequence
        problem = Tracebacks(sources, orders["file"]).of_import(error)
        report(control, problem=problem, needs_loop="no running event loop" in problem)
        limit_join()
    else:
        asyncio.set_event_loop(loop)  # `asyncio.run` in the file has unset it
        listener.listen(socket.SOMAXCONN)
        report(control, sources=sources)
        tracebacks = Tracebacks(sources, place_of(function, orders["file"]))
        server = Server(function, codec, tracebacks, loop=loop, control=control, timeout=orders["timeout"])
        concurrency = orders["concurrency"]
        threading.Thread(target=serve_until_end, args=(server, control, listener, concurrency), daemon=True).start()
        loop.run_forever()
    cancel_tasks(loop)
