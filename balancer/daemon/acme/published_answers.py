"""The answers to the challenges of authorities. All workers must know an answer before the authority asks for it.

The workers get the answers in a small message. Sending them as a new generation of the configuration would be worse: it
would wait for other changes, cost each worker some milliseconds, and appear in the log as a reload.
"""

import asyncio
from contextlib import suppress
from typing import Final

from balancer.daemon.acme.messages import Challenge
from balancer.daemon.messages.worker import ChallengeAnswers
from balancer.daemon.processes.worker_process import WorkerError, WorkerProcess
from balancer.daemon.workers.worker_slots import Workers

_KNOWN_WITHIN: Final = 5.0
"""The maximum number of seconds to wait until a worker has confirmed the answers. If a worker needs longer, the
supervisor assumes that it hangs, and replaces it.
"""
_STARTED_WITHIN: Final = 30.0
_AGAIN: Final = 0.5
"""The answers are sent again at this interval in seconds, because new workers may have started."""


class PublishedAnswers:
    """The answers that authorities may ask for now.

    `run` sends the answers repeatedly, so that new workers get them.
    """

    def __init__(self, workers: Workers) -> None:
        self._workers = workers
        self._own: dict[tuple[str, str], str] = {}
        self._others: dict[str, str] = {}
        self._any = asyncio.Event()

    async def publish(self, challenge: Challenge) -> None:
        """Send the answer to all workers, and wait until they have it.

        If workers are still starting, first wait a limited time for them.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_STARTED_WITHIN):
                while not all(map(self._workers.is_up, self._workers.slots)):
                    await asyncio.sleep(_AGAIN)
        self._own[challenge.kind, challenge.name] = challenge.answer
        self._any.set()
        message = self._message()
        await asyncio.gather(*(_send(worker, message) for worker in self._workers.ready()))

    def withdraw(self) -> None:
        """Make the workers delete the challenge answers that belong to the orders of this balancer."""
        self._own.clear()
        self._send_to_all()

    def answer_for_others(self, answers: dict[str, str]) -> None:
        """Send the workers the answers to the HTTP challenges of other balancers. `answers` maps tokens to answers."""
        if answers != self._others:
            self._others = answers
            self._send_to_all()
            if answers:
                self._any.set()

    async def run(self) -> None:
        """As long as there are answers, send them to all workers again and again. Runs until cancelled."""
        while True:
            await self._any.wait()
            await asyncio.sleep(_AGAIN)
            self._send_to_all()
            if not self._own and not self._others:
                self._any.clear()

    def _send_to_all(self) -> None:
        message = self._message()
        for worker in self._workers.living():
            worker.send(message)

    def _message(self) -> ChallengeAnswers:
        own = {kind: {name: text for (one, name), text in self._own.items() if one == kind} for kind in ("http", "tls")}
        return ChallengeAnswers(self._others | own["http"], own["tls"])


async def _send(worker: WorkerProcess, message: ChallengeAnswers) -> None:
    with suppress(WorkerError):  # the worker has ended; its replacement gets the answers from `run`
        await worker.request(message, timeout=_KNOWN_WITHIN)
