"""`python task_faults.py run FILE` is a daemon in whose tasks a test can raise errors. `Tasks` is the test's side.

Each process with an event loop answers at an abstract Unix socket that is named after its id. It finds its tasks by
itself, and leaves out those that only wait for other tasks, because none of our code runs there.
"""

import asyncio
import json
import os
import socket
import sys
from collections.abc import Coroutine, Iterator
from importlib import import_module
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

import uvloop

_WAITS_FOR_TASKS = ("keep_running", "TaskGroup.__aexit__", "TaskGroup._aexit")
_CHANNEL = "channel"
_numbers = count()


class InjectedError(Exception):
    pass


class Tasks:
    def __init__(self, pid: int) -> None:
        self._pid = pid

    def living(self) -> dict[str, int]:
        """The name and the serial number of each task."""
        return dict(json.loads(self._ask("")))

    def raise_in(self, name: str) -> None:
        self._ask(name)

    def break_channel(self) -> None:
        """Do what an error in the handler of a message does to a worker."""
        self._ask(_CHANNEL)

    def _ask(self, name: str) -> bytes:
        with socket.socket(socket.AF_UNIX) as sock, sock.makefile("rb") as answer:
            sock.settimeout(60)
            sock.connect(_address(self._pid))
            sock.sendall(f"{name}\n".encode())
            return answer.read()


def program(folder: Path) -> list[str]:
    """Return a command for `Daemon`. It is a script, so that the keeper starts replacements in the same way."""
    script = folder / "faulty-balancer"
    script.write_text(f"#!{sys.executable}\n{Path(__file__).read_text()}")
    script.chmod(0o755)
    return [str(script)]


class _Work(Coroutine[Any, Any, Any]):
    """A coroutine that can get an InjectedError in place of a cancellation."""

    def __init__(self, work: Any) -> None:
        self.work = work
        self.number = next(_numbers)
        self.is_armed = False

    def send(self, value: Any) -> Any:
        return self.work.send(value)

    def throw(self, error: Any, *_: Any) -> Any:
        if self.is_armed:
            self.is_armed = False
            task: Any = asyncio.current_task()
            task.uncancel()
            error = InjectedError()
        return self.work.throw(error)

    def close(self) -> None:
        self.work.close()

    def __await__(self) -> Any:
        return self.work.__await__()

    def name(self) -> str:
        """Return "" for a task that is left out."""
        frames = list(self._frames())
        if not frames or not frames[0].f_globals["__name__"].startswith("balancer."):
            return ""
        if "keep_running" in frames[0].f_code.co_name or frames[-1].f_code.co_qualname in _WAITS_FOR_TASKS:
            return ""
        part = frames[0].f_locals.get("part")  # many tasks of the cluster have the same function
        return frames[0].f_code.co_qualname + (f" {part}" if isinstance(part, str) else "")

    def _frames(self) -> Iterator[FrameType]:
        work = self.work
        while frame := getattr(work, "cr_frame", None):
            yield frame
            work = work.cr_await


def _address(pid: int) -> str:
    return f"\0task-faults-{pid}"


def _answer(listener: socket.socket) -> None:
    running: set[Any] = asyncio.all_tasks()
    tasks = {task.get_coro().name(): task for task in sorted(running, key=lambda each: each.get_coro().number)}
    tasks.pop("", None)
    with listener.accept()[0] as sock, sock.makefile() as question:
        name = question.readline().strip()
        if name == _CHANNEL:
            tasks["Worker._run_commands"].get_coro().work.cr_frame.f_locals["self"]._channel._fail("injected")
        elif name:
            tasks[name].get_coro().is_armed = True
            tasks[name].cancel()
        sock.sendall(json.dumps({name: task.get_coro().number for name, task in tasks.items()}).encode())


def _new_loop() -> uvloop.Loop:
    modules: dict[str, Any] = sys.modules
    certificates: Any = import_module("balancer.daemon.acme.automatic_certificates")
    certificates._AFTER_ERROR = 0.1
    modules["balancer.transport.scheduling.containment"].LONGEST_PAUSE = 0.1
    loop = uvloop.Loop()
    loop.set_task_factory(lambda loop, work, **options: asyncio.Task(_Work(work), loop=loop, **options))
    listener = socket.create_server(_address(os.getpid()), family=socket.AF_UNIX)
    loop.add_reader(listener, _answer, listener)
    return loop


if __name__ == "__main__":
    uvloop.new_event_loop = _new_loop
    from balancer.cli.main import main

    main()
