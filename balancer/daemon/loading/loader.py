"""Loader: reads and checks the configuration in another process, so that the supervisor can do other work meanwhile.

The process comes from the fork server when it is needed. It then stays alive for a while, because questions often come
in a row. If the process fails, the loader raises no exception, but returns the reason as a problem of the
configuration.

If root started the daemon, the process runs as root, even if the supervisor has changed its user. The reason is that
the configuration file and the TLS keys may be readable only by root. It opens all other files as `user`; see
`path_origins`.
"""

import asyncio
import os
from collections.abc import Sequence
from typing import cast

import msgspec
from msgspec.structs import replace

from balancer.config.model import Config
from balancer.daemon.loading.answer_decoder import AnswerDecoder
from balancer.daemon.loading.file_contents import FileContents
from balancer.daemon.loading.loader_messages import (
    LENGTH,
    Answer,
    BadConfig,
    GoodConfig,
    Replacements,
    Sources,
)
from balancer.daemon.loading.tls_files import TlsFiles
from balancer.daemon.privileges import root_paths
from balancer.daemon.processes import answering_process, fork_server
from balancer.daemon.processes.answering_process import AnsweringProcess
from balancer.daemon.processes.fork_server import Child, Program
from balancer.daemon.processes.worker_process import wait_while_working
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.races import started

ENTRY = "balancer.daemon.load_config"
# While the process reads one configuration, it may use this many seconds of CPU time. It may also be idle for this
# long. The largest allowed file has 4 MiB, which takes a few seconds. Time in which the process waits for a core does
# not count.
DEADLINE = 30.0
IDLE = 30.0  # the process ends after this many seconds without a question
_ENDS_WITHIN = 1.0  # a process that does not answer has this many seconds to end before it is killed


class Loader:
    """Loads the configuration at `path` and the files that it refers to, as often as needed.

    `config` and `memo` come from an earlier load, and make the first one cheaper.
    """

    def __init__(
        self,
        path: str,
        *,
        config: Config | None = None,
        memo: bytes = b"",
        deadline: float = DEADLINE,
        idle: float = IDLE,
    ) -> None:
        self._path = os.path.abspath(path)
        self._memo = memo  # kept here, because the process ends between reloads
        self._decoder = AnswerDecoder(config)
        self._deadline = deadline
        self._idle = idle
        self._reading: AnsweringProcess | None = None
        self._end: asyncio.TimerHandle | None = None
        self._turn = asyncio.Lock()
        self._reaping = Background()

    async def load(self, sources: Sources | None = None) -> GoodConfig | BadConfig:
        """Read the configuration file again, and return the result. A busy machine can need minutes for this."""
        sources = replace(sources or Sources(), memo=self._memo)
        question = b"" if sources == Sources() else msgspec.json.encode(sources)
        # The cast is safe, because only the question of `read_replaced` is answered with FileContents.
        answer = cast("GoodConfig | BadConfig", await self._answer(question))
        if isinstance(answer, GoodConfig):
            self._memo = answer.memo
        return answer

    async def read_replaced(self, wanted: Sequence[TlsFiles | str]) -> FileContents:
        """Return the contents of the usable files in `wanted`.

        For the format of `wanted`, see `file_contents.read_replaced`.
        """
        replacements = Replacements(list(wanted), os.getgid(), root_paths.in_use())
        answer = await self._answer(msgspec.json.encode(Sources(replacements=replacements)))
        if isinstance(answer, BadConfig):
            return FileContents({}, answer.problems)
        return cast("FileContents", answer)

    async def _answer(self, question: bytes) -> Answer:
        """Ask the process, and return its answer, or a BadConfig if it gives none. Concurrent calls run one by one."""
        async with self._turn:
            if self._end is not None:
                self._end.cancel()
            kept = self._reading is not None
            try:
                answer = await self._ask(question)
                if answer is None and kept:  # the process has ended while it was idle, so ask a new process
                    await self._explain_end()
                    answer = await self._ask(question)
            except TimeoutError:
                await self._discard()
                return BadConfig((f"the configuration could not be read within {self._deadline:g} s",))
            except OSError as error:
                return BadConfig((f"the process that reads the configuration cannot be started: {error.strerror}",))
            if answer is None:
                return BadConfig((await self._explain_end(),))
            self._end = asyncio.get_running_loop().call_later(self._idle, self.close)
            return answer

    def close(self) -> None:
        """Ask the process to end."""
        if self._end is not None:
            self._end.cancel()
        reading, self._reading = self._reading, None
        if reading is not None:
            self._reaping.start(reading.end(self._deadline))

    async def _ask(self, question: bytes) -> Answer | None:
        """Return the answer to a question, or None if the process ended without an answer.

        Raises TimeoutError if the process hangs.
        """
        if self._reading is None:
            self._reading = await answering_process.start(self._spawn)
        with started([self._exchange(self._reading, question)]) as (answer,):
            if not await wait_while_working(self._reading.process.pid, {answer}, self._deadline, most=self._deadline):
                raise TimeoutError
            return answer.result()

    async def _exchange(self, reading: AnsweringProcess, question: bytes) -> Answer | None:
        try:
            reading.questions.write(question + b"\n")
            await reading.questions.drain()
            length = int.from_bytes(await reading.answers.readexactly(LENGTH), "little")
            message = await reading.answers.readexactly(length)
        except asyncio.IncompleteReadError, ConnectionError:
            return None
        return self._decoder.decode(message)

    def _spawn(self, channel: int, errors: int) -> Child:
        streams = {0: channel, 1: channel, 2: errors}
        program = Program(ENTRY, self._path, "loader", streams=streams, privileged=True)
        return fork_server.spawn(program)

    async def _explain_end(self) -> str:
        reading, self._reading = self._reading, None
        if reading is None:
            return "the process that reads the configuration ended"
        return f"the process that reads the configuration ended with {await reading.end(_ENDS_WITHIN)}"

    async def _discard(self) -> None:
        reading, self._reading = self._reading, None
        if reading is not None:
            await reading.end()
