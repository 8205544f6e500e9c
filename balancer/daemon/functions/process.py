"""One process of a function, as the supervisor sees it.

The control socket carries lines of JSON. The supervisor sends the orders, and later an empty line that asks to drain.
The end of its data asks to exit. The process sends a `Report` after the import, and then as a heartbeat.

Invariant: the process never has root's saved user id, which exec removes. Its process group ends with the supervisor.
"""

import asyncio
import fcntl
import os
import signal
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec

from balancer import python_process
from balancer.config.model import Function
from balancer.daemon.functions.output import Output
from balancer.daemon.processes.worker_process import describe_end, until_ended
from balancer.errors import BalancerError
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.containment import keep_running

log = get_logger()

IMPORT_TIMEOUT = 30.0  # seconds; large libraries need several, and a reload waits meanwhile
SILENCE = 2  # seconds without a heartbeat, in addition to the timeout: a healthy call may hold the GIL
EXIT_GRACE = 5.0  # seconds for threads and `atexit`; a stop waits meanwhile, and `docker stop` allows 10
_REPORT_MAX = 32 << 20  # bytes; the first report has the source of the user's modules
_RUNNER = str(Path(__file__).resolve().with_name("runner.py"))

type Sources = dict[str, tuple[str, str]]
"""The path and the text of the user's modules, by name."""


class FunctionError(BalancerError):
    """The process of a function did not start, has ended, or does not answer."""


class NeedsLoopError(FunctionError):
    """The file creates an asyncio client or task at its import, and no event loop was running."""


class Report(msgspec.Struct, frozen=True):
    problem: str = ""
    sources: Sources = {}
    needs_loop: bool = False


class FunctionProcess:
    """Call `start` first, and `end` in any case."""

    _process: subprocess.Popen[bytes]
    _reports: asyncio.StreamReader
    _orders: asyncio.StreamWriter

    def __init__(self, function: Function) -> None:
        self._function = function
        self._opened = ExitStack()
        self._is_responsive = False
        self._ending: asyncio.Task[None] | None = None
        self._exit: asyncio.Task[int] | None = None

    @property
    def has_ended(self) -> bool:
        return self._exit is None or self._exit.done()

    async def start(self, listener: socket.socket, sources: Sources, *, in_loop: bool = False) -> Sources:
        """Return what the process has imported. Raises FunctionError."""
        function = self._function
        orders = {"file": function.file, "name": function.name, "timeout": function.timeout, "sources": sources}
        orders.update(concurrency=function.concurrency, in_loop=in_loop)
        try:
            ours, theirs = socket.socketpair()
            with theirs:
                self._reports, self._orders = await asyncio.open_unix_connection(sock=ours, limit=_REPORT_MAX)
                self._opened.callback(self._orders.transport.abort)
                self._spawn(theirs.fileno(), listener.fileno())
            self._orders.write(msgspec.json.encode(orders) + b"\n")
            report = await self._report(IMPORT_TIMEOUT)
        except (OSError, FunctionError) as error:
            raise FunctionError(f"{function.file} was not imported: {error}") from error
        self._is_responsive = True
        if report.needs_loop and not in_loop:
            raise NeedsLoopError(report.problem)
        if report.problem:
            raise FunctionError(report.problem)
        log.info(events.FUNCTION_STARTED, function=function.label, pid=self._process.pid)
        return report.sources

    def _spawn(self, control: int, listener: int) -> None:
        interpreter = self._function.interpreter
        python = python_process.interpreter() if interpreter is None else [interpreter, "-I"]
        user, _, starter = os.getresuid()
        lifeline, our_end = os.pipe()
        self._opened.callback(os.close, lifeline)
        self._opened.callback(os.close, our_end)
        self._process = subprocess.Popen(
            [*python, _RUNNER, str(control), str(listener)],
            env=python_process.environ_of(user, starter=starter),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=(control, listener, lifeline),
            start_new_session=True,
        )
        # When our end of the pipe closes, the kernel kills the process group. That needs no help from a stuck process.
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, -self._process.pid)
        fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
        self._opened.callback(self._process.kill)
        self._exit = asyncio.create_task(keep_running("functions", until_ended, self._process))
        assert self._process.stdout is not None
        output = self._opened.enter_context(self._process.stdout).fileno()
        self._opened.callback(Output(self._function.label, output).close)

    async def _report(self, patience: float) -> Report:
        assert self._exit is not None
        for _ in range(2):  # a pause of the supervisor itself uses up only one half
            with suppress(TimeoutError):
                async with asyncio.timeout(patience / 2):
                    try:
                        return msgspec.json.decode(await self._reports.readline(), type=Report)
                    except (ValueError, ConnectionError, msgspec.DecodeError) as error:
                        code = await asyncio.shield(self._exit)
                        raise FunctionError(f"its process ended with {describe_end(code)}") from error
        raise FunctionError(f"its process did not answer for {patience:g} s")

    async def until_broken(self) -> str:
        """Return why the process must be replaced. If only a call is stuck, the process still serves."""
        try:
            while True:
                report = await self._report(self._function.timeout + SILENCE)
                if report.problem:
                    return report.problem
        except FunctionError as error:
            self._is_responsive = False
            await self.end()
            return str(error)

    async def drain(self) -> None:
        """Leave new calls to the replacement, and wait until all others are answered or have timed out."""
        if self._exit is not None and self._ending is None and not self._orders.is_closing():
            self._orders.write(b"\n")
            await asyncio.wait([self._exit], timeout=self._function.timeout + 1)
        await self.end()

    async def end(self) -> None:
        """Let the process exit, and kill it after EXIT_GRACE. One that reads no orders is killed at once."""
        if self._ending is None:
            self._ending = asyncio.create_task(self._end())
        await asyncio.shield(self._ending)  # a stop cancels its callers, and must not shorten the grace

    async def _end(self) -> None:
        with self._opened:
            if self._exit is not None and self._is_responsive:
                if not self._orders.is_closing():
                    self._orders.write_eof()
                await asyncio.wait([self._exit], timeout=EXIT_GRACE)
                if not self._exit.done():
                    error = f"its process did not exit within {EXIT_GRACE:g} s, and was killed"
                    log.error(events.FUNCTION_FAILED, function=self._function.label, error=error)
        if self._exit is not None:
            await asyncio.wait([self._exit], timeout=1)  # a process that waits for a disk ends only later
