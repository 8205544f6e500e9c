"""Starts the functions of each configuration that is read, keeps them running, and ends those of old generations.

Each reload starts new processes at new sockets. So a request meets the code that belongs to its configuration. The
supervisor owns the listening sockets, so calls wait in the backlog while a process is replaced. After a failed import,
calls are refused at once until another import succeeds.

Invariant: the supervisor accepts no connection at these sockets, and so never sees a request.
"""

import asyncio
import os
import shutil
import socket
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, suppress
from importlib.util import decode_source
from pathlib import Path
from typing import NamedTuple

from balancer.admin.problems.kinds import FUNCTION_DOWN, Problem
from balancer.backoff import Backoff
from balancer.clock import monotonic
from balancer.config.model import Config, Function
from balancer.daemon.functions.process import FunctionError, FunctionProcess, NeedsLoopError, Sources
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.part import Part
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.containment import keep_running
from balancer.transport.scheduling.races import until_set

log = get_logger()

# One endless response keeps its generation in use, although it needs no function any more. So old code has two limits.
RETIRED_SECONDS = 3600
RETIRED_MAX = 4
STABLE_AFTER = 10.0  # seconds of life after which a process is replaced without backoff
COLD_START_WAIT = 1.0  # seconds for which other routes wait for an import; calls then wait in the backlog
_PREFIX = "python-"
_FOLDER_MAX = 80  # bytes; the path of a socket has at most 107


class SupervisedFunction:
    """One version of one function: its socket, and the processes that serve it one after the other."""

    _listener: socket.socket

    def __init__(self, function: Function) -> None:
        self.function = function
        self.address = b""
        self.start_error = ""  # while no process starts
        self._opened = ExitStack()
        self._sources: Sources = {}
        self._in_loop = False
        self._processes: set[FunctionProcess] = set()
        self._serving: FunctionProcess | None = None
        self._supervising: asyncio.Task[None] | None = None
        self._tried = asyncio.Event()

    async def start(self, runtime: Path, *, may_fail: bool = False) -> str:
        """Return why the function cannot run, or "". With `may_fail`, a failed or slow import goes on unawaited."""
        try:
            # Only our user can enter this folder, whatever the mode of the runtime folder is.
            folder = tempfile.mkdtemp(prefix=_PREFIX, dir=runtime if len(bytes(runtime)) <= _FOLDER_MAX else None)
            self._opened.callback(shutil.rmtree, folder, ignore_errors=True)
            self.address = os.fsencode(os.path.abspath(f"{folder}/socket"))
            self._listener = self._opened.enter_context(socket.socket(socket.AF_UNIX))
            self._listener.bind(self.address)
            self._listener.listen(socket.SOMAXCONN)
            self._serving = None if may_fail else await self._new_process()
        except OSError as error:
            return f"{self.function.label}: its socket cannot be opened: {error}"
        except FunctionError as error:
            return str(error)
        self._supervising = asyncio.create_task(keep_running("functions", self._supervise))
        if may_fail:
            self.start_error = "the import has not finished yet"
            await until_set(self._tried, COLD_START_WAIT)
        return ""

    def is_unchanged(self) -> bool:
        """Whether the disk has the user's modules as they were imported. This blocks."""
        try:
            return all(decode_source(Path(path).read_bytes()) == text for path, text in self._sources.values())
        except OSError, SyntaxError, ValueError:
            return False

    async def _new_process(self) -> FunctionProcess:
        process = FunctionProcess(self.function)
        self._processes.add(process)
        try:
            self._sources = await process.start(self._listener, self._sources, in_loop=self._in_loop)
        except FunctionError as error:
            await process.end()
            self._processes.remove(process)
            if not isinstance(error, NeedsLoopError):
                raise
            # A running loop is only the second choice, because `asyncio.run` and Django's queries refuse it.
            self._in_loop = True
            return await self._new_process()
        return process

    async def _supervise(self) -> None:
        self._serving = self._serving or await self._start_persistently()
        backoff = Backoff(0.01, 0.5)  # short, or a client that can crash the function could keep its route down
        async with asyncio.TaskGroup() as draining:
            while True:
                began = monotonic()
                problem = await self._serving.until_broken()
                log.error(events.FUNCTION_FAILED, function=self.function.label, error=problem)
                if monotonic() - began > STABLE_AFTER:
                    backoff.reset()
                await asyncio.sleep(backoff.next_pause())
                replacement = await self._start_persistently()
                draining.create_task(self._drain(self._serving))
                self._serving = replacement

    async def _start_persistently(self) -> FunctionProcess:
        backoff = Backoff(0.5, 4.0)
        while True:
            try:
                process = await self._new_process()
                self.start_error = ""
                return process
            except FunctionError as error:
                if str(error) != self.start_error:
                    log.error(events.FUNCTION_FAILED, function=self.function.label, error=str(error))  # noqa: TRY400
                self.start_error = str(error)
            finally:
                self._tried.set()
            if all(each.has_ended for each in self._processes):
                self._refuse_calls()
            await asyncio.sleep(backoff.next_pause())

    def _refuse_calls(self) -> None:
        """Swap the socket for one that does not listen yet. The next process that has imported the file listens."""
        path = self.address[:-1]
        # After an error, the old socket stays, and calls fail at their timeout instead.
        with suppress(OSError), socket.socket(socket.AF_UNIX) as refusing:
            refusing.bind(path)
            os.replace(path, self.address)
            os.dup2(refusing.fileno(), self._listener.fileno(), inheritable=False)

    async def _drain(self, process: FunctionProcess) -> None:
        await process.drain()
        self._processes.remove(process)

    async def end(self) -> None:
        if self._supervising is not None:
            self._supervising.cancel()
        self._opened.close()
        await asyncio.gather(*(process.end() for process in self._processes))


class Proposal(NamedTuple):
    """`sockets` are by the key of the function. `problems` refuse the configuration."""

    sockets: dict[str, bytes]
    problems: list[str]
    warnings: list[str]


class Functions(Part):
    """All functions of a daemon. `oldest()` returns the oldest generation that a worker still uses."""

    def __init__(self, runtime: Path, oldest: Callable[[], int], *, after_crash: bool = False) -> None:
        self._runtime = runtime
        self._oldest = oldest
        self._proposed: list[SupervisedFunction] = []
        self._in_use: list[SupervisedFunction] = []
        self._retired: list[list[SupervisedFunction]] = []
        self._retiring = Background()
        if after_crash:
            for leftover in runtime.glob(f"{_PREFIX}*/socket"):
                shutil.rmtree(leftover.parent, ignore_errors=True)

    def problems(self) -> list[Problem]:
        errors = {each.function.label: each.start_error.splitlines()[0] for each in self._in_use if each.start_error}
        return [
            FUNCTION_DOWN.problem(f"{label}: its process cannot start: {error}", reason=label)
            for label, error in errors.items()
        ]

    async def propose(self, config: Config, *, may_fail: bool = False) -> Proposal:
        """Start the functions of `config`. `may_fail` is for a cold start. `settle` must follow."""
        wanted = {route.python.key: route.python for route in config.routes if route.python is not None}
        self._proposed = [SupervisedFunction(function) for function in wanted.values()]
        problems = await asyncio.gather(*(each.start(self._runtime, may_fail=may_fail) for each in self._proposed))
        in_use = {each.function.key: each for each in self._in_use}
        proposal = Proposal({}, [], [])
        for new, problem in zip(self._proposed, problems, strict=True):
            key = new.function.key
            old = in_use.get(key)
            if not problem:
                proposal.sockets[key] = new.address
            elif old is not None and await asyncio.to_thread(old.is_unchanged):
                proposal.sockets[key] = old.address
                state = "stays down" if old.start_error else "keeps its old process"
                proposal.warnings.append(f"warning: function {new.function.label} {state}: {problem}")
            elif problem not in proposal.problems:
                proposal.problems.append(problem)
        return proposal

    async def settle(self, in_use: Prepare) -> None:
        """Keep the functions that the generation `in_use` names."""
        known = (*self._in_use, *self._proposed)
        named = [each for each in known if in_use.files.get(each.function.key) == each.address]
        if replaced := [each for each in self._in_use if each not in named]:
            self._retired.append(replaced)
            self._retiring.start(keep_running("functions", self._retire, replaced, in_use.generation))
        self._in_use = named
        await _end([each for each in self._proposed if each not in named])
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
        self._retiring.cancel()
        await asyncio.gather(*map(_end, (self._proposed, self._in_use, *self._retired)))


async def _end(functions: list[SupervisedFunction]) -> None:
    await asyncio.gather(*(each.end() for each in functions))
