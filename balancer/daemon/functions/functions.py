"""Starts the functions of each configuration that is read, keeps them running, and ends those of old generations.

Each reload starts new processes at new sockets. So a request meets the code that belongs to its configuration. The
supervisor owns the listening sockets, so calls wait in the backlog while a process is replaced.

Invariant: the supervisor accepts no connection at these sockets, and so never sees a request.
"""

import asyncio
import os
import shutil
import socket
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from balancer.admin.problem_kinds import FUNCTION_DOWN, Problem
from balancer.backoff import Backoff
from balancer.clock import monotonic
from balancer.config.model import Config, Function
from balancer.daemon.functions.process import FunctionError, FunctionProcess, Sources
from balancer.daemon.workers.messages import Prepare
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

# One endless response keeps its generation in use, although it needs no function any more. So old code has two limits.
RETIRED_SECONDS = 3600
RETIRED_MAX = 4
STABLE_AFTER = 10.0  # seconds of life after which a process is replaced without backoff
_PREFIX = "python-"
_FOLDER_MAX = 80  # bytes; the path of a socket has at most 107


class SupervisedFunction:
    """One version of one function: its socket, and the processes that serve it one after the other."""

    def __init__(self, function: Function) -> None:
        self.function = function
        self.address = b""
        self.start_error = ""  # while no replacement starts
        self._opened = ExitStack()
        self._sources: Sources = {}
        self._processes: set[FunctionProcess] = set()
        self._supervising: asyncio.Task[None] | None = None

    async def start(self, runtime: Path) -> str:
        """Return why the function cannot run, or ""."""
        try:
            # Only our user can enter this folder, whatever the mode of the runtime folder is.
            folder = tempfile.mkdtemp(prefix=_PREFIX, dir=runtime if len(bytes(runtime)) <= _FOLDER_MAX else None)
            self._opened.callback(shutil.rmtree, folder, ignore_errors=True)
            self.address = os.fsencode(os.path.abspath(f"{folder}/socket"))
            listener = self._opened.enter_context(socket.socket(socket.AF_UNIX))
            listener.bind(self.address)
            listener.listen(socket.SOMAXCONN)
            process = await self._new_process(listener)
        except OSError as error:
            return f"{self.function.label}: its socket cannot be opened: {error}"
        except FunctionError as error:
            return str(error)
        self._supervising = asyncio.create_task(self._supervise(listener, process))
        return ""

    async def _new_process(self, listener: socket.socket) -> FunctionProcess:
        process = FunctionProcess(self.function)
        self._processes.add(process)
        try:
            self._sources = await process.start(listener, self._sources)
        except FunctionError:
            await process.end()
            self._processes.remove(process)
            raise
        return process

    async def _supervise(self, listener: socket.socket, process: FunctionProcess) -> None:
        backoff = Backoff(0.01, 0.5)  # short, or a client that can crash the function could keep its route down
        async with asyncio.TaskGroup() as draining:
            while True:
                began = monotonic()
                problem = await process.until_broken()
                log.error(events.FUNCTION_FAILED, function=self.function.label, error=problem)
                if monotonic() - began > STABLE_AFTER:
                    backoff.reset()
                await asyncio.sleep(backoff.next_pause())
                replacement = await self._replacement(listener)
                self.start_error = ""
                draining.create_task(self._drain(process))
                process = replacement

    async def _replacement(self, listener: socket.socket) -> FunctionProcess:
        backoff = Backoff(0.5, 10.0)
        while True:
            try:
                return await self._new_process(listener)
            except FunctionError as error:
                self.start_error = str(error)
                log.error(events.FUNCTION_FAILED, function=self.function.label, error=str(error))  # noqa: TRY400
            await asyncio.sleep(backoff.next_pause())

    async def _drain(self, process: FunctionProcess) -> None:
        await process.drain()
        self._processes.remove(process)

    async def end(self) -> None:
        if self._supervising is not None:
            self._supervising.cancel()
        self._opened.close()
        await asyncio.gather(*(process.end() for process in self._processes))


class Functions:
    """All functions of a daemon. `oldest()` returns the oldest generation that a worker still uses."""

    def __init__(self, runtime: Path, oldest: Callable[[], int], *, after_crash: bool = False) -> None:
        self._runtime = runtime
        self._oldest = oldest
        self._proposed: list[SupervisedFunction] = []
        self._in_use: list[SupervisedFunction] = []
        self._retired: list[list[SupervisedFunction]] = []
        self._retiring: set[asyncio.Task[None]] = set()
        if after_crash:
            for leftover in runtime.glob(f"{_PREFIX}*/socket"):
                shutil.rmtree(leftover.parent, ignore_errors=True)

    def problems(self) -> list[Problem]:
        errors = {each.function.label: each.start_error.splitlines()[0] for each in self._in_use if each.start_error}
        return [
            FUNCTION_DOWN.problem(f"{label}: its process cannot start again: {error}", reason=label)
            for label, error in errors.items()
        ]

    async def propose(self, config: Config) -> tuple[dict[str, bytes], list[str]]:
        """Start the functions of `config`. Return their sockets by key, and all problems. `settle` must follow."""
        wanted = {route.python.key: route.python for route in config.routes if route.python is not None}
        self._proposed = [SupervisedFunction(function) for function in wanted.values()]
        problems = await asyncio.gather(*(each.start(self._runtime) for each in self._proposed))
        sockets = {each.function.key: each.address for each in self._proposed}
        return sockets, sorted(set(problems) - {""})

    async def settle(self, in_use: Prepare) -> None:
        """Keep the functions that the generation `in_use` names."""

        def is_named(functions: list[SupervisedFunction]) -> bool:
            return any(in_use.files.get(each.function.key) == each.address for each in functions)

        if self._in_use and not is_named(self._in_use):
            self._retired.append(self._in_use)
            task = asyncio.create_task(self._retire(self._in_use, in_use.generation))
            self._retiring.add(task)
            task.add_done_callback(self._retiring.discard)
            self._in_use = []
        if is_named(self._proposed):
            self._in_use = self._proposed
        else:
            await _end(self._proposed)
        self._proposed = []

    async def _retire(self, functions: list[SupervisedFunction], successor: int) -> None:
        calls_end = 2 * max(each.function.timeout for each in functions)  # in the queue, and in the function
        for seconds in range(RETIRED_SECONDS):
            await asyncio.sleep(1)
            is_surplus = len(self._retired) - self._retired.index(functions) > RETIRED_MAX
            if self._oldest() >= successor or (is_surplus and seconds >= calls_end):
                break
        await _end(functions)
        self._retired.remove(functions)

    async def close(self) -> None:
        for task in self._retiring:
            task.cancel()
        await asyncio.gather(*map(_end, (self._proposed, self._in_use, *self._retired)))


async def _end(functions: list[SupervisedFunction]) -> None:
    await asyncio.gather(*(each.end() for each in functions))
