"""A job: a user's program with all processes that it starts. This is the command's side; `reaper` has the other."""

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager

import click

from balancer import clock, python_process
from balancer.cli.job import reaper
from balancer.client.grant import Grant

TOKEN_VARIABLE = "BALANCER_FENCING_TOKEN"
KEY_VARIABLE = "BALANCER_LOCK_KEY"

# Exit statuses, as those of timeout(1) and env(1).
FAILED = 125
NOT_RUNNABLE = 126
NOT_FOUND = 127

GRACE = 2.0
_MIN_UPDATE_INTERVAL = 0.01  # seconds between two deadlines for the reaper


class JobError(click.ClickException):
    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self.exit_code = exit_code  # type: ignore[misc]


class Job:
    """A job that runs once. `grace` is the number of seconds between SIGTERM and SIGKILL.

    Raises JobError if the program is missing, so that nobody waits for a lock in vain.
    """

    def __init__(self, words: Sequence[str], environ: Mapping[str, str], grace: float = GRACE) -> None:
        if shutil.which(words[0]) is None:
            if os.path.exists(words[0]):
                raise JobError(f"{words[0]} cannot be run", NOT_RUNNABLE)
            raise JobError(f"{words[0]} does not exist", NOT_FOUND)
        self._words = words
        self._environ = dict(environ)
        self._grace = grace
        self._orders: int | None = None

    @property
    def running(self) -> bool:
        return self._orders is not None

    def set_variable(self, name: str, value: str) -> None:
        self._environ[name] = value

    def send_signal(self, number: int) -> None:
        self._order(f"signal {number:d}")

    async def run(self, grant: Grant | None = None) -> int:
        """Run until the last process has ended. Returns the program's exit status, or 128 + N if signal N ended it.

        The loss of `grant` stops the job and raises LockLostError. Cancelling stops it too. Raises JobError.
        """
        if grant is not None:
            if not grant.held:
                raise grant.loss()
            self._environ[TOKEN_VARIABLE] = str(grant.token)
            self._environ[KEY_VARIABLE] = os.fsdecode(grant.key)
        try:
            outcome = await self._supervise(grant)
        except OSError as error:
            outcome = f"error {error.strerror}"
        match outcome.split(maxsplit=1):
            case ["exit", number]:
                returncode = int(number)
                return returncode if returncode >= 0 else 128 - returncode
            case ["expired"] if grant is not None:
                grant.lease.lose("it was not renewed in time")
                raise grant.loss()
            case ["error", reason]:
                raise JobError(f"{self._words[0]} cannot be run: {reason}", NOT_RUNNABLE)
        raise JobError(f"{self._words[0]} was killed with its parent process; its children may still run", FAILED)

    async def _supervise(self, grant: Grant | None) -> str:
        with _ctrl_z_ignored(), self._reaper() as report:
            outcome = asyncio.create_task(asyncio.to_thread(os.read, report, 4096))
            try:
                if grant is None:
                    await asyncio.wait([outcome])
                else:
                    await self._extend_deadline(grant, outcome)
            finally:
                self._order("deadline 0")
                await asyncio.wait([outcome])
            return outcome.result().decode()

    async def _extend_deadline(self, grant: Grant, outcome: asyncio.Task[bytes]) -> None:
        """Pass renewals on to the reaper, until the job ends or the grant is lost."""
        lost = asyncio.create_task(grant.lost.wait())
        try:
            while grant.held and not outcome.done():
                self._order(f"deadline {clock.monotonic() + grant.remaining}")
                interval = max(_MIN_UPDATE_INTERVAL, grant.remaining / 10)
                await asyncio.wait([outcome, lost], timeout=interval, return_when=asyncio.FIRST_COMPLETED)
        finally:
            lost.cancel()

    def _order(self, line: str) -> None:
        assert self._orders is not None
        os.write(self._orders, f"{line}\n".encode())

    @contextmanager
    def _reaper(self) -> Iterator[int]:
        """Start the reaper, and yield the pipe with its report."""
        with ExitStack() as stack:
            orders_reader, orders = os.pipe()
            stack.callback(os.close, orders_reader)  # kept open, so that an order after the job's end is no error
            stack.callback(os.close, orders)
            report, report_writer = os.pipe()
            stack.callback(os.close, report)
            try:
                process = self._spawn(orders_reader, report_writer)
            finally:
                os.close(report_writer)
            self._orders = orders
            try:
                yield report
            finally:
                self._orders = None
        process.wait()

    def _spawn(self, orders: int, report: int) -> subprocess.Popen[bytes]:
        # `pass_fds` would close the descriptors that the job must inherit.
        os.set_inheritable(orders, True)
        os.set_inheritable(report, True)
        argv = python_process.command(reaper.__name__, str(orders), str(report), str(self._grace), *self._words)
        group = None if reaper.has_terminal() else 0
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, reaper.BLOCKED)
        try:
            return subprocess.Popen(argv, env=self._environ, close_fds=False, process_group=group)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)


@contextmanager
def _ctrl_z_ignored() -> Iterator[None]:
    """A paused command renews nothing, so Ctrl-Z would cost the lock. The job inherits this setting."""
    handler = signal.signal(signal.SIGTSTP, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGTSTP, handler)
