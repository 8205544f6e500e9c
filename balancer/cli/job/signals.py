"""The signals of a command that runs a job: they go to the job while it runs, and otherwise end the command."""

import asyncio
import signal
from collections.abc import Awaitable
from functools import partial

import click

from balancer.cli.job.job import Job
from balancer.cli.job.reaper import FORWARDED, TERMINATING


class SignalRelay:
    """Handles the signals of one command. `received` lists those that asked for its end."""

    def __init__(self, job: Job | None) -> None:
        self._job = job
        self.received: list[int] = []

    async def run(self, work: Awaitable[int]) -> int:
        """Return the exit status from `work`, or 128 + N if signal N has cancelled it."""
        loop = asyncio.get_running_loop()
        task = asyncio.ensure_future(work)
        # Ignored signals stay ignored, as nohup expects.
        handled = {number for number in FORWARDED if signal.getsignal(number) is not signal.SIG_IGN}
        for number in handled:
            loop.add_signal_handler(number, self._on_signal, number, task)
        try:
            status = await task
        except asyncio.CancelledError:
            if not self.received:
                raise
            status = 128 + self.received[0]
        finally:
            # The cleanup takes seconds if the cluster does not answer, so a further signal ends this process at once.
            for number in handled.intersection(TERMINATING):
                loop.remove_signal_handler(number)
                signal.signal(number, signal.SIG_DFL)
        if status == 128 + signal.SIGINT and signal.SIGINT in self.received:
            # After Ctrl-C, bash stops its script only if the command died of SIGINT. The status 130 is not enough.
            click.get_current_context().call_on_close(partial(signal.raise_signal, signal.SIGINT))
        return status

    def _on_signal(self, number: int, task: asyncio.Future[int]) -> None:
        if number in TERMINATING:
            self.received.append(number)
        if self._job is not None and self._job.running:
            self._job.send_signal(number)
        elif number in TERMINATING:
            task.cancel()
