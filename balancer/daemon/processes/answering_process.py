"""A child process that answers the supervisor's questions. The child reads the questions from its standard input, and
writes the answers to its standard output. There are two such processes: one reads the configuration, the other orders
certificates.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from balancer.daemon.privileges.privileges import as_starter
from balancer.daemon.processes.fork_server import Child
from balancer.daemon.processes.worker_process import describe_end, until_ended
from balancer.transport.sockets.linux import memfd_create

_LINE_MAX: Final = 1 << 20
"""The maximum length of an answer in bytes. Each answer is one line. A certificate with its chain has 10 KB."""
_OUTPUT_MAX: Final = 2000  # only this many bytes at the end of the process's error output are read

type Spawn = Callable[[int, int], Child]


class AnsweringProcess(msgspec.Struct, frozen=True):
    """The running process, our end of the channel to it, and a file in memory with its error output."""

    process: Child
    answers: asyncio.StreamReader
    questions: asyncio.StreamWriter
    errors: int

    async def end(self, patience: float = 0.0) -> str:
        """End the process, and return a text with its exit code and the last line of its error output.

        The process has `patience` seconds to end by itself. After that, it is killed.
        """
        self.questions.close()
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(patience):
                    await until_ended(self.process)
            with as_starter():
                self.process.kill()  # has no effect if the process has ended
            code = await until_ended(self.process)
            size = os.fstat(self.errors).st_size
            output = os.pread(self.errors, _OUTPUT_MAX, max(0, size - _OUTPUT_MAX)).decode("utf-8", "replace")
            last = output.strip().rpartition("\n")[2]
            return f"{describe_end(code)}: {last}" if last else describe_end(code)
        finally:
            os.close(self.errors)


async def start(spawn: Spawn) -> AnsweringProcess:
    """Start a process by calling `spawn(channel, errors)` with two descriptors for the process. Raises OSError."""
    ours, theirs = socket.socketpair()
    with theirs:
        answers, questions = await asyncio.open_unix_connection(sock=ours, limit=_LINE_MAX)
        errors = memfd_create("errors")
        try:
            return AnsweringProcess(spawn(theirs.fileno(), errors), answers, questions, errors)
        except OSError:
            questions.close()
            os.close(errors)
            raise
