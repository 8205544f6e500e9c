"""Runs a program while this process holds a lock or a leadership. If the lock or the leadership is lost, the program is
stopped.

The program has its own process group, so that its child processes are stopped with it. On Linux, the program is killed
if this process is killed. At a terminal, the program is the foreground job, as if the user had started it directly. The
only difference is that Ctrl-Z has no effect. Otherwise, a paused program could resume after another client has got the
lock.
"""

import asyncio
import ctypes
import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from balancer.client.claim import Grant
from balancer.shell_fallback import through_shell

TOKEN_VARIABLE = "BALANCER_FENCING_TOKEN"
KEY_VARIABLE = "BALANCER_LOCK_KEY"

FORWARDED = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)

_POLL = 0.02
_PR_SET_PDEATHSIG = 1  # prctl(2)


class Command:
    """A program with its arguments, which runs once. `grace` is the number of seconds between SIGTERM and SIGKILL."""

    def __init__(self, words: Sequence[str], environ: Mapping[str, str], grace: float) -> None:
        self._words = words
        self._environ = environ
        self._grace = grace
        self._process: asyncio.subprocess.Process | None = None

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.returncode is None

    def signal(self, number: int) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, number)

    async def run(self, grant: Grant) -> int | None:
        """Run the program. Returns its exit status, or 128 + N if signal N ended it. Returns None if the program was
        stopped because `grant` (the lock or leadership) was lost.

        Raises OSError if the program cannot be started. If this coroutine is cancelled, the program is stopped, too.
        """
        environ = {**self._environ, TOKEN_VARIABLE: str(grant.token), KEY_VARIABLE: os.fsdecode(grant.key)}
        with _terminal() as terminal:
            self._process = await _start(self._words, environ, terminal)
            try:
                return await self._end_or_loss(self._process, grant)
            except BaseException:
                await asyncio.shield(self._stop(self._process))
                raise

    async def _end_or_loss(self, process: asyncio.subprocess.Process, grant: Grant) -> int | None:
        ended = asyncio.ensure_future(process.wait())
        lost = asyncio.ensure_future(grant.lost.wait())
        try:
            await asyncio.wait([ended, lost], return_when=asyncio.FIRST_COMPLETED)
        finally:
            lost.cancel()
        if not ended.done():
            await self._stop(process)
            return None
        status = ended.result()
        return status if status >= 0 else 128 - status

    async def _stop(self, process: asyncio.subprocess.Process) -> None:
        """Send SIGTERM to the whole process group, and SIGKILL to the processes that still run after the grace time."""
        self.signal(signal.SIGTERM)
        self.signal(signal.SIGCONT)  # a paused process handles SIGTERM only when it continues
        with suppress(TimeoutError):
            async with asyncio.timeout(self._grace):
                while _exists(process.pid):
                    await asyncio.sleep(_POLL)
        self.signal(signal.SIGKILL)
        await process.wait()


async def _start(words: Sequence[str], environ: Mapping[str, str], terminal: int | None) -> asyncio.subprocess.Process:
    """Start a program as execvp(3) does: the shell runs a script without `#!`. Raises OSError."""
    # The function in `preexec_fn` runs between fork and exec. It would deadlock on any lock that another thread held at
    # the fork. Other threads may be looking up host names now, so the function must not use the resolver's locks.
    prepare = _prepare(os.getpid(), terminal)
    start = partial(asyncio.create_subprocess_exec, env=environ, process_group=0, preexec_fn=prepare)
    try:
        return await start(*words)
    except OSError as error:
        return await start(*through_shell(words, error))


def _exists(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except OSError:
        return False
    return True


def _prepare(parent: int, terminal: int | None) -> Callable[[], None]:
    # Look up `prctl` before the fork, because the lookup needs the lock of the dynamic loader.
    prctl = ctypes.CDLL(None).prctl if sys.platform == "linux" else None

    def prepare() -> None:
        if prctl is not None:
            prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
            # The parent was killed between the fork and prctl. So this process will not get the signal about that
            # death.
            if os.getppid() != parent:
                os._exit(1)
        signal.signal(signal.SIGTSTP, signal.SIG_IGN)
        if terminal is not None:
            os.tcsetpgrp(terminal, os.getpid())
            signal.signal(signal.SIGTTOU, signal.SIG_DFL)

    return prepare


@contextmanager
def _terminal() -> Iterator[int | None]:
    """Yield the terminal if this process is the foreground job. The program can then take over the foreground.

    Otherwise yields None. When the block ends, this process takes the foreground back.
    """
    terminal = 0
    try:
        ours = os.isatty(terminal) and os.tcgetpgrp(terminal) == os.getpgrp()
    except OSError:
        ours = False
    if not ours:
        yield None
        return
    # Ignore SIGTTOU. The `finally` block takes the terminal back while this process is in the background. The kernel
    # then sends this signal, which would stop the process.
    before = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    try:
        yield terminal
    finally:
        with suppress(OSError):
            os.tcsetpgrp(terminal, os.getpgrp())
        signal.signal(signal.SIGTTOU, before)
