"""The supervisor's side of the certificate process. That process starts on demand and ends when it is idle."""

import asyncio
import subprocess
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from balancer import python_process
from balancer.daemon.acme.messages import Answer, Challenge, Failed, Question
from balancer.daemon.outgoing_proxy import with_direct_loopback
from balancer.daemon.processes import answering_process
from balancer.daemon.processes.answering_process import AnsweringProcess
from balancer.transport.scheduling.background import Background

DEADLINE: Final = 1200.0
"""The maximum number of seconds until an answer. The process itself has shorter limits. So if this limit is reached, we
assume that the process hangs, and end it.
"""
IDLE: Final = 30.0
"""The process ends after this many seconds without a question.

The wait is long, because each start of the process costs a second of processor time.
"""

type Publish = Callable[[Challenge], Awaitable[None]]
_ANSWER: msgspec.json.Decoder[Answer | Challenge] = msgspec.json.Decoder(Answer | Challenge)


def _spawn(channel: int, errors: int) -> subprocess.Popen[bytes]:
    command = python_process.command("balancer.daemon.order_certificates")
    environ = with_direct_loopback(python_process.environ())
    return subprocess.Popen(command, env=environ, stdin=channel, stdout=channel, stderr=errors)


async def _nothing(challenge: Challenge) -> None:
    """Publish nothing. This is the default for questions that are not orders, because they lead to no challenges."""


class CertificateProcess:
    """Sends questions to the certificate process, one at a time."""

    def __init__(self) -> None:
        self._running: AnsweringProcess | None = None
        self._turn = asyncio.Lock()
        self._end: asyncio.TimerHandle | None = None
        self._reaping = Background()

    async def ask(self, question: Question, publish: Publish = _nothing) -> Answer:
        """Return the answer, or Failed. Each challenge is passed to `publish`. Cancelling the call ends the process."""
        async with self._turn:
            if self._end is not None:
                self._end.cancel()
            answer: Answer | None = None
            try:
                async with asyncio.timeout(DEADLINE):
                    answer = await self._ask(question, publish)
            except TimeoutError:
                return Failed(f"the certificate process did not answer within {DEADLINE:g} s")
            except OSError as error:
                return Failed(f"the certificate process cannot be started: {error.strerror}")
            finally:
                if answer is None:
                    self.close()
            self._end = asyncio.get_running_loop().call_later(IDLE, self.close)
            return answer

    async def _ask(self, question: Question, publish: Publish) -> Answer:
        running = self._running = self._running or await answering_process.start(_spawn)
        line = msgspec.json.encode(question)
        while True:
            try:
                running.questions.write(line + b"\n")
                await running.questions.drain()
                answer = _ANSWER.decode(await running.answers.readuntil())
            except asyncio.IncompleteReadError, ConnectionError:
                self._running = None
                return Failed(f"the certificate process ended with {await running.end()}")
            if not isinstance(answer, Challenge):
                return answer
            await publish(answer)
            line = b""

    def close(self) -> None:
        if self._end is not None:
            self._end.cancel()
        running, self._running = self._running, None
        if running is not None:
            self._reaping.start(running.end())
